//! A simulated machine that loses power repeatedly, for `crashcheck mount` and each node of `crashcheck cluster`.
//!
//! Each boot is one recording of all of the machine's processes and directories, which fail at the same instant. The
//! next boot starts from an in-memory copy of the state that the checker saw, without the checker's changes but with
//! any flipped bits. Acknowledgements carry over to all later boots.

use std::fs::File;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

use crate::advice;
use crate::campaign::controls;
use crate::campaign::explore::{self, Failure, Tally};
use crate::console::{Missing, Usage};
use crate::explain::classes::{self, Class};
use crate::explain::coverage::{Controls, Durability};
use crate::explain::report;
use crate::explore::checker::{CheckerOptions, Reason};
use crate::explore::expect::Expect;
use crate::explore::rerun::{Rerun, Reruns};
use crate::explore::search::picks::Rng;
use crate::explore::worker::WorkerPool;
use crate::record::power::{Plan, Power};
use crate::record::session::{self, Backing, End, Recorded};
use crate::record::several;
use crate::record::trace_writer::STEP;
use crate::sandbox::namespaces;
use crate::sandbox::privileges::Rights;
use crate::sandbox::temp_dirs::named;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State, Torn};
use crate::trace::file;
use crate::trace::recording::Recording;
use crate::trace::state_dir::StateDir;
use crashcheck_console::names;
use crashcheck_core::body::Entry;
use crashcheck_core::image::{PAGE, mix};
use crashcheck_core::micro::tear_places;
use crashcheck_core::profile::{Profile, Unit};

pub(crate) mod cluster;
pub(crate) mod control;
pub(crate) mod node;
pub(crate) mod protocol;

/// How many boots get negative controls, until one is caught.
const MOST_CONTROLLED: u32 = 8;
/// The time budget for classifying a failure.
const EXPLAINING: Duration = Duration::from_secs(60);

/// Which unsynced changes a power loss drops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LossPolicy {
    /// A subset that the seed selects
    #[default]
    Random,
    /// All of them
    All,
    /// None, as if only the processes were killed
    None,
}

/// What is run, and what a power loss does to it.
#[derive(Debug)]
pub(crate) struct Options {
    /// How each boot is recorded.
    pub(crate) record: session::Options,
    /// When the power fails; the number of calls is drawn for each boot from `after`.
    pub(crate) plan: Plan,
    pub(crate) after: Option<RangeInclusive<u32>>,
    pub(crate) seed: u64,
    pub(crate) profile: Profile,
    pub(crate) lose: LossPolicy,
    /// Whether a sector may be torn inside.
    pub(crate) tears: bool,
    /// How many bits are flipped between two boots.
    pub(crate) flips: u8,
    /// How many bytes the disk holds.
    pub(crate) disk: u64,
    /// The owner of the directory's copy, if not root.
    pub(crate) user: Option<Rights>,
}

/// A state that failed the checker.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) reason: Reason,
    /// Its cause; none if the checker fails with nothing lost as well.
    pub(crate) classes: Vec<Class>,
}

/// A machine whose power is off.
#[derive(Debug)]
pub(crate) struct Machine<'m> {
    options: &'m Options,
    dir: PathBuf,
    stop: &'m AtomicBool,
    boots: u64,
    /// The random choices of the current boot.
    draw: Rng,
    /// The last boot.
    pub(crate) recording: Recording,
    micro: MicroTrace,
    loss: Loss,
    /// Descriptions of the bits flipped before the last boot.
    pub(crate) flipped: Vec<String>,
    /// Whether a sync hung in it.
    pub(crate) has_hung: bool,
    /// Whether a call of any boot failed because the disk was full.
    pub(crate) was_full: bool,
    /// The reliability of the checker, over all boots.
    pub(crate) reruns: Reruns,
    /// The negative controls of the last boot that had them.
    controls: Option<Controls>,
    /// How many boots had them.
    controlled: u32,
}

