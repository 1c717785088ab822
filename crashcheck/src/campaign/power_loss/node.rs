//! The process that simulates one node of a cluster: a [`Machine`] that boots and loses power on request.
//!
//! Each node has a process of its own, because a tracer waits for every child of its process. Its standard input is a
//! socket, on which it reads its [`Settings`] and then validated requests, and answers each with an [`Answer`]. Every boot
//! has a new tmpfs, FUSE mount, PID namespace and IPC namespace, so no cached page or open file reaches the next one.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use nix::sched::{CloneFlags, setns};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{dup2_stderr, dup2_stdin};
use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use super::protocol::{Code, Op, Refusal, Request, Status, receive, send};
use super::{LossPolicy, Machine, Options};
use crate::console::{Missing, names, print};
use crate::escape;
use crate::record::power::{DiskFault, Plan, Power};
use crate::record::session;
use crate::record::trace_writer::Onward;
use crate::sandbox::namespaces;
use crate::sandbox::privileges::Rights;
use crate::sandbox::temp_dirs::named;
use crate::trace::file;
use crashcheck_core::image::mix;
use crashcheck_core::profile::Profile;

/// The hidden subcommand that calls [`serve`].
pub(super) const SUBCOMMAND: &str = "cluster-node";
/// How often a running command is checked for its exit.
const POLL: Duration = Duration::from_millis(20);

/// How many files outside its directory a node reports.
const MOST_OUTSIDE: usize = 3;

/// What a node process answers.
pub(super) type Answer = Result<Status, Refusal>;

/// The settings of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// Its directory as the user wrote it, which is also its name.
    pub(crate) name: String,
    /// Its position among the nodes, from 1.
    pub(crate) number: u64,
    pub(crate) seed: u64,
    pub(crate) profile: Profile,
    pub(crate) tears: bool,
    pub(crate) disk: Option<u64>,
    pub(crate) limit: u64,
    pub(crate) user: Option<Rights>,
    /// The directory in which recordings are kept.
    pub(crate) output: Option<PathBuf>,
    pub(crate) quiet: bool,
}

/// What a boot runs.
struct Boot {
    record: session::Options,
    /// Where the command's output goes.
    log: OwnedFd,
    netns: Option<File>,
}

struct NodeProcess<'n> {
    settings: &'n Settings,
    options: &'n Options,
    socket: &'n UnixStream,
    requests: Receiver<Request>,
    /// Our standard error, before any redirection to a log.
    stderr: OwnedFd,
    status: Status,
}

/// Simulates a node until its socket is closed.
pub(crate) fn serve() -> anyhow::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.peer_addr().context("this subcommand is internal to crashcheck")?;
    // The node's command must not inherit the socket.
    dup2_stdin(File::open("/dev/null")?)?;
    if let Err(e) = simulate(&socket) {
        let code = if e.is::<Missing>() { Code::NotMeasured } else { Code::Broken };
        // The cluster may have ended already.
        let _ = send(&socket, &code.refuse::<Status>(format!("{e:#}")));
    }
    Ok(())
}

fn simulate(socket: &UnixStream) -> anyhow::Result<()> {
    let mut input = BufReader::new(socket.try_clone()?);
    let settings: Settings = receive(&mut input)?;
    namespaces::enter()?;
    // If the parent has died already, the socket is closed.
    set_pdeathsig(Signal::SIGKILL)?;
    let (sender, requests) = channel();
    thread::spawn(move || while receive(&mut input).is_ok_and(|request| sender.send(request).is_ok()) {});
    let options = Options {
        record: session::Options::new(settings.name.as_ref(), &[], None, settings.limit),
        plan: Plan::default(),
        after: None,
        seed: (mix(settings.seed.into(), settings.number) >> 64) as u64,
        profile: settings.profile,
        lose: LossPolicy::Random,
        tears: settings.tears,
        flips: 0,
        disk: settings.disk.unwrap_or(settings.limit.saturating_mul(4)),
        user: settings.user,
    };
    let never = AtomicBool::new(false);
    let mut machine = Machine::new(&options, &never)?;
    let status = Status { node: settings.name.clone(), ..Status::default() };
    let stderr = io::stderr().as_fd().try_clone_to_owned()?;
    NodeProcess { settings: &settings, options: &options, socket, requests, stderr, status }
        .while_off(&mut machine)
}

