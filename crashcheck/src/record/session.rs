//! Records one run of a program, through FUSE or through ptrace alone.
//!
//! The directory's initial contents count as durable. At the end the directory is compared with the result of replaying
//! the steps, and each file that differs becomes a gap. However the run ends, the program is killed, the directory is
//! unmounted, and its contents stay.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use fuser::{BackgroundSession, Config, MountOption, Session, SessionACL};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::advice;
use crate::record::fuse::{Fault, Recorder};
use crate::record::power::Power;
use crate::record::ptrace::{self, Stops};
use crate::record::stacks::Sites;
use crate::record::stacks::walker::Walker;
use crate::record::syscalls::beneath::Beneath;
use crate::record::syscalls::crossing::Crossing;
use crate::record::syscalls::rescue::{self, Harm, Rescue};
use crate::record::trace_writer::{Onward, Pipe, SharedTrace, Start};
use crate::record::tracer::{self, Border};
use crate::sandbox::multi_dir::Part;
use crate::sandbox::namespaces::{self, Supervised, Supervision};
use crate::sandbox::privileges::{self, Rights};
use crate::sandbox::temp_dirs::{at, named};
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::metadata::Metadata;
use crate::trace::recording::{Gap, Origin, Recording};
use crate::trace::sparse;
use crate::trace::state_dir::StateDir;
use crashcheck_console::names;
use crashcheck_core::body::{Body, Entry, Tree};
use crashcheck_core::image::{Content, PAGE, page_hash, page_of, page_term};
use crashcheck_core::micro::split;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::trace::{Ino, Step, Trace};

/// What is recorded, and how.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The directory.
    pub dir: PathBuf,
    /// The directories to mount at their own paths, if there are several. FUSE only.
    pub parts: Vec<Part>,
    /// The command and its arguments.
    pub command: Vec<OsString>,
    /// How many bytes a recording may take.
    pub limit: u64,
    /// How long the command may run.
    pub patience: Option<Duration>,
    /// The calls that ptrace intercepts. FUSE is used as well, unless these cover all changes.
    pub stops: Option<Stops>,
    /// Whether the stacks of its calls are kept.
    pub stacks: bool,
    /// An error to inject. FUSE only.
    pub fault: Option<Fault>,
    /// A power supply whose failure kills the command. FUSE only.
    pub power: Option<Arc<Power>>,
    /// Whether directory syncs are ignored. FUSE only.
    pub drop_dir_syncs: bool,
    /// Where the command's output goes.
    pub output: [Onward; 2],
    /// What is added to its environment.
    pub env: Vec<(OsString, OsString)>,
    /// The command's working directory, if not ours. FUSE only.
    pub cwd: Option<PathBuf>,
    /// Whether the command gets private temporary directories, which are then discarded. FUSE only.
    pub own_temp_dirs: bool,
}

impl Options {
    /// The default way to record: FUSE, with ptrace for what FUSE does not receive, and with stacks.
    pub(crate) fn new(dir: &Path, command: &[OsString], user: Option<Rights>, limit: u64) -> Self {
        let command = user.map_or_else(|| command.to_vec(), |user| user.lent(command));
        Self {
            dir: dir.to_owned(),
            command,
            limit,
            stops: Some(Stops::Syncs),
            stacks: true,
            ..Self::default()
        }
    }

    /// The calls to intercept, if ptrace alone records.
    fn calls(&self) -> Option<Stops> {
        self.stops.filter(|stops| *stops != Stops::Syncs)
    }
}

/// Why a recording ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The command ended.
    Ended,
    /// The recording reached its limit.
    Full,
    /// The command ran longer than it may.
    TooLong,
    /// A signal stopped the recording.
    Interrupted,
}

/// A recording and how it came to its end.
#[derive(Debug)]
pub struct Recorded {
    /// What was recorded.
    pub recording: Recording,
    /// Why it ended.
    pub end: End,
}

