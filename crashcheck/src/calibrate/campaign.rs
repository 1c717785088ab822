//! Records the litmus tests on a real file system, and compares their crash outcomes with a profile.
//!
//! Each outcome must be allowed after exactly the operations that had returned, which also catches a profile that
//! promises durability too early. A state that does not mount violates every profile. Predicted outcomes that never
//! occur are only counted.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Context;
use clap::Args;
use nix::mount::MsFlags;
use serde::Serialize;

use crate::block::disk::Disk;
use crate::block::fs::FileSystem;
use crate::block::log::{END, START};
use crate::block::mounts::{MOUNTED, Mounts, within_each};
use crate::block::present::Presenter;
use crate::block::record::Recording;
use crate::block::states::{Place, Timeline};
use crate::block::tools::AMPLE;
use crate::calibrate::interpret::{Push, act, push};
use crate::calibrate::litmus::{Act, LITMUS, Litmus, written};
use crate::calibrate::model::predict;
use crate::calibrate::outcome::{BYSTANDER, read, words};
use crate::lock;
use crashcheck_core::choices::Bounds;
use crashcheck_core::id::Choice;
use crashcheck_core::profile::Profile;

/// What to do with a file system.
#[derive(Args, Clone, Debug)]
pub struct Settings {
    /// Compare with this profile instead of the file system's own
    #[arg(long, value_parser = Profile::parse)]
    pub profile: Option<Profile>,
    /// Extra mount options; noauto_da_alloc and data=writeback choose the profile of ext4
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    pub mount_args: String,
    /// Run only this litmus test
    #[arg(long, value_name = "NAME", value_parser = named)]
    pub litmus: Option<&'static Litmus>,
    /// Maximum number of states per recorded run
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub states: u32,
    /// Sample one in this many runs; 1 records all
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub every: u32,
    /// Seed for the choice of states
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Number of devices to use in parallel
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub jobs: u16,
}

fn named(name: &str) -> Result<&'static Litmus, String> {
    let found = LITMUS.iter().find(|litmus| litmus.name == name);
    found.ok_or_else(|| {
        let names: Vec<&str> = LITMUS.iter().map(|litmus| litmus.name).collect();
        format!("the litmus programs are: {}", names.join("; "))
    })
}

impl Settings {
    /// The profile to compare with: the one given, or else the file system's own for these mount options.
    #[must_use]
    pub fn profile(&self, fs: FileSystem) -> Profile {
        let has = |option| self.mount_args.split(',').any(|one| one.trim() == option);
        self.profile.unwrap_or(match fs {
            FileSystem::Ext4 if has("data=writeback") => Profile::Ext4Writeback,
            FileSystem::Ext4 if has("noauto_da_alloc") => Profile::Ext4NoAutoDaAlloc,
            FileSystem::Ext4 => Profile::Ext4,
            FileSystem::Xfs => Profile::Xfs,
            FileSystem::Btrfs => Profile::Btrfs,
            FileSystem::Ext2 | FileSystem::Ext3 => Profile::PosixStrict,
        })
    }

    /// The programs.
    #[must_use]
    pub fn litmus(&self) -> Vec<&'static Litmus> {
        self.litmus.map_or_else(|| LITMUS.iter().collect(), |one| vec![one])
    }
}

/// An outcome that the profile forbids.
#[derive(Clone, Debug, Serialize)]
pub struct Violation {
    /// The litmus.
    pub litmus: &'static str,
    /// Which writeback was forced, and after how many operations.
    pub pushed: String,
    /// How many operations had returned.
    pub returned: usize,
    /// What was seen, or why nothing was.
    pub outcome: String,
}

/// The result of one litmus test.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Row {
    /// The litmus.
    pub litmus: &'static str,
    /// Whether every outcome seen is predicted.
    pub contained: bool,
    /// Different outcomes seen.
    pub outcomes_seen: usize,
    /// Different outcomes predicted.
    pub outcomes_predicted: usize,
    /// Of those, the ones never seen.
    pub excess: usize,
    /// Which these are.
    pub unseen: Vec<String>,
    /// Recorded runs.
    pub runs: usize,
    /// States mounted.
    pub states: usize,
    /// The first few that are not predicted.
    pub violations: Vec<Violation>,
}

/// How many violations are reported per litmus test.
const MOST_SHOWN: usize = 5;

/// The most bytes of the log of one run.
const MAX_LOG: u64 = 256 << 20;

/// Runs every litmus.
///
/// # Errors
/// If that cannot be done here.
pub fn run(
    fs: FileSystem,
    settings: &Settings,
    progress: &(dyn Fn(&Row) + Sync),
) -> anyhow::Result<Vec<Row>> {
    on_devices(fs, settings, &settings.litmus(), |device, litmus| {
        device.litmus(litmus).with_context(|| format!("the litmus \"{}\"", litmus.name)).inspect(progress)
    })
}