impl NodeProcess<'_> {
    fn answer(&self) -> anyhow::Result<()> {
        Ok(send(self.socket, &Answer::Ok(self.status.clone()))?)
    }

    /// Prints an event. A closed output must not stop the node.
    fn report(&self, event: &str) {
        if !self.settings.quiet {
            let _ = print(&format!("{}: {event}\n", escape::word(&self.settings.name)));
        }
    }

    /// Serves requests, beginning with the power off.
    fn while_off(&mut self, machine: &mut Machine<'_>) -> anyhow::Result<()> {
        let mut last = None;
        self.answer()?;
        while let Ok(request) = self.requests.recv() {
            self.status.fault = request.fault.unwrap_or(self.status.fault);
            if let Some(command) = &request.command {
                match self.prepare(command, &request, &machine.dir) {
                    Ok(boot) => last = Some(boot),
                    Err(e) => {
                        send(self.socket, &Code::BadRequest.refuse::<Status>(format!("{e:#}")))?;
                        continue;
                    }
                }
            }
            if request.op == Op::PowerOn {
                let Some(lose) = self.boot(machine, last.as_ref().context("no command")?)? else { break };
                self.lose(machine, lose)?;
            }
            self.answer()?;
        }
        Ok(())
    }

    /// Opens what a boot needs, so that a mistake is refused while the node is still off.
    fn prepare(&self, command: &[String], request: &Request, dir: &Path) -> anyhow::Result<Boot> {
        let cwd = std::path::absolute(request.cwd.as_deref().unwrap_or(".".as_ref()))?;
        ensure!(cwd.starts_with(dir) || cwd.is_dir(), "cwd {}: name a directory that exists", cwd.display());
        let log = match &request.log {
            Some(path) => open_log(path, dir).with_context(|| format!("log {}", path.display()))?.into(),
            None => self.stderr.try_clone()?,
        };
        let netns = request.netns.as_deref().map(open_netns).transpose()?;
        let is_hidden = self.settings.quiet && request.log.is_none();
        let command: Vec<OsString> = command.iter().map(OsString::from).collect();
        let record = session::Options {
            stacks: self.settings.output.is_some(),
            output: [if is_hidden { Onward::Nowhere } else { Onward::Stderr }; 2],
            cwd: Some(cwd),
            ..session::Options::new(
                &self.options.record.dir,
                &command,
                self.settings.user,
                self.settings.limit,
            )
        };
        Ok(Boot { record, log, netns })
    }

    /// Runs one boot. Returns what its power loss drops, or `None` if the cluster has ended.
    fn boot(&mut self, machine: &mut Machine<'_>, boot: &Boot) -> anyhow::Result<Option<LossPolicy>> {
        machine.begin_boot();
        let mut power = Power::new(Plan::default());
        power
            .survivors
            .extend(self.status.outside.iter().chain(&machine.recording.metadata.context.outside).cloned());
        let (disk, power) = (machine.mount_disk()?, Arc::new(power));
        if self.settings.disk.is_some() {
            allocate(&named(&disk), disk.metadata()?.dev());
        }
        power.set_disk(self.status.fault);
        self.set_capacity(&disk)?;
        dup2_stderr(&boot.log)?;
        (self.status.on, self.status.exit, self.status.boots) = (true, None, machine.boots);
        let earlier = self.status.faulted_calls;
        let lose = thread::scope(|scope| {
            let mut running = Some(scope.spawn(|| {
                // Only this thread, and what it starts, changes its network namespace.
                boot.netns.iter().try_for_each(|netns| setns(netns, CloneFlags::CLONE_NEWNET))?;
                machine.run(&boot.record, &power, &disk)
            }));
            while !power.is_running() && running.as_ref().is_some_and(|thread| !thread.is_finished()) {
                thread::sleep(Duration::from_millis(1));
            }
            let lose = self.while_on(&mut running, &power, &disk);
            power.cut();
            let exit = running.map(join).transpose()?;
            // The command may have failed just before the cut.
            self.status.exit = self.status.exit.or(exit.filter(|exit| *exit != 0));
            lose
        });
        (self.status.on, self.status.faulted_calls) = (false, earlier + power.faulted());
        self.note_read_back(&power);
        dup2_stderr(&self.stderr)?;
        lose
    }

    /// Answers `power-on`, and serves requests until `power-off`.
    fn while_on(
        &mut self,
        running: &mut Option<ScopedJoinHandle<'_, anyhow::Result<i32>>>,
        power: &Power,
        disk: &File,
    ) -> anyhow::Result<Option<LossPolicy>> {
        let (earlier, mut must_answer) = (self.status.faulted_calls, true);
        loop {
            if let Some(thread) = running.take_if(|thread| thread.is_finished()) {
                let exit = join(thread)?;
                self.status.exit = Some(exit);
                self.report(&format!("the command exited with code {exit}"));
            }
            self.status.faulted_calls = earlier + power.faulted();
            self.note_read_back(power);
            if std::mem::take(&mut must_answer) {
                self.answer()?;
            }
            let request = match self.requests.recv_timeout(POLL) {
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return Ok(None),
                Ok(request) if request.op == Op::PowerOff => {
                    return Ok(Some(request.lose.unwrap_or_default()));
                }
                Ok(request) => request,
            };
            if let Some(fault) = request.fault {
                self.status.fault = fault;
                // Once the command has exited, its disk is unmounted.
                self.set_capacity(disk).or_else(|e| if power.is_running() { Err(e) } else { Ok(()) })?;
                power.set_disk(fault);
            }
            must_answer = true;
        }
    }

    fn note_read_back(&mut self, power: &Power) {
        self.status.read_back = self.status.read_back.take().or_else(|| power.read_back.get().cloned());
    }

    /// Shrinks the disk to its contents if it is to be full, and otherwise restores its size.
    fn set_capacity(&self, disk: &File) -> anyhow::Result<()> {
        let is_full = self.status.fault == DiskFault::Full;
        if is_full {
            allocate(&named(disk), disk.metadata()?.dev());
        }
        let resize = || namespaces::resize(&named(disk), if is_full { 0 } else { self.options.disk });
        // This fails if the program allocates more between the measurement and the change.
        (0..1000).find_map(|_| resize().ok()).map_or_else(resize, Ok)
    }

    /// Drops unsynced changes of the boot that has ended.
    fn lose(&mut self, machine: &mut Machine<'_>, lose: LossPolicy) -> anyhow::Result<()> {
        machine.lose(lose);
        let (status, state) = (&mut self.status, machine.state());
        status.lost = machine.lost();
        status.losses += 1;
        status.lossy += u64::from(!status.lost.is_empty());
        status.changed |= machine.recording.changes();
        status.synced |= machine.recording.syncs() > 0;
        let outside = machine.recording.metadata.context.outside.iter().cloned();
        status.outside.extend(outside.take(MOST_OUTSIDE.saturating_sub(status.outside.len())));
        let mut event = format!("power loss {}", status.losses);
        event.extend(status.lost.iter().map(|lost| format!("\n  lost: {}", escape::word(lost))));
        if let Some(dir) = &self.settings.output {
            let path = dir.join(format!("node{}-loss{}.trace", self.settings.number, status.losses));
            file::write(&machine.recording, &path)?;
            let shown = escape::shell([&path]);
            event += &format!("\n  to inspect the state: crashcheck replay {state} {shown} --into state");
            status.recording = Some(names::text(path.as_os_str()));
        }
        status.state = Some(state);
        self.report(&event);
        Ok(())
    }
}