/// Records a command. For FUSE, call [`sandbox::enter`](crate::program::sandbox::enter) first.
///
/// # Errors
/// If it cannot be recorded here.
pub fn record(options: &Options, stop: &AtomicBool) -> anyhow::Result<Recorded> {
    record_with(options, None, stop)
}

/// The same, with a stream that tells when a server's client starts and exits.
pub(crate) fn record_with(
    options: &Options,
    events: Option<io::PipeReader>,
    stop: &AtomicBool,
) -> anyhow::Result<Recorded> {
    let dir = directory(&options.dir)?;
    let under = at(&dir).with_context(|| dir.display().to_string())?;
    record_in(options, dir, &under, Backing::Real, events, stop)
}

/// What the command writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backing {
    /// The user's directory.
    Real,
    /// A copy that is discarded afterwards.
    Temporary,
}

/// `under` is the backing directory, which stays reachable whatever happens to its path.
pub(crate) fn record_in(
    options: &Options,
    dir: PathBuf,
    under: &File,
    backing: Backing,
    events: Option<io::PipeReader>,
    stop: &AtomicBool,
) -> anyhow::Result<Recorded> {
    raise_file_limit();
    let start = read_start(&dir, options.limit)?;
    let sites = options.stacks.then(|| beneath(options, &dir, under)).transpose()?.map(Sites::new);
    let walker = sites.map(Walker::start);
    let trace = Arc::new(SharedTrace::new(start, options.limit, walker.transpose()?));
    if let Some(events) = events {
        trace.listen_to_server(Pipe::new(events, Onward::Nowhere)?);
    }
    let (end, exit) = match options.calls() {
        None => on_file_system(options, &dir, under, &trace, backing, stop)?,
        Some(stops) => run(options, &trace, stop, |prepare| {
            tracer::start(&options.command, stops, &dir, Arc::clone(&trace), None, prepare)
        })?,
    };
    let mut recording = trace.take();
    recording.origin = origin(options, &dir, exit);
    if end == End::Ended && !trace.lock().is_cut_short() {
        recording.gaps.extend(differences(&recording.trace, &named(under))?);
    }
    Ok(Recorded { recording, end })
}

/// Each recorded directory, with a descriptor of its contents. The recorder must not be mounted yet.
fn beneath(options: &Options, dir: &Path, under: &File) -> io::Result<Vec<(PathBuf, File)>> {
    let parts = options.parts.iter().map(|part| Ok((part.dir(), at(&dir.join(names::name(&part.name)))?)));
    parts.chain([Ok((dir.to_owned(), under.try_clone()?))]).collect()
}

/// Records a command on an in-memory copy of a state of another recording. The real directory is not modified.
///
/// # Errors
/// If the state cannot be materialized, or the command cannot be recorded.
pub fn record_on(
    options: Options,
    recording: &Recording,
    micro: &MicroTrace,
    loss: &Loss,
    owner: Option<Rights>,
    stop: &AtomicBool,
) -> anyhow::Result<Recorded> {
    on_copy(&Options { own_temp_dirs: true, ..options }, (recording, micro, loss), owner, None, stop)
}

/// The same, with any options.
pub(super) fn on_copy(
    options: &Options,
    (recording, micro, loss): (&Recording, &MicroTrace, &Loss),
    owner: Option<Rights>,
    events: Option<io::PipeReader>,
    stop: &AtomicBool,
) -> anyhow::Result<Recorded> {
    let dir = directory(&options.dir)?;
    let states = namespaces::mount_states(&dir, owner)?;
    let laid_out = StateDir::new(&named(&states), recording)
        .and_then(|stage| stage.owned_by(owner, false).show(&CrashPoint::at(micro, loss.cut).state(loss)));
    // Without ptrace, nothing keeps the originals of the files that are moved into the copy.
    let is_unwatched = options.stops.is_none() && !options.own_temp_dirs;
    let recorded = laid_out.context("materializing the initial state").and_then(|()| {
        let before = is_unwatched.then(|| file_versions(&named(&states))).transpose()?;
        Ok((record_in(options, dir.clone(), &states, Backing::Temporary, events, stop), before))
    });
    namespaces::unmount(&dir);
    let (recorded, before) = recorded?;
    if let Some(before) = before {
        for FileVersion { path, .. } in file_versions(&named(&states))?.difference(&before) {
            let name = names::name(path);
            rescue::keep(&dir, name.as_ref(), &named(&states).join(&name), Harm::Unlink)?;
        }
    }
    recorded
}