impl<'m> Machine<'m> {
    /// A machine whose disk starts as a copy of the directory. Call `namespaces::enter` first.
    pub(crate) fn new(options: &'m Options, stop: &'m AtomicBool) -> anyhow::Result<Self> {
        let dir = session::directory(&options.record.dir)?;
        let recording = match &options.record.parts[..] {
            [] => session::read_start(&dir, options.record.limit)?.recording,
            parts => several::read_parts(parts, options.record.limit)?,
        };
        let micro = MicroTrace::of(&recording, options.profile, Unit::Sector);
        let (loss, flipped) = Default::default();
        Ok(Self {
            reruns: Reruns::default(),
            controls: None,
            controlled: 0,
            options,
            dir,
            stop,
            boots: 0,
            draw: Rng(0),
            recording,
            micro,
            loss,
            flipped,
            has_hung: false,
            was_full: false,
        })
    }

    /// Runs the command until the power fails, at the latest when it exits. Returns its exit code, or 0 if it was
    /// killed.
    pub(crate) fn boot(&mut self) -> anyhow::Result<i32> {
        let options = self.options;
        self.begin_boot();
        let after = options.after.as_ref().map(|range| {
            u64::from(*range.start()) + self.draw.below((range.end() - range.start()) as usize + 1) as u64
        });
        let power = Arc::new(Power::new(Plan { after, ..options.plan.clone() }));
        let disk = self.mount_disk()?;
        let exit = self.run(&options.record, &power, &disk)?;
        self.lose(options.lose);
        self.has_hung = power.has_hung();
        self.was_full |= power.faulted() > 0;
        Ok(exit)
    }

    /// The first step of a boot. It is followed by `mount_disk`, `run` and `lose`.
    fn begin_boot(&mut self) {
        self.boots += 1;
        self.draw = Rng(mix(self.options.seed.into(), self.boots));
    }

    /// Mounts a new file system with the state after the last power loss.
    fn mount_disk(&mut self) -> anyhow::Result<File> {
        let disk = namespaces::mount_states(&self.dir, self.options.user)?;
        self.lay_out(&named(&disk)).inspect_err(|_| namespaces::unmount(&self.dir))?;
        Ok(disk)
    }

    /// Records a command until all of its processes are gone, and unmounts the disk. Returns as [`boot`](Self::boot).
    fn run(&mut self, how: &session::Options, power: &Arc<Power>, disk: &File) -> anyhow::Result<i32> {
        let before = [&self.recording.before[..], &self.recording.notes].concat();
        let carried: u64 = before.iter().map(|note| STEP + note.text().len() as u64).sum();
        let limit = how.limit.saturating_sub(carried);
        let how = session::Options { power: Some(Arc::clone(power)), limit, ..how.clone() };
        let recorded = session::record_in(&how, self.dir.clone(), disk, Backing::Temporary, None, self.stop);
        namespaces::unmount(&self.dir);
        self.check_interrupt()?;
        self.recording = Recording { before, ..whole(recorded?)? };
        // A killed or failed command must not stop `explore` from reaching a verdict on the recording.
        let exit = std::mem::take(&mut self.recording.origin.exit);
        Ok(if power.has_failed() { 0 } else { exit })
    }

    /// Chooses the state that the last boot leaves on the disk.
    fn lose(&mut self, lose: LossPolicy) {
        self.micro = MicroTrace::of(&self.recording, self.options.profile, Unit::Sector);
        self.loss = self.draw_loss(lose);
    }

    fn check_interrupt(&self) -> anyhow::Result<()> {
        if self.stop.load(Ordering::Relaxed) {
            bail!(Missing(format!("interrupted in boot {}, and the command was killed", self.boots)));
        }
        Ok(())
    }

    fn lay_out(&mut self, disk: &Path) -> anyhow::Result<()> {
        let mut stage = StateDir::new(disk, &self.recording)?.owned_by(self.options.user, false);
        let mut point = CrashPoint::at(&self.micro, self.loss.cut);
        let state = point.state(&self.loss);
        stage.show(&state).context("materializing the state after the power loss")?;
        if self.boots > 1 && self.options.flips > 0 {
            self.flipped = flip(self.options, &state, disk, &mut self.draw).context("flipping a bit")?;
        }
        namespaces::resize(disk, self.options.disk)
    }

