//! Records a workload on a real file system, and checks its crash states.
//!
//! After recording or loading a log, a control run checks the final state. The states then follow in the order of
//! [`Timeline::passes`], deduplicated by contents and acknowledgements, on one device per job.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use crashcheck_console::values;
use nix::mount::MsFlags;
use serde::Serialize;

use crate::block::check::{Checker, Verdict};
use crate::block::disk::Disk;
use crate::block::fs::FileSystem;
use crate::block::log::{self, ACK, END, Entry, FULL, LogWriter, START};
use crate::block::mounts::{MOUNTED, Mounts, within, within_each};
use crate::block::present::Presenter;
use crate::block::record::Recording;
use crate::block::states::{Place, Timeline};
use crate::block::supervised;
use crate::explain::report;
use crate::lock;
use crashcheck_core::choices::Bounds;
use crashcheck_core::id::Choice;

/// What to do.
#[derive(Args, Clone, Debug)]
pub struct Settings {
    /// The file system
    #[arg(long, value_enum, default_value = "ext4")]
    pub fs: FileSystem,
    /// The size of the device: 16M for ext4, 32M for xfs, 128M for btrfs unless given; a plain number is MiB
    #[arg(long, value_parser = values::within(values::whole_mib, 1..=16384, "from 1 MiB to 16 GiB"))]
    pub size_mib: Option<u64>,
    /// Extra mkfs arguments, separated by spaces
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    pub mkfs_args: String,
    /// Extra mount options, separated by commas, such as data=writeback. nosuid and nodev always apply; with --load, so
    /// does noexec unless exec is given
    #[arg(long, default_value = "", allow_hyphen_values = true, value_parser = mount_args)]
    pub mount_args: String,
    /// How states are judged
    #[command(flatten)]
    pub checker: Checker,
    /// Time limit for the workload, such as 90 or 10m
    #[arg(long, default_value = "300", value_parser = values::seconds)]
    pub workload_seconds: Duration,
    /// Tear one write per state at a multiple of this size: 512 or 4096. With none, each device write is atomic
    #[arg(long, value_parser = tears, default_value = "none")]
    tears: String,
    /// Try every subset of the unflushed writes if there are at most this many
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub max_units: u8,
    /// If there are more, try dropping, or keeping only, up to this many
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=4))]
    pub omissions: u8,
    /// Stop after this many states
    #[arg(long)]
    pub states: Option<u64>,
    /// Stop after checking for this long, such as 90 or 10m
    #[arg(long, value_parser = values::seconds)]
    pub seconds: Option<Duration>,
    /// Number of devices to use in parallel; the default is four, and btrfs always uses one
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub jobs: Option<u16>,
    /// Size limit of the log, such as 2G; a plain number is MiB
    #[arg(long, default_value = "1024", value_parser = values::whole_mib)]
    pub max_log_mib: u64,
    /// Save the log in dm-log-writes format, starting from a zeroed device
    #[arg(long, value_name = "LOG")]
    pub save: Option<PathBuf>,
    /// Read a log in the format of dm-log-writes instead of running a workload; `-` is standard input
    #[arg(value_hint = values::FILE_OR_STDIN)]
    #[arg(long, value_name = "LOG", conflicts_with_all = ["save", "workload"], required_unless_present = "workload")]
    pub load: Option<PathBuf>,
    /// The program and its arguments; it runs in the mount point, and {} in an argument is its path
    #[arg(last = true)]
    pub workload: Vec<String>,
}

fn tears(text: &str) -> Result<String, &'static str> {
    match values::bytes::<u64>(text) {
        Ok(size @ (512 | 4096)) => Ok(size.to_string()),
        _ if text == "none" => Ok(text.to_owned()),
        _ => Err("give none, 512 or 4096"),
    }
}

/// Rejects mount options that are unsafe for an untrusted image.
fn mount_args(text: &str) -> Result<String, String> {
    match text.split(',').map(str::trim).find(|option| ["suid", "dev"].contains(option)) {
        Some(option) => Err(format!("{option}: everything is mounted with nosuid and nodev")),
        None => Ok(text.to_owned()),
    }
}

impl Settings {
    /// The mount options. A loaded log is untrusted.
    fn options(&self) -> String {
        match self.load {
            Some(_) => self.fs.wary_options(&self.mount_args),
            None => self.fs.options(&self.mount_args),
        }
    }

    /// Bytes of the device.
    fn size(&self) -> u64 {
        self.size_mib.map_or(self.fs.default_size(), |mib| mib << 20)
    }

    /// The size at whose multiples writes are torn, if any.
    #[must_use]
    pub fn tear(&self) -> Option<usize> {
        self.tears.parse().ok()
    }