/// A file under one name, until it is changed or replaced.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileVersion {
    path: String,
    ino: u64,
    changed: (i64, i64),
}

fn file_versions(dir: &Path) -> anyhow::Result<BTreeSet<FileVersion>> {
    let mut files = BTreeSet::new();
    walk(dir, &mut |DirEntryInfo { path, meta, .. }| {
        if meta.is_file() {
            files.insert(FileVersion { path, ino: meta.ino(), changed: (meta.ctime(), meta.ctime_nsec()) });
        }
        Ok(())
    })?;
    Ok(files)
}

/// The canonical path of a directory to record.
///
/// # Errors
/// If it does not exist or is not a directory.
pub fn directory(dir: &Path) -> anyhow::Result<PathBuf> {
    let real = fs::canonicalize(dir).with_context(|| {
        format!("{}: the directory must exist before recording (make it with mkdir)", dir.display())
    })?;
    if real.is_dir() {
        Ok(real)
    } else {
        bail!("{} is not a directory: name the one that the command writes to", real.display())
    }
}

/// Runs the command on a recording file system.
fn on_file_system(
    options: &Options,
    dir: &Path,
    under: &File,
    trace: &Arc<SharedTrace>,
    backing: Backing,
    stop: &AtomicBool,
) -> anyhow::Result<(End, i32)> {
    let how = Supervision {
        dir: dir.to_owned(),
        parts: options.parts.clone(),
        own_temp_dirs: options.own_temp_dirs,
        linked: Vec::new(),
        is_boot: options.power.is_some(),
        cwd: options.cwd.as_ref().map(|cwd| names::text(cwd.as_os_str())),
    };
    let arguments = how.of(&options.command)?;
    let mut recorder = Recorder::new(under.try_clone()?, Arc::clone(trace), options.fault.clone())?;
    (recorder.power, recorder.drop_dir_syncs) = (options.power.clone(), options.drop_dir_syncs);
    for part in &options.parts {
        recorder.roots.push(fs::metadata(dir.join(names::name(&part.name)))?.ino());
    }
    let beneath = Beneath(beneath(options, dir, under)?);
    // Several threads, so that a slow sync does not block the program's other calls.
    let session = mount(recorder, dir, 4)?;
    let border = match backing {
        Backing::Temporary => Border { rescue: Some(Rescue::new(beneath)), crossing: None },
        Backing::Real => Border { rescue: None, crossing: Some(Crossing::new(beneath, session.notifier())) },
    };
    let awake = stay_awake();
    let stops = options.stops.filter(|_| ptrace::is_supported());
    let writeback = trace.writeback.start(dir, stops.is_some()).inspect_err(|_| namespaces::unmount(dir))?;
    let ended = run(options, trace, stop, |prepare| match stops {
        Some(stops) => {
            let command = [&["/proc/self/exe".into()], &arguments[..]].concat();
            tracer::start_with(
                &command,
                stops,
                dir,
                Arc::clone(trace),
                options.power.clone(),
                border,
                prepare,
            )
        }
        None => Supervised::start(arguments, prepare, |_| ()),
    });
    // All of the command's processes are gone, so the mount is unused.
    namespaces::unmount(dir);
    // A process outside the namespace may still be waiting for a reply.
    options.power.iter().for_each(|power| power.release());
    drop((writeback, session, awake));
    ended
}