/// Distributes `items` over `--jobs` devices, and returns the results in order. The first error stops all devices.
pub(super) fn on_devices<T: Sync, R: Send>(
    fs: FileSystem,
    settings: &Settings,
    items: &[T],
    work: impl Fn(&mut Device<'_>, &T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    within_each(items.len().min(settings.jobs.into()), |mounts| {
        let done = Device::new(mounts, fs, settings).and_then(|mut device| {
            while let Some((at, item)) = items.iter().enumerate().nth(next.fetch_add(1, Ordering::Relaxed)) {
                let result = work(&mut device, item)?;
                lock(&results).insert(at, result);
            }
            Ok(())
        });
        done.inspect_err(|_| next.store(items.len(), Ordering::Relaxed))
    })?;
    Ok(results.into_inner().expect("the lock is not poisoned").into_values().collect())
}

/// Which writeback to force, and after how many operations.
type Plan = Vec<(usize, Push)>;

/// The runs of a litmus test: no forced writeback, each kind after each operation, and the combinations in which data
/// and journal overtake each other, for one file or two.
fn plans(litmus: &Litmus) -> Vec<Plan> {
    let n = litmus.acts.len();
    let mut plans: Vec<Plan> = vec![Vec::new()];
    for at in 1..=n {
        plans.push(vec![(at, Push::All)]);
        plans.push(vec![(at, Push::Journal)]);
        let written = written(&litmus.acts[..at]);
        for &(path, offset, len) in &written {
            let (waited, begun) = (Push::Data(path, offset, len), Push::DataBegun(path, offset, len));
            plans.push(vec![(at, begun), (at, Push::Journal)]);
            plans.push(vec![(at, waited), (n, Push::Journal)]);
            for other in written.iter().filter(|other| other.0 != path && other.2 == 0 && len == 0) {
                let other = Push::DataBegun(other.0, 0, 0);
                plans
                    .extend([waited, begun].map(|first| vec![(at, first), (at, other), (at, Push::Journal)]));
            }
        }
    }
    plans
}

/// A device on which tests are recorded and their states mounted.
pub(super) struct Device<'a> {
    mounts: &'a Mounts,
    fs: FileSystem,
    settings: &'a Settings,
    options: String,
    /// The device with nothing but an empty file system.
    base: Disk,
    presenter: Presenter,
}

impl<'a> Device<'a> {
    fn new(mounts: &'a Mounts, fs: FileSystem, settings: &'a Settings) -> anyhow::Result<Self> {
        let (base, options) = (fs.make(fs.default_size(), "")?, fs.options(&settings.mount_args));
        let presenter = Presenter::new(mounts, fs, &options, &base, AMPLE)?;
        Ok(Self { mounts, fs, settings, options, base, presenter })
    }