    fn bounds(&self) -> Bounds {
        let (max_subset_units, omissions) = (self.max_units.into(), self.omissions.into());
        Bounds { max_subset_units, omissions, ..Bounds::default() }
    }
}

/// States that fail in the same way.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Class {
    /// Its name in the report.
    pub id: String,
    /// The reason.
    pub symptom: String,
    /// How many states.
    pub states: u64,
    /// The ID of the state that lost the least, for `--replay`.
    pub state: String,
    /// How many writes that state lost.
    pub lost: usize,
    /// How many were unflushed there.
    pub in_doubt: usize,
    /// How many acknowledgements came before the crash.
    pub acks: usize,
}

/// The result of a block-mode run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// Entries of the log.
    pub entries: usize,
    /// Of those, writes while the workload ran.
    pub writes: usize,
    /// Flushes while it ran.
    pub flushes: usize,
    /// Acknowledgements.
    pub acks: usize,
    /// States generated, including duplicates.
    pub generated: u64,
    /// States mounted and judged, each once.
    pub states: u64,
    /// How long that took.
    pub seconds: f64,
    /// The largest number of unflushed writes at any point.
    pub most_in_doubt: usize,
    /// Whether every state within the bounds was judged.
    pub complete: bool,
    /// Crash points with too many unflushed writes to try every subset.
    pub wide_places: usize,
    /// What failed.
    pub classes: Vec<Class>,
    /// States that were not checked completely.
    pub unfinished: u64,
    /// Why the first of them was not.
    pub reason: Option<String>,
}

/// A run that ended without a summary, with its verdict and the reason.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}: {}", .0.name(), .1)]
pub struct Stopped(pub report::Verdict, String);

fn broken(why: String) -> anyhow::Error {
    Stopped(report::Verdict::HarnessBroken, why).into()
}

fn not_measured(why: String) -> anyhow::Error {
    Stopped(report::Verdict::NotMeasured, why).into()
}

/// A recorded run: the initial device and its log.
#[derive(Debug)]
pub struct Recorded {
    /// The device before.
    pub base: Disk,
    /// The log.
    pub entries: Vec<Entry>,
}

/// Records the workload, or reads the log.
///
/// # Errors
/// If that cannot be done here ([`Missing`](crate::block::mounts::Missing)), or [`Stopped`].
pub fn record(settings: &Settings) -> anyhow::Result<Recorded> {
    if let Some(path) = &settings.load {
        let mut input = BufReader::new(values::open(path).with_context(|| path.display().to_string())?);
        let entries = log::read(&mut input).with_context(|| path.display().to_string())?;
        return Ok(Recorded { base: Disk::zeros(settings.size()), entries });
    }
    let recorded = within(|mounts| record_in(mounts, settings))?;
    if let Some(path) = &settings.save {
        save(path, &recorded).with_context(|| path.display().to_string())?;
    }
    if recorded.entries.iter().any(|entry| matches!(entry, Entry::Mark(text) if text == FULL)) {
        let most = settings.max_log_mib;
        return Err(not_measured(format!(
            "the log reached its limit of {most} MiB; --max-log-mib raises it"
        )));
    }
    Ok(recorded)
}

fn record_in(mounts: &Mounts, settings: &Settings) -> anyhow::Result<Recorded> {
    let base = settings.fs.make(settings.size(), &settings.mkfs_args)?;
    let (options, max_log) = (settings.options(), settings.max_log_mib << 20);
    let mut recording = Recording::start(mounts, &base, settings.fs, &options, max_log)?;
    rustix::fs::syncfs(File::open(MOUNTED)?)?;
    recording.mark(START)?;
    let [stdout, stderr] = recording.outputs()?;
    let mut words: Vec<OsString> =
        settings.workload.iter().map(|word| word.replace("{}", MOUNTED).into()).collect();
    if let Some(program) = settings.workload.first().and_then(|word| supervised::local_program(word)) {
        words[0] = program.into();
    }
    let limit = settings.workload_seconds;
    let ended = supervised::run(&words, limit, &mut [], |command| {
        command.stdout(stdout).stderr(stderr);
    });
    recording.mark(END)?;
    let entries = recording.finish()?;
    match ended? {
        Some(status) if status.success() => Ok(Recorded { base, entries }),
        Some(status) => Err(broken(format!("the workload failed: {status}"))),
        None => Err(broken(format!("the workload took longer than {} s", limit.as_secs_f64()))),
    }
}