/// Keeps CPUs out of deep idle states while the file is open (Linux's PM QoS interface). Every FUSE call involves two
/// wakeups, whose latency otherwise dominates recording time. This is best effort.
fn stay_awake() -> Option<File> {
    let mut file = File::options().write(true).open("/dev/cpu_dma_latency").ok()?;
    file.write_all(&0_i32.to_ne_bytes()).ok()?;
    Some(file)
}

/// Mounts the recorder over a directory.
pub(crate) fn mount(recorder: Recorder, dir: &Path, threads: usize) -> anyhow::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName("crashcheck".to_owned()),
        MountOption::DefaultPermissions,
        MountOption::Suid,
        MountOption::Exec,
    ];
    config.acl = SessionACL::All;
    config.n_threads = Some(threads);
    let session = Session::new(recorder, dir, &config).map_err(|e| cannot_mount(dir, &e))?;
    session.spawn().context("the thread of the recording file system")
}

fn cannot_mount(dir: &Path, e: &io::Error) -> anyhow::Error {
    let fuse = Path::new("/dev/fuse");
    let why = if fuse.exists() {
        "this user may lack permission to open /dev/fuse or to mount: allow that (chmod 666 /dev/fuse), or run as root"
    } else {
        "there is no /dev/fuse here: load the kernel's module `fuse`, or give the device to the container"
    };
    let instead = advice::with_ptrace("; or record with --by ptrace");
    anyhow::anyhow!("cannot mount a recording file system over {}: {e}; {why}{instead}", dir.display())
}

/// The recorder keeps a descriptor open for every file that it knows.
fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // If it cannot be raised, a program with very many files gets EMFILE, which it reports.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

/// Sets a command's streams.
type Prepare = Box<dyn FnOnce(&mut Command) + Send>;

/// Runs the command until it exits or must be stopped.
fn run(
    options: &Options,
    trace: &Arc<SharedTrace>,
    stop: &AtomicBool,
    start: impl FnOnce(Prepare) -> anyhow::Result<Supervised>,
) -> anyhow::Result<(End, i32)> {
    let (out_reader, out_writer) = io::pipe()?;
    let (err_reader, err_writer) = io::pipe()?;
    let watched = [out_reader.try_clone()?, err_reader.try_clone()?];
    trace.listen(Pipe::new(out_reader, options.output[0])?);
    trace.listen(Pipe::new(err_reader, options.output[1])?);
    let env = options.env.clone();
    let prepare = Box::new(|command: &mut Command| {
        command.stdout(Stdio::from(out_writer)).stderr(Stdio::from(err_writer)).envs(env);
    });
    let running = start(prepare)?;
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| pump(trace, &watched, &done));
        let ended = wait(options, trace, &running, stop);
        if !matches!(ended, Ok((End::Ended, _))) {
            // Processes die one by one. What a survivor does after another's death is not part of the run.
            trace.lock().freeze();
            // It may fork while it is being killed.
            for _ in 0..100 {
                kill(options, &running);
                if !matches!(running.wait(Duration::from_millis(100)), Ok(None)) {
                    break;
                }
            }
        }
        done.store(true, Ordering::Relaxed);
        ended
    })
}

/// Forwards the command's output while it makes no file system calls, and preallocates trace memory.
fn pump(trace: &SharedTrace, streams: &[io::PipeReader; 2], done: &AtomicBool) {
    while !done.load(Ordering::Relaxed) && !trace.is_silent() {
        let mut polled = streams.each_ref().map(|stream| PollFd::new(stream.as_fd(), PollFlags::POLLIN));
        trace.prepare();
        if poll(&mut polled, PollTimeout::from(4u8)).is_ok_and(|ready| ready > 0) {
            let hung_up =
                polled.iter().any(|fd| fd.revents().is_some_and(|e| e.contains(PollFlags::POLLHUP)));
            drop(trace.lock());
            if hung_up {
                // A closed stream is always ready, so avoid spinning while the other is open.
                thread::sleep(Duration::from_millis(1));
            }
        }
    }
    drop(trace.lock());
}