    /// Randomly loses few, half or all of the unsynced micro-operations, or of a suffix of them.
    fn draw_loss(&mut self, lose: LossPolicy) -> Loss {
        let (cut, draw) = (self.micro.steps.len(), &mut self.draw);
        let point = CrashPoint::at(&self.micro, cut);
        let free = point.free();
        let (share, from) = match lose {
            LossPolicy::None => (0, 0),
            LossPolicy::All => (256, 0),
            LossPolicy::Random => ([8, 128, 256][draw.below(3)], draw.below(2) * draw.below(free.len() + 1)),
        };
        let lost = free[from..].iter().copied().filter(|_| draw.below(256) < share);
        let loss = point.losing(lost).expect("no durable operation depends on an unsynced one");
        if !self.options.tears || lose != LossPolicy::Random {
            return loss;
        }
        // Tear the newest sector that would be kept, since everything that it depends on is present.
        let torn = free.iter().rev().filter(|op| loss.lost.binary_search(op).is_err()).find_map(|&op| {
            let places = tear_places(&self.micro.op(op).effect);
            let at = *places.get(draw.below(places.len().max(1)))?;
            let torn = Some(Torn { op, at, new_first: draw.below(2) == 0 });
            Some(Loss { torn, ..point.losing(loss.lost.iter().copied().chain([op]))? })
        });
        torn.unwrap_or(loss)
    }

    /// The ID of the current state, for `replay`.
    pub(crate) fn state(&self) -> String {
        if self.options.profile == Profile::PosixStrict {
            return self.loss.to_string();
        }
        let named = MicroTrace::new(&self.recording.trace, Profile::PosixStrict, Unit::Sector);
        self.micro.translate(&self.loss, &named).expect("posix-strict has every state").to_string()
    }

    /// Whether the last power loss could have dropped something.
    pub(crate) fn had_unsynced(&self) -> bool {
        !CrashPoint::at(&self.micro, self.loss.cut).free().is_empty()
    }

    /// Describes the steps that were lost, wholly or in part.
    pub(crate) fn lost(&self) -> Vec<String> {
        classes::lost(&self.recording, &self.micro, &self.loss)
    }

    /// Runs the checker on the current state.
    pub(crate) fn check(&mut self, checker: &CheckerOptions) -> anyhow::Result<Option<Finding>> {
        let mut reruns = std::mem::take(&mut self.reruns);
        let finding = self.finding(checker, &mut reruns);
        self.reruns = reruns;
        let is_shown =
            self.controls.as_ref().is_some_and(|controls| controls.durability == Durability::Tested);
        let has_acks = self.recording.acks().next().is_some();
        if matches!(finding, Ok(None)) && has_acks && !is_shown && self.controlled < MOST_CONTROLLED {
            // A short boot may have no control that the checker can catch.
            let new = self.run_controls(checker)?;
            let is_better = |old: &Controls| {
                old.durability == Durability::NotTested || new.durability == Durability::Tested
            };
            if self.controls.as_ref().is_none_or(is_better)
                && (self.controls.is_none() || !new.controls.is_empty())
            {
                self.controls = Some(new);
            }
        }
        finding
    }

    /// The negative controls of a run in which every state passed.
    pub(crate) fn controls(&mut self, checker: &CheckerOptions) -> anyhow::Result<Controls> {
        self.controls.take().map_or_else(|| self.run_controls(checker), Ok)
    }

    fn run_controls(&mut self, checker: &CheckerOptions) -> anyhow::Result<Controls> {
        self.controlled += 1;
        let controls = controls::of(&self.recording, checker);
        let controls = self.check_interrupt().and(controls)?;
        self.reruns.flakes.add(controls.flakes.clone());
        Ok(controls)
    }