/// Saves the log, prefixed with the initial device as writes, so that it replays on a zeroed device.
fn save(path: &Path, recorded: &Recorded) -> anyhow::Result<()> {
    let mut writer = LogWriter::new(BufWriter::new(File::create(path)?))?;
    for offset in recorded.base.blocks() {
        writer.append(&Entry::Write { offset, data: recorded.base.block(offset).into() })?;
    }
    writer.append(&Entry::Flush)?;
    recorded.entries.iter().try_for_each(|entry| writer.append(entry))?;
    writer.finish().map(|_| ()).map_err(Into::into)
}

/// A state on its way to a device.
struct QueuedState {
    id: String,
    disk: Disk,
    marks: usize,
    lost: usize,
    in_doubt: usize,
}

impl QueuedState {
    fn new(timeline: &Timeline, place: &Place, choice: &Choice, disk: Disk) -> Self {
        let in_doubt = timeline.in_doubt(place);
        let lost = in_doubt - choice.kept.bits().count();
        Self { id: format!("{}.{choice}", place.at), disk, marks: place.marks, lost, in_doubt }
    }
}

/// Checks the crash states of a recorded run.
///
/// # Errors
/// If they cannot be mounted here, or [`Stopped`].
pub fn explore(
    recorded: Recorded,
    settings: &Settings,
    progress: &(dyn Fn(&Summary) + Sync),
) -> anyhow::Result<Summary> {
    let mut summary = Summary { entries: recorded.entries.len(), ..Summary::default() };
    let timeline = Timeline::new(&recorded.base, recorded.entries, settings.tear());
    summary.count(&timeline, settings);
    let marks = timeline.marks.len();
    let whole = QueuedState { id: "control".to_owned(), disk: timeline.whole(), marks, lost: 0, in_doubt: 0 };
    let control_run = "the control run, after a clean unmount,";
    match within(|mounts| Judge::new(mounts, settings, &whole.disk, &timeline).judge(&whole))? {
        Verdict::Holds => {}
        Verdict::Fails(reason) => return Err(broken(format!("{control_run} failed: {reason}"))),
        Verdict::Unfinished(reason) => {
            return Err(not_measured(format!("{control_run} ended early: {reason}")));
        }
    }
    let started = Instant::now();
    let jobs = if settings.fs.mounts_copies() { usize::from(settings.jobs.unwrap_or(4)) } else { 1 };
    let (sender, receiver) = sync_channel::<QueuedState>(jobs * 4);
    let shared = Mutex::new(summary);
    let (generated, complete) = std::thread::scope(|scope| {
        let judged = scope.spawn(|| {
            let receiver = Mutex::new(Some(receiver));
            within_each(jobs, |mounts| {
                let judge = Judge::new(mounts, settings, &whole.disk, &timeline);
                // If a worker fails, drop the receiver so that the generator does not block.
                work(judge, &receiver, &shared, progress).inspect_err(|_| drop(lock(&receiver).take()))
            })
        });
        let listed = generate(&timeline, settings, started, sender);
        judged.join().expect("a worker does not panic").map(|()| listed)
    })?;
    let summary = shared.into_inner().expect("the lock is not poisoned");
    Ok(Summary { generated, complete, seconds: started.elapsed().as_secs_f64(), ..summary })
}

/// Sends each distinct state. Returns how many were generated, and whether that was all.
fn generate(
    timeline: &Timeline,
    settings: &Settings,
    started: Instant,
    sender: SyncSender<QueuedState>,
) -> (u64, bool) {
    let mut seen: HashSet<(u128, usize)> = HashSet::new();
    let mut generated = 0;
    let is_over = |states: usize| {
        settings.states.is_some_and(|most| states as u64 >= most)
            || settings.seconds.is_some_and(|limit| started.elapsed() >= limit)
    };
    let done = timeline.passes(&settings.bounds()).iter().try_for_each(|bounds| {
        timeline.each_state(bounds, |place, choice, disk| {
            if is_over(seen.len()) {
                return ControlFlow::Break(());
            }
            generated += 1;
            let is_new = seen.insert((disk.hash(), place.marks));
            if is_new && sender.send(QueuedState::new(timeline, place, choice, disk)).is_err() {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })
    });
    (generated, done.is_continue())
}

/// Judges states until no more come.
fn work(
    mut judge: Judge<'_>,
    receiver: &Mutex<Option<Receiver<QueuedState>>>,
    shared: &Mutex<Summary>,
    progress: &(dyn Fn(&Summary) + Sync),
) -> anyhow::Result<()> {
    let next = || lock(receiver).as_ref().and_then(|receiver| receiver.recv().ok());
    while let Some(state) = next() {
        let verdict = judge.judge(&state)?;
        let mut summary = lock(shared);
        summary.states += 1;
        match verdict {
            Verdict::Holds => {}
            Verdict::Fails(reason) => summary.note(&state, reason),
            Verdict::Unfinished(reason) => {
                summary.unfinished += 1;
                summary.reason.get_or_insert(reason);
            }
        }
        progress(&summary);
    }
    Ok(())
}

/// Mounts and checks states, and replaces its device if one gets stuck.
struct Judge<'a> {
    mounts: &'a Mounts,
    settings: &'a Settings,
    whole: &'a Disk,
    timeline: &'a Timeline,
    presenter: Option<Presenter>,
}