    fn litmus(&mut self, litmus: &'static Litmus) -> anyhow::Result<Row> {
        let allowed = predict(litmus, self.settings.profile(self.fs));
        let before = self.set_up(|| {
            [Act::Create(BYSTANDER)].iter().chain(litmus.setup).try_for_each(|one| act(MOUNTED.as_ref(), one))
        })?;
        let mut row = Row { litmus: litmus.name, contained: true, ..Row::default() };
        let (mut known, mut seen) = (HashSet::new(), BTreeSet::new());
        let mut mounted = HashMap::new();
        for plan in plans(litmus).iter().step_by(self.settings.every as usize) {
            let timeline = self.record(&before, |recording| perform(litmus, plan, recording))?;
            row.runs += 1;
            for (place, choice) in self.chosen(&timeline) {
                let disk = timeline.disk(place, &choice).context("the state is not at this crash point")?;
                if !known.insert((disk.hash(), place.marks)) {
                    continue;
                }
                let outcome = match mounted.entry(disk.hash()) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(self.outcome(&disk)?),
                }
                .clone();
                if !outcome.as_ref().is_ok_and(|words| allowed[place.marks].contains(words)) {
                    row.violates(plan, place.marks, outcome.clone().unwrap_or_else(|refused| refused));
                }
                seen.extend(outcome);
            }
        }
        let predicted: BTreeSet<String> = allowed.into_iter().flatten().collect();
        row.states = mounted.len();
        row.unseen = predicted.difference(&seen).cloned().collect();
        row.excess = row.unseen.len();
        (row.outcomes_seen, row.outcomes_predicted) = (seen.len(), predicted.len());
        Ok(row)
    }

    /// The device with a setup on it, cleanly unmounted.
    pub(super) fn set_up(&mut self, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Disk> {
        let mounted = self.presenter.mount(&self.base, MsFlags::empty())?;
        mounted.map_err(|e| anyhow::anyhow!("the empty file system does not mount: {e}"))?;
        let done = work();
        self.presenter.unmount()?;
        done?;
        self.presenter.disk()
    }

    pub(super) fn record(
        &self,
        before: &Disk,
        work: impl FnOnce(&mut Recording) -> anyhow::Result<()>,
    ) -> anyhow::Result<Timeline> {
        self.presenter.forget()?;
        let mut recording = Recording::start(self.mounts, before, self.fs, &self.options, MAX_LOG)?;
        let done = work(&mut recording);
        let entries = recording.finish()?;
        done?;
        Ok(Timeline::new(before, entries, None))
    }

    /// Describes a state's tree, or why it cannot be read.
    fn outcome(&mut self, disk: &Disk) -> anyhow::Result<Result<String, String>> {
        let seen = self.inspect(disk, || read(MOUNTED.as_ref()))?;
        Ok(seen.and_then(|image| image.map(|image| words(&image)).map_err(|e| format!("{e:#}"))))
    }

    /// Mounts a state and calls `see`, or returns why it does not mount.
    pub(super) fn inspect<T>(
        &mut self,
        disk: &Disk,
        see: impl FnOnce() -> T,
    ) -> anyhow::Result<Result<T, String>> {
        if let Err(refused) = self.presenter.mount(disk, MsFlags::MS_RDONLY)? {
            return Ok(Err(format!("the file system is not mounted: {refused}")));
        }
        let seen = see();
        self.presenter.unmount()?;
        Ok(Ok(seen))
    }

    /// Samples the states of a run, evenly over the number of returned operations. Those that a flush left come first,
    /// then those that keep unflushed writes, in seeded order. A chosen image is checked at every crash point that can
    /// produce it.
    fn chosen<'t>(&self, timeline: &'t Timeline) -> Vec<(&'t Place, Choice)> {
        let (mut known, mut counts) = (HashSet::new(), BTreeMap::<usize, usize>::new());
        let mut chosen = Vec::new();
        for (max_subset_units, omissions) in [(0, 0), (6, 1)] {
            let (bounds, mut listed) =
                (Bounds { max_subset_units, omissions, ..Bounds::default() }, Vec::new());
            let _ = timeline.each_state(&bounds, |place, choice, disk| {
                listed.push((place, *choice, disk.hash()));
                ControlFlow::Continue(())
            });
            listed.sort_by_cached_key(|(place, choice, _)| {
                let number = place.at - timeline.places[0].at;
                let lot = blake3::hash(format!("{} {number} {choice}", self.settings.seed).as_bytes());
                (choice.kept.last().is_some(), *lot.as_bytes())
            });
            for (place, choice, hash) in listed {
                if known.insert((hash, place.marks)) {
                    let count = counts.entry(place.marks).or_default();
                    chosen.push(((*count, place.marks), hash, (place, choice)));
                    *count += 1;
                }
            }
        }
        chosen.sort_by_key(|(turn, ..)| *turn);
        let mut disks = HashSet::new();
        chosen.retain(|(_, disk, _)| {
            disks.contains(disk) || (disks.len() < self.settings.states as usize && disks.insert(*disk))
        });
        chosen.into_iter().map(|(.., state)| state).collect()
    }
}

impl Row {
    /// Notes what the profile forbids.
    fn violates(&mut self, plan: &Plan, returned: usize, outcome: String) {
        self.contained = false;
        if self.violations.len() < MOST_SHOWN {
            let (litmus, pushed) = (self.litmus, format!("{plan:?}"));
            self.violations.push(Violation { litmus, pushed, returned, outcome });
        }
    }
}

/// Performs the operations in the mount point, forcing writeback as planned.
fn perform(litmus: &Litmus, plan: &Plan, recording: &mut Recording) -> anyhow::Result<()> {
    push(Push::All)?;
    // This ends with a flush, so that nothing from the setup is unflushed.
    push(Push::Journal)?;
    recording.mark(START)?;
    for (done, one) in (1..).zip(litmus.acts) {
        let pushes = || plan.iter().filter(|(after, _)| *after == done).map(|(_, push)| *push);
        // A rename may begin a write-back of its own.
        if matches!((one, pushes().next()), (Act::Rename(..), Some(Push::Journal))) {
            recording.slow_down()?;
        }
        act(MOUNTED.as_ref(), one)?;
        recording.mark(&format!("returned {done}"))?;
        for one in pushes() {
            if matches!(one, Push::DataBegun(..)) {
                recording.slow_down()?;
            }
            push(one)?;
        }
    }
    recording.mark(END)
}