fn kill(options: &Options, running: &Supervised) {
    options.power.iter().for_each(|power| power.kill_together());
    running.kill();
    options.power.iter().for_each(|power| power.release());
}

fn wait(
    options: &Options,
    trace: &SharedTrace,
    running: &Supervised,
    stop: &AtomicBool,
) -> anyhow::Result<(End, i32)> {
    let started = Instant::now();
    loop {
        if let Some(code) = running.wait(Duration::from_millis(20))? {
            // A signal to the whole process group ends the command too.
            let end = if stop.load(Ordering::Relaxed) { End::Interrupted } else { End::Ended };
            let end = if trace.lock().is_full() { End::Full } else { end };
            return Ok((end, code));
        }
        if stop.load(Ordering::Relaxed) {
            return Ok((End::Interrupted, 0));
        }
        if options.power.as_deref().is_some_and(Power::is_due) {
            // Processes die one by one, and a survivor may mistake another's exit for success and acknowledge it.
            trace.lock().stop_listening();
            kill(options, running);
        }
        if trace.looks_full() {
            return Ok((End::Full, 0));
        }
        if options.patience.is_some_and(|limit| started.elapsed() > limit) {
            return Ok((End::TooLong, 0));
        }
    }
}

fn origin(options: &Options, dir: &Path, exit: i32) -> Origin {
    let uname = rustix::system::uname();
    let kind = rustix::fs::statfs(dir).map(|stat| format!("{:#x}", stat.f_type)).unwrap_or_default();
    Origin {
        recorder: if options.calls().is_some() { "ptrace" } else { "fuse" }.to_owned(),
        dir: names::text(dir.as_os_str()),
        given: names::text(options.dir.as_os_str()),
        parts: options.parts.clone(),
        command: privileges::own(&options.command).iter().map(|word| names::text(word)).collect(),
        cwd: std::env::current_dir().map(|dir| names::text(dir.as_os_str())).unwrap_or_default(),
        kernel: uname.release().to_string_lossy().into_owned(),
        filesystem: kind,
        exit,
        here: true,
    }
}

/// Reads a directory as the initial, durable state of a trace.
///
/// # Errors
/// If it cannot be read, or holds more than a recording may.
pub fn read_start(dir: &Path, limit: u64) -> anyhow::Result<Start> {
    let mut start = Start { root: fs::metadata(dir)?.ino(), ..Start::default() };
    walk(dir, &mut |found| {
        let initial = &mut start.recording.trace.initial;
        if found.meta.is_dir() {
            start.dirs.insert(found.meta.ino(), (found.above, found.name));
            initial.dirs.insert(found.path);
        } else if found.meta.is_symlink() {
            let target = fs::read_link(found.at)?;
            initial.links.insert(found.path, names::text(target.as_os_str()));
        } else if found.meta.is_file() {
            read_file(&mut start, found, limit)?;
        }
        Ok(())
    })?;
    start.recording.metadata = Metadata::read(&start.recording.trace, dir)?;
    start.recording.origin.here = true;
    Ok(start)
}

/// An entry found by [`walk`].
struct DirEntryInfo {
    /// Its path relative to the root.
    path: String,
    name: String,
    /// The inode number of the directory that it is in.
    above: u64,
    /// Its real path.
    at: PathBuf,
    meta: fs::Metadata,
}

/// Calls `each` for every entry below a directory.
fn walk(dir: &Path, each: &mut dyn FnMut(DirEntryInfo) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let root = fs::metadata(dir)?.ino();
    let mut waiting = vec![(dir.to_owned(), String::new(), root)];
    while let Some((dir, parent, above)) = waiting.pop() {
        let mut entries = fs::read_dir(&dir)
            .and_then(Iterator::collect::<io::Result<Vec<_>>>)
            .with_context(|| dir.display().to_string())?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let (name, at) = (names::text(&entry.file_name()), entry.path());
            let path = if parent.is_empty() { name.clone() } else { format!("{parent}/{name}") };
            let meta = entry.metadata().with_context(|| at.display().to_string())?;
            if meta.is_dir() {
                waiting.push((at.clone(), path.clone(), meta.ino()));
            }
            each(DirEntryInfo { path, name, above, at, meta })?;
        }
    }
    Ok(())
}