fn join(thread: ScopedJoinHandle<'_, anyhow::Result<i32>>) -> anyhow::Result<i32> {
    thread.join().map_err(|_| anyhow!("the recorder panicked"))?
}

fn open_log(path: &Path, dir: &Path) -> anyhow::Result<File> {
    let parent = fs::canonicalize(Path::new(".").join(path.parent().unwrap_or(path)))?;
    ensure!(!parent.starts_with(dir), "name a file outside the node's directory");
    // Opening a FIFO must not wait for its reader.
    Ok(File::options().append(true).create(true).custom_flags(O_NONBLOCK).open(path)?)
}

fn open_netns(path: &Path) -> anyhow::Result<File> {
    let open = || {
        let file = File::options().read(true).custom_flags(O_NONBLOCK).open(path)?;
        let entered = thread::spawn(move || setns(&file, CloneFlags::CLONE_NEWNET).map(|()| file)).join();
        anyhow::Ok(entered.expect("setns does not panic")?)
    };
    open().with_context(|| {
        format!(
            "netns {}: name a network namespace that this user may enter, such as /run/netns/NAME",
            path.display()
        )
    })
}

/// Allocates the holes of all files. A crash state does not distinguish a hole from preallocated space, and a program may
/// rely on writing to the latter when the disk is full. Errors are ignored, because the program may be changing the tree.
fn allocate(dir: &Path, device: u64) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Some(meta) = entry.metadata().ok().filter(|meta| meta.dev() == device) else { continue };
        if meta.is_dir() {
            allocate(&entry.path(), device);
        } else if meta.is_file()
            && let Ok(file) =
                File::options().write(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(entry.path())
        {
            let _ = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, meta.len());
        }
    }
}