impl<'a> Judge<'a> {
    fn new(mounts: &'a Mounts, settings: &'a Settings, whole: &'a Disk, timeline: &'a Timeline) -> Self {
        Self { mounts, settings, whole, timeline, presenter: None }
    }

    fn judge(&mut self, state: &QueuedState) -> anyhow::Result<Verdict> {
        let checker = &self.settings.checker;
        let mut presenter = match self.presenter.take() {
            Some(presenter) => presenter,
            None => {
                let (fs, options) = (self.settings.fs, self.settings.options());
                Presenter::new(self.mounts, fs, &options, self.whole, checker.limit())?
            }
        };
        let verdict = match presenter.mount(&state.disk, MsFlags::empty())? {
            Ok(()) => {
                let marks = self.timeline.marks[..state.marks].iter();
                let acks: Vec<&str> = marks.filter_map(|mark| mark.strip_prefix(ACK)).collect();
                checker.judge(&mut presenter, &acks)?
            }
            Err(refused) => Verdict::Fails(format!("the file system is not mounted: {refused}")),
        };
        let is_free = presenter.unmount()?;
        self.presenter = Some(presenter).filter(|presenter| is_free && !presenter.was_late());
        Ok(verdict)
    }
}

impl Summary {
    /// The verdict. A failure counts even if some states were not checked completely; a pass does not.
    #[must_use]
    pub fn verdict(&self) -> report::Verdict {
        if !self.classes.is_empty() {
            report::Verdict::Fail
        } else if self.states == 0 || self.unfinished > 0 {
            report::Verdict::NotMeasured
        } else {
            report::Verdict::Pass
        }
    }

    /// Counts what was recorded.
    fn count(&mut self, timeline: &Timeline, settings: &Settings) {
        let between =
            |wanted: fn(&Entry) -> bool| timeline.entries_between().filter(|entry| wanted(entry)).count();
        self.writes = between(Entry::changes);
        self.flushes = between(|entry| matches!(entry, Entry::Flush));
        self.acks = timeline.marks.iter().filter(|mark| mark.starts_with(ACK)).count();
        let doubts = timeline.places.iter().map(|place| (place.at, timeline.in_doubt(place)));
        let doubts: BTreeMap<usize, usize> = doubts.collect();
        self.most_in_doubt = doubts.values().copied().max().unwrap_or(0);
        self.wide_places = doubts.values().filter(|n| **n > usize::from(settings.max_units)).count();
    }

    /// Notes a state that failed.
    fn note(&mut self, state: &QueuedState, symptom: String) {
        let known = self.classes.iter().position(|class| class.symptom == symptom);
        let at = known.unwrap_or(self.classes.len());
        if known.is_none() {
            let id = format!("C{}", at + 1);
            self.classes.push(Class { id, symptom, lost: usize::MAX, ..Class::default() });
        }
        let class = &mut self.classes[at];
        class.states += 1;
        if state.lost < class.lost {
            class.state.clone_from(&state.id);
            (class.lost, class.in_doubt, class.acks) = (state.lost, state.in_doubt, state.marks);
        }
    }
}

/// Checks one state of a recorded run, given its ID.
///
/// # Errors
/// If there is no such state, or it cannot be mounted here.
pub fn replay(recorded: Recorded, settings: &Settings, id: &str) -> anyhow::Result<Verdict> {
    let timeline = Timeline::new(&recorded.base, recorded.entries, settings.tear());
    let parsed = id.split_once('.').and_then(|(at, choice)| Some((at.parse().ok()?, Choice::parse(choice)?)));
    let (at, choice): (usize, Choice) =
        parsed.context("a state's name is PLACE.CHOICE, as a finding prints it")?;
    let place =
        timeline.places.iter().find(|place| place.at == at).context("the log has no such position")?;
    let disk = timeline.disk(place, &choice).context("no crash leaves that state there")?;
    let state = QueuedState::new(&timeline, place, &choice, disk);
    within(|mounts| Judge::new(mounts, settings, &timeline.whole(), &timeline).judge(&state))
}