fn read_file(start: &mut Start, found: DirEntryInfo, limit: u64) -> anyhow::Result<()> {
    let DirEntryInfo { path, at, meta, .. } = found;
    let Start { recording: Recording { trace, modes, .. }, inos, bytes: held, .. } = start;
    let next = Ino(u32::try_from(inos.len()).context("too many files")?);
    let ino = *inos.entry(meta.ino()).or_insert(next);
    let known = trace.inos.iter().find(|(_, known)| meta.nlink() > 1 && **known == ino);
    let content = match known {
        Some((other, _)) => trace.initial.files[other].clone(),
        None => {
            let mut content = Content { len: meta.len(), ..Content::default() };
            let mut take = |at, bytes: &[u8]| {
                content.write(at, bytes);
                *held += bytes.len() as u64;
                if *held > limit {
                    let what = format!("the directory exceeds the recording's size limit of {limit} bytes");
                    return Err(io::Error::other(what));
                }
                Ok(())
            };
            let read = File::open(&at).and_then(|file| sparse::each_piece(&file, &mut take));
            read.with_context(|| at.display().to_string())?;
            content
        }
    };
    trace.initial.files.insert(path.clone(), content);
    trace.inos.insert(path, ino);
    modes.insert(ino, meta.permissions().mode() & 0o7777);
    Ok(())
}

/// The tree after the last step. Steps are applied in chunks, to bound memory.
fn last_tree(trace: &Trace) -> Tree {
    trace.steps.chunks(1 << 10).fold(Tree::initial(trace), |tree, steps| {
        let steps: Vec<Step> = steps.iter().map(|step| step.op.clone().into()).collect();
        split(&tree, &steps, Profile::PosixStrict, Unit::Block).last
    })
}

/// A gap for each path at which the real directory differs from the replayed trace.
fn differences(trace: &Trace, real: &Path) -> anyhow::Result<Vec<Gap>> {
    let tree = last_tree(trace);
    let recorded_entries = tree.list().into_iter().filter(|listed| !matches!(listed.entry, Entry::Link(_)));
    let mut recorded_entries: BTreeMap<String, Entry> =
        recorded_entries.map(|listed| (listed.path.to_string(), listed.entry)).collect();
    let mut differ = Vec::new();
    walk(real, &mut |found| {
        let is_recorded = match recorded_entries.remove(&found.path) {
            Some(Entry::File(ino)) => found.meta.is_file() && holds(&found, &tree.bodies[&ino])?,
            Some(_) => found.meta.is_dir(),
            None => !found.meta.is_dir() && !found.meta.is_file(),
        };
        differ.extend((!is_recorded).then_some(found.path));
        Ok(())
    })?;
    differ.extend(recorded_entries.into_keys());
    differ.sort_unstable();
    let reason = "it changed in a way that was not recorded: let only the command write to the directory, and redirect no output into it";
    Ok(differ.into_iter().map(|path| Gap { path, reason: reason.to_owned() }).collect())
}

/// Compares a file with a body by their page hashes, without keeping its contents in memory.
fn holds(found: &DirEntryInfo, body: &Body) -> anyhow::Result<bool> {
    let mut sum = 0_u128;
    let mut take = |at, bytes: &[u8]| {
        let first = usize::try_from(at).expect("an offset fits in memory") / PAGE;
        for (index, page) in (first..).zip(bytes.chunks(PAGE)) {
            sum = sum.wrapping_add(page_term(index, page_hash(page_of(page).as_ref())));
        }
        Ok(())
    };
    let read = File::open(&found.at).and_then(|file| sparse::each_piece(&file, &mut take));
    read.with_context(|| found.at.display().to_string())?;
    Ok((sum, found.meta.len()) == (body.sum, body.len))
}