    fn finding(&self, checker: &CheckerOptions, reruns: &mut Reruns) -> anyhow::Result<Option<Finding>> {
        let held = file::held(&self.recording)?;
        let options = explore::Options::new(held.path(), self.dir.clone(), checker.clone());
        let options = explore::Options { profile: self.options.profile, ..options };
        let mut workers = WorkerPool::start(&options)?;
        let begun = Instant::now();
        let mut ask = |loss: &Loss| {
            let answer = workers.ask(loss);
            // Ctrl-C also kills the checker, which must not count as a finding.
            self.check_interrupt().and(answer)
        };
        let Some(Err(reason)) = ask(&self.loss)? else { return Ok(None) };
        let mut notes = self.recording.before.iter().chain(&self.recording.notes);
        if checker.expect.as_ref().is_some_and(Expect::needs_history)
            && notes.all(|note| note.ack().is_some())
        {
            bail!(Usage(
                "--expect needs to know which writes were in progress: print `durable-begin TEXT` before each write".into()
            ));
        }
        if reruns.settle(&self.loss, &reason, &mut ask)? != Rerun::Repeats {
            return Ok(None);
        }
        let lossless = Loss { cut: self.loss.cut, ..Loss::default() };
        if let Some(Err(other)) = ask(&lossless)?
            && reruns.settle(&lossless, &other, &mut ask)? == Rerun::Repeats
        {
            if self.boots == 1 && matches!(ask(&Loss::default())?, Some(Err(_))) {
                bail!(
                    "the checker fails even before the command has run ({reason}): make it pass there first"
                );
            }
            return Ok(Some(Finding { reason, classes: Vec::new() }));
        }
        let failures = vec![Failure { loss: self.loss.clone(), reason: reason.clone(), state: 0 }];
        let tally = Tally { failures, ..Tally::default() };
        let mut ask = |loss: &Loss| if begun.elapsed() < EXPLAINING { ask(loss) } else { Ok(None) };
        let classes = classes::classify(&self.recording, &self.micro, &options, &tally, &mut ask)?;
        Ok(Some(Finding { reason, classes }))
    }
}

/// Flips bits of a materialized state, each in a different non-zero sector. Only the first directory is affected,
/// because a cluster should survive corruption of one node.
fn flip(options: &Options, state: &State<'_>, disk: &Path, draw: &mut Rng) -> anyhow::Result<Vec<String>> {
    let within = options.record.parts.first().map_or(String::new(), |part| format!("{}/", part.name));
    let mut sectors = Vec::new();
    for listed in state.list.iter().filter(|listed| listed.path.starts_with(&within)) {
        let Entry::File(ino) = listed.entry else { continue };
        let Some(body) = state.body(ino) else { continue };
        sectors.extend(body.pages.from(0).map(|(sector, _)| (&listed.path, body, sector)));
    }
    let mut flipped = Vec::new();
    for _ in 0..sectors.len().min(options.flips.into()) {
        let (path, body, sector) = sectors.swap_remove(draw.below(sectors.len()));
        let (byte, bit) = (draw.below(PAGE.min(usize::try_from(body.len)? - sector * PAGE)), draw.below(8));
        let (file, at) =
            (File::options().write(true).open(disk.join(names::name(path)))?, sector * PAGE + byte);
        file.write_all_at(&[body.bytes(sector)[byte] ^ (1 << bit)], at as u64)?;
        flipped.push(format!("bit {bit} of byte {at} of {path}"));
    }
    Ok(flipped)
}

/// Rejects an incomplete recording, which could lead to a state that no real crash produces.
fn whole(Recorded { recording, end }: Recorded) -> Result<Recording, Missing> {
    Err(Missing(match (end, recording.gaps.first()) {
        (End::Ended, None) => return Ok(recording),
        (End::Ended, Some(gap)) => report::gap(gap),
        (End::Full, _) => {
            let sooner = if advice::offers("--after") { "with --after" } else { "in the harness" };
            format!("a boot reached the limit of a recording: raise --limit, or cut the power sooner {sooner}")
        }
        (End::TooLong, _) if !recording.changes() => {
            "the command changed nothing within --time-limit: name the directory that it writes to, or raise that limit".to_owned()
        }
        (End::TooLong, _) => {
            "no power loss occurred within --time-limit: raise that limit, or cut the power sooner with --after".to_owned()
        }
        (End::Interrupted, _) => "interrupted".to_owned(),
    }))
}
