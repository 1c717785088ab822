//! Decodes each system call into a [`Change`].
//!
//! On entry, the arguments show whether the call affects the recorded directory. On exit, the effect is read from the
//! directory itself. Failed calls are ignored, except for syncs.

use std::fs::{self, File, Metadata};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc;
use nix::unistd::Pid;
use rustix::fs::FallocateFlags;

use super::border::Touch;
use super::mounts::Mounts;
use super::thread::{Open, Thread, descriptor};
use super::{Calls, device};
use crate::record::ptrace::{NEWER, Stops};
use crate::record::trace_writer::tree::At;
use crate::record::trace_writer::{ACK, TraceWriter, Who};
use crate::trace::recording::Note;
use crashcheck_console::names;

/// The most that is read back at once.
const PIECE: u64 = 1 << 20;
/// `FICLONE` and `FICLONERANGE` (linux/fs.h): a file gets another's bytes without a write.
const CLONES: [u64; 2] = [0x4004_9409, 0x4020_940d];
/// `RWF_NOAPPEND` (linux/fs.h): one write ignores `O_APPEND`.
const NO_APPEND: i32 = 0x20;
/// The `fallocate` modes that shift the data after the range.
const MOVING: FallocateFlags = FallocateFlags::COLLAPSE_RANGE.union(FallocateFlags::INSERT_RANGE);

/// Records a call's effect, given its return value.
type Effect = dyn FnOnce(&mut Calls, &mut TraceWriter, Who, i64) + Send;

/// A call that has not returned.
pub(in crate::record) struct Change {
    /// The call's name in reports, or empty if it is no step.
    call: &'static str,
    /// How many steps there were when it began.
    entered: usize,
    /// Whether other changes must wait for this one. False for calls that may block for long: syncs, and copies from a
    /// pipe.
    pub(super) is_exclusive: bool,
    /// Whether it is a sync that the tracer records, and so needs power.
    pub(super) is_sync: bool,
    note: Box<Effect>,
}

impl Change {
    /// A call that has no effect if it fails. `note` receives its return value.
    fn new(
        call: &'static str,
        note: impl FnOnce(&mut Calls, &mut TraceWriter, Who, u64) + Send + 'static,
    ) -> Self {
        let note = move |calls: &mut Calls, writer: &mut TraceWriter, who: Who, result: i64| {
            if let Ok(result) = u64::try_from(result) {
                note(calls, writer, who, result);
            }
        };
        Self { call, entered: 0, is_exclusive: true, is_sync: false, note: Box::new(note) }
    }

    /// A call that is no step. `note` receives its return value, which is a negated errno if it failed.
    pub(super) fn watched(note: impl FnOnce(&mut Calls, &mut TraceWriter, i64) + Send + 'static) -> Self {
        let note = move |calls: &mut Calls, writer: &mut TraceWriter, _: Who, result: i64| {
            note(calls, writer, result)
        };
        Self { call: "", entered: 0, is_exclusive: false, is_sync: false, note: Box::new(note) }
    }

    /// A call that is no step, but that other changes must wait for.
    pub(super) fn exclusive() -> Self {
        Self::new("", |_, _, _, _| ())
    }

    /// A call that becomes a step only if the mount refuses it.
    pub(super) fn across_mounts(
        call: &'static str,
        note: impl FnOnce(&mut Calls, &mut TraceWriter, Who) + Send + 'static,
    ) -> Self {
        let note = move |calls: &mut Calls, writer: &mut TraceWriter, who: Who, result: i64| {
            if result == -i64::from(libc::EXDEV) {
                note(calls, writer, who);
            }
        };
        Self { call, entered: 0, is_exclusive: false, is_sync: false, note: Box::new(note) }
    }

    /// A sync. `note` receives whether it failed.
    fn sync(call: &'static str, note: impl FnOnce(&mut TraceWriter, Who, bool) + Send + 'static) -> Self {
        // At or below this value the kernel restarts the call, unseen by the program.
        const RESTARTS: i64 = -512;
        let note = move |_: &mut Calls, writer: &mut TraceWriter, who: Who, result: i64| {
            if result > RESTARTS {
                note(writer, who, result < 0);
            }
        };
        Self { call, entered: 0, is_exclusive: false, is_sync: true, note: Box::new(note) }
    }

    /// Also calls `then` once the call has succeeded.
    pub(super) fn then(self, then: impl FnOnce(&mut Calls, &mut TraceWriter) + Send + 'static) -> Self {
        let effect = self.note;
        let note = move |calls: &mut Calls, writer: &mut TraceWriter, who: Who, result: i64| {
            effect(calls, writer, who, result);
            if result >= 0 {
                then(calls, writer);
            }
        };
        Self { note: Box::new(note), ..self }
    }

    /// A file gets another length.
    fn cut(backing_ino: u64, len: u64) -> Self {
        Self::new("truncate", move |calls, writer, who, _| {
            writer.cut(who, backing_ino, len);
            calls.mappings.emptied(backing_ino, len..u64::MAX);
        })
    }

    /// Also records the metadata at these paths once the call has succeeded.
    fn altering(self, paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let paths: Vec<PathBuf> = paths.into_iter().collect();
        self.then(move |calls, writer| {
            let ours = paths.iter().filter(|path| device(path) == Ok(calls.device));
            ours.for_each(|path| writer.read_metadata(path));
        })
    }
}

/// Where a write begins.
#[derive(Clone, Copy, Debug)]
enum WriteOffset {
    Offset(u64),
    /// At the file position, which the call advances.
    Position,
    /// At an offset in the thread's memory, which the call advances.
    Pointer(u64),
}

/// A name in the recorded directory.
#[derive(Debug)]
pub(super) struct Name {
    pub(super) dir: u64,
    name: String,
    /// The path under which the tracer can open it.
    pub(super) path: PathBuf,
}

impl Name {
    /// The name at a path that leads into the recorded directory itself, and not into a mount over it.
    pub(super) fn of(path: PathBuf) -> Option<Self> {
        Some(Self {
            dir: fs::metadata(path.parent()?).ok()?.ino(),
            name: names::text(path.file_name()?),
            path,
        })
    }

    pub(super) fn at(&self) -> At<'_> {
        At { dir: self.dir, name: &self.name }
    }

    pub(super) fn stat(&self) -> Option<Metadata> {
        fs::symlink_metadata(&self.path).ok()
    }

    /// Records the modification time that its directory got from a change to this name.
    pub(super) fn changed(&self, writer: &mut TraceWriter) {
        let dir = self.path.parent().and_then(|dir| fs::metadata(dir).ok());
        dir.iter().filter(|dir| dir.ino() == self.dir).for_each(|dir| writer.saw(dir));
    }
}

impl Calls {
    /// The change that a thread is about to make, or `None` if it is outside the recorded directory.
    pub(super) fn change(&mut self, thread: Thread) -> Option<Change> {
        let change = if self.stops == Stops::Syncs { self.with_fuse(thread) } else { self.before(thread) }?;
        let trace = Arc::clone(&self.trace);
        let mut writer = trace.lock();
        self.mappings.scan(&mut writer);
        Some(Change { entered: writer.steps(), ..change })
    }

    /// Records the effect of a call that returned `result`.
    pub(super) fn note(&mut self, pid: Pid, change: Change, result: i64) {
        let trace = Arc::clone(&self.trace);
        let tid = pid.as_raw().cast_unsigned();
        // Under FUSE, the recorder has already found the site of a rename or link that succeeded.
        let is_recorded = self.stops == Stops::Syncs && !change.is_sync && result >= 0;
        let site = if change.call.is_empty() || is_recorded { 0 } else { trace.site(tid) };
        let who = Who { call: change.call, tid, entered: change.entered, site };
        (change.note)(self, &mut trace.lock(), who, result);
    }

    fn before(&mut self, thread: Thread) -> Option<Change> {
        let [_, b, c, d, _, _] = thread.arguments;
        match thread.call {
            libc::SYS_openat => self.opening(thread, thread.int(2)),
            // The first field of `struct open_how`.
            libc::SYS_openat2 => self.opening(thread, i32::try_from(thread.word(c)?).ok()?),
            libc::SYS_write | libc::SYS_writev => self.writing(thread, "write", 0, WriteOffset::Position, 0),
            libc::SYS_pwrite64 | libc::SYS_pwritev => {
                self.writing(thread, "write", 0, WriteOffset::Offset(d), 0)
            }
            libc::SYS_pwritev2 => {
                let place = if d == u64::MAX { WriteOffset::Position } else { WriteOffset::Offset(d) };
                self.writing(thread, "write", 0, place, thread.int(5))
            }
            libc::SYS_sendfile => self.writing(thread, "sendfile", 0, WriteOffset::Position, 0),
            libc::SYS_splice | libc::SYS_copy_file_range => {
                let call = if thread.call == libc::SYS_splice { "splice" } else { "copy_file_range" };
                let place = if d == 0 { WriteOffset::Position } else { WriteOffset::Pointer(d) };
                self.writing(thread, call, 2, place, 0)
            }
            libc::SYS_ftruncate => Some(
                Change::cut(self.changed_file(&thread.stat(0)?, Touch::Write)?, b)
                    .altering([descriptor(thread.pid, thread.int(0))]),
            ),
            libc::SYS_truncate => {
                let path = first_path(thread)?;
                Some(
                    Change::cut(self.changed_file(&fs::metadata(&path).ok()?, Touch::Write)?, b)
                        .altering([path]),
                )
            }
            libc::SYS_fallocate => self.allocating(thread, c..c.saturating_add(d)),
            libc::SYS_fsync | libc::SYS_fdatasync => self.syncing(thread),
            libc::SYS_sync | libc::SYS_syncfs => self.syncing_all(thread),
            libc::SYS_msync if thread.int(2) & libc::MS_SYNC != 0 => self.syncing_stores(thread),
            libc::SYS_mmap => self.mapping(thread),
            libc::SYS_ioctl if CLONES.contains(&b) => {
                self.changed_file(&thread.stat(0)?, Touch::Write)?;
                let path = descriptor(thread.pid, thread.int(0));
                Some(Change::new("ioctl", move |calls, writer, _, _| {
                    gap(writer, &calls.dir, &path, "a range was cloned into it")
                }))
            }
            libc::SYS_newfstatat | libc::SYS_statx | libc::SYS_faccessat | libc::SYS_faccessat2 => {
                self.hear(&thread.path(0, 1)?);
                None
            }
            libc::SYS_io_uring_setup | libc::SYS_io_setup => {
                self.miss("the program has a ring, through which writes go that no call tells of");
                None
            }
            _ => self.naming(thread).or_else(|| self.altering(thread)),
        }
    }

    /// `fsync` or `fdatasync`.
    fn syncing(&mut self, thread: Thread) -> Option<Change> {
        let stat = thread.stat(0).filter(|stat| stat.dev() == self.device)?;
        let (data, ino) = (thread.call == libc::SYS_fdatasync, stat.ino());
        if !self.is_ours(&stat) {
            let began = self.outside.now();
            return Some(
                Change::watched(|_, _, _| ()).then(move |calls, _| calls.outside.synced(Some(ino), began)),
            );
        }
        let (call, began) = (if data { "fdatasync" } else { "fsync" }, self.outside.now());
        let change = Change::sync(call, move |writer, who, failed| writer.synced(who, &stat, data, failed));
        Some(change.then(move |calls, _| calls.outside.synced(Some(ino), began)))
    }

    /// `sync`, or `syncfs` of the file system that holds the recorded directory.
    pub(super) fn syncing_all(&self, thread: Thread) -> Option<Change> {
        let (call, open) = match thread.call {
            libc::SYS_sync => ("sync", None),
            _ => ("syncfs", Some(descriptor(thread.pid, thread.int(0)))),
        };
        let covers = |open: PathBuf| {
            device(&open) == Ok(self.device) || Mounts::of(thread.pid).share_file_system(&open, &self.dir)
        };
        let began = self.outside.now();
        let change = Change::sync(call, TraceWriter::note_whole_sync);
        open.is_none_or(covers).then(|| change.then(move |calls, _| calls.outside.synced(None, began)))
    }

    /// A call that changes metadata. If it alters a symbolic link and not its target, nothing new is read back.
    fn altering(&self, thread: Thread) -> Option<Change> {
        let open = || descriptor(thread.pid, thread.int(0));
        let path = match thread.call {
            libc::SYS_fchmod | libc::SYS_fchown | libc::SYS_fsetxattr | libc::SYS_fremovexattr => open(),
            libc::SYS_setxattr | libc::SYS_lsetxattr | libc::SYS_removexattr | libc::SYS_lremovexattr => {
                first_path(thread)?
            }
            call if [libc::SYS_fchmodat, libc::SYS_fchownat, libc::SYS_utimensat].contains(&call)
                || NEWER.contains(&call) =>
            {
                // A null path stands for the descriptor.
                if thread.arguments[1] == 0 { open() } else { thread.path(0, 1)? }
            }
            _ => return None,
        };
        fs::metadata(&path).ok().filter(|stat| self.is_ours(stat))?;
        Some(Change::new("chmod", |_, _, _, _| ()).altering([path]))
    }

    /// A call that makes, removes or changes a name.
    fn naming(&self, thread: Thread) -> Option<Change> {
        match thread.call {
            libc::SYS_mkdirat => {
                let name = self.name(thread.path(0, 1)?)?;
                Some(Change::new("mkdir", move |_, writer, who, _| {
                    name.stat().iter().for_each(|stat| writer.made_dir(who, name.at(), stat));
                    writer.read_metadata(&name.path);
                    name.changed(writer);
                }))
            }
            libc::SYS_mknodat => {
                let name = self.name(thread.path(0, 1)?)?;
                Some(Change::new("mknod", move |calls, writer, who, _| {
                    let file = name.stat().filter(Metadata::is_file);
                    file.iter().for_each(|stat| calls.made(writer, who, &name, stat));
                }))
            }
            libc::SYS_linkat => {
                // A link outside is no step, but stores are ordered before it like before any other link.
                let Some(name) = self.name(thread.path(2, 3)?) else {
                    return Some(Change::watched(|_, _, _| ()));
                };
                Some(Change::new("link", move |calls, writer, who, _| {
                    calls.arrived(writer, who, &name, None);
                }))
            }
            libc::SYS_symlinkat => {
                let (target, name) = (names::text(&thread.string(0)?), self.name(thread.path(1, 2)?)?);
                Some(Change::new("symlink", move |_, writer, who, _| {
                    writer.made_symlink(who, name.at(), target);
                    name.changed(writer);
                }))
            }
            libc::SYS_unlinkat => {
                let path = thread.path(0, 1)?;
                let Some(name) = self.name(path.clone()) else { return self.displacing([path]) };
                let was = name.stat()?;
                let call = if thread.int(2) & libc::AT_REMOVEDIR != 0 { "rmdir" } else { "unlink" };
                Some(Change::new(call, move |_, writer, who, _| {
                    writer.removed(who, name.at(), &was);
                    name.changed(writer);
                }))
            }
            libc::SYS_renameat2 => self.renaming(thread),
            _ => None,
        }
    }

    /// The inode number of a recorded file, which may be unlinked.
    fn file(&self, stat: &Metadata) -> Option<u64> {
        let is_file = stat.is_file() && stat.dev() == self.device;
        (is_file && self.trace.lock().ino(stat.ino()).is_some()).then_some(stat.ino())
    }

    /// Like [`file`](Self::file), for a file that is about to change. A change to a file outside is remembered, because
    /// that file may be moved in later.
    fn changed_file(&mut self, stat: &Metadata, touch: Touch) -> Option<u64> {
        let ours = self.file(stat);
        if ours.is_none() && stat.is_file() && stat.dev() == self.device {
            self.outside.touched(stat.ino(), touch);
        }
        ours
    }

    fn is_ours(&self, stat: &Metadata) -> bool {
        let is_dir = || stat.is_dir() && stat.dev() == self.device;
        self.file(stat).is_some() || (is_dir() && self.trace.lock().dir_path(stat.ino()).is_some())
    }

    /// A name in the recorded directory; `None` if a path leads elsewhere.
    fn name(&self, path: PathBuf) -> Option<Name> {
        let dir = fs::metadata(path.parent()?).ok().filter(|dir| dir.dev() == self.device)?;
        if !self.is_ours(&dir) {
            self.outside.changed_dir(&mut self.trace.lock(), dir.ino());
            return None;
        }
        let name = names::text(path.file_name()?);
        Some(Name { dir: dir.ino(), name, path })
    }

    /// A lookup of a name in `.crashcheck/ack` is an acknowledgement.
    fn hear(&self, path: &Path) {
        let dir = path.parent().filter(|dir| dir.ends_with(".crashcheck/ack"));
        let root = dir.and_then(|dir| fs::metadata(dir.parent()?.parent()?).ok());
        if let (Some(root), Some(text)) = (root, path.file_name())
            && root.dev() == self.device
        {
            let mut writer = self.trace.lock();
            if writer.dir_path(root.ino()).is_some_and(|path| path.is_empty()) {
                writer.say(Note::Ack(names::text(text)));
            }
        }
    }

    fn opening(&mut self, thread: Thread, flags: i32) -> Option<Change> {
        let path = thread.path(0, 1)?;
        self.hear(&path);
        let is_unnamed = flags & libc::O_TMPFILE == libc::O_TMPFILE;
        if flags & (libc::O_CREAT | libc::O_TRUNC) == 0 && !is_unnamed {
            return None;
        }
        let was = fs::metadata(&path).ok();
        let above = || fs::metadata(path.parent()?).ok();
        let near = was.clone().or_else(above).filter(|near| near.dev() == self.device)?;
        // Opening a FIFO or a device may block, and would hold up all other changes.
        (near.is_file() || near.is_dir()).then(|| {
            Change::new("open", move |calls, writer, who, fd| {
                let at = descriptor(thread.pid, i32::try_from(fd).expect("a descriptor"));
                let Ok(file) = fs::metadata(&at) else { return };
                if !file.is_file() || file.dev() != calls.device {
                    return;
                }
                if is_unnamed {
                    // It may be linked into the recorded directory later.
                    let dir = fs::metadata(&path).ok();
                    if dir.is_some_and(|dir| writer.dir_path(dir.ino()).is_some()) {
                        calls.forget(file.ino());
                        writer.made_unnamed(who, &file);
                    } else {
                        calls.made_outside(writer, &file);
                    }
                } else if was.is_none() {
                    calls.created(writer, who, &at, &file);
                } else if flags & libc::O_TRUNC != 0 && writer.ino(file.ino()).is_none() {
                    calls.outside.touched(file.ino(), Touch::Write);
                } else if flags & libc::O_TRUNC != 0 {
                    writer.cut(who, file.ino(), 0);
                    writer.saw(&file);
                    calls.mappings.emptied(file.ino(), 0..u64::MAX);
                }
            })
        })
    }

    /// Records a file created by `open`. Its descriptor gives its path.
    fn created(&mut self, writer: &mut TraceWriter, who: Who, at: &Path, file: &Metadata) {
        if let Ok(path) = fs::read_link(at)
            && let (Some(dir), Some(name)) = (path.parent(), path.file_name())
            && let Ok(dir) = fs::metadata(dir)
            && dir.dev() == self.device
        {
            if writer.dir_path(dir.ino()).is_none() {
                self.outside.changed_dir(writer, dir.ino());
                return self.made_outside(writer, file);
            }
            let name = names::text(name);
            self.made(writer, who, &Name { dir: dir.ino(), name, path }, file);
        }
    }

    /// A write to the descriptor in argument `number`. `asked` holds the call's `RWF_*` flags.
    fn writing(
        &mut self,
        thread: Thread,
        call: &'static str,
        number: usize,
        place: WriteOffset,
        asked: i32,
    ) -> Option<Change> {
        let (pid, fd) = (thread.pid, thread.int(number));
        let Some(stat) = thread.stat(number) else {
            // A write to a closed descriptor may carry an acknowledgement.
            if thread.call == libc::SYS_write {
                let len = usize::try_from(thread.arguments[2]).unwrap_or(0).min(4096);
                let text = thread.memory(thread.arguments[1], len)?;
                let text = String::from_utf8_lossy(&text);
                let ack = text.lines().next()?.strip_prefix(ACK)?.to_owned();
                self.trace.lock().say(Note::Ack(ack));
            }
            return None;
        };
        if !stat.is_file() || stat.dev() != self.device {
            return None;
        }
        let flags = Open::of(pid, fd)?.flags;
        let appends =
            (flags & libc::O_APPEND != 0 && asked & NO_APPEND == 0) || asked & libc::RWF_APPEND != 0;
        // An append ignores the call's offset (pwrite(2), "BUGS"), and may not move the file position.
        let place = if appends { WriteOffset::Offset(stat.len()) } else { place };
        let has = |flag: i32| flags & flag == flag;
        let syncs_all = has(libc::O_SYNC) || asked & libc::RWF_SYNC != 0;
        let syncs = syncs_all || has(libc::O_DSYNC) || asked & libc::RWF_DSYNC != 0;
        let backing_ino = self.changed_file(&stat, if syncs { Touch::SyncedWrite } else { Touch::Write })?;
        let change = Change::new(call, move |calls, writer, who, len| {
            let Some(file) = calls.readable(writer, &descriptor(pid, fd), backing_ino) else { return };
            let at = match place {
                WriteOffset::Offset(at) => Some(at),
                WriteOffset::Position => Open::of(pid, fd).map(|open| open.position.saturating_sub(len)),
                WriteOffset::Pointer(at) => thread.word(at).map(|after| after.saturating_sub(len)),
            };
            let Some(range) = at.map(|at| at..at + len).filter(|range| !range.is_empty()) else { return };
            calls.wrote(writer, who, backing_ino, &file, range.clone());
            let Ok(after) = file.metadata() else { return };
            writer.saw(&after);
            if syncs {
                let entered = writer.steps();
                writer.synced_part(Who { entered, ..who }, &after, range, !syncs_all, false);
            }
        });
        Some(Change { is_exclusive: call == "write", ..change })
    }

    fn allocating(&mut self, thread: Thread, range: Range<u64>) -> Option<Change> {
        let stat = thread.stat(0)?;
        let backing_ino = self.changed_file(&stat, Touch::Write)?;
        let mode = FallocateFlags::from_bits_retain(thread.int(1).cast_unsigned());
        let change = Change::new("fallocate", move |calls, writer, who, _| {
            let path = descriptor(thread.pid, thread.int(0));
            if mode.intersects(MOVING) {
                return gap(writer, &calls.dir, &path, "a range of it was collapsed or inserted");
            }
            let before = stat.len();
            let after = fs::metadata(&path).map_or(before, |stat| stat.len());
            writer.allocated(who, backing_ino, range.clone(), mode, [before, after]);
            if mode.intersects(FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE) {
                calls.mappings.emptied(backing_ino, range);
            }
        });
        Some(change.altering([descriptor(thread.pid, thread.int(0))]))
    }

    /// A rename. Either path may be outside the recorded directory.
    fn renaming(&self, thread: Thread) -> Option<Change> {
        let (from, to) = (thread.path(0, 1)?, thread.path(2, 3)?);
        if let Some(change) = self.displacing([from.clone(), to.clone()]) {
            return Some(change);
        }
        let moved = fs::symlink_metadata(&from).ok()?;
        let was = fs::symlink_metadata(&to).ok();
        let exchanged = thread.int(4).cast_unsigned() & libc::RENAME_EXCHANGE != 0;
        let (from, to) = (self.name(from), self.name(to));
        let dirs: Vec<PathBuf> =
            from.iter().chain(&to).filter_map(|name| Some(name.path.parent()?.into())).collect();
        (!dirs.is_empty()).then(|| {
            Change::new("rename", move |calls, writer, who, _| {
                if let (Some(from), Some(to)) = (&from, &to) {
                    return writer.renamed(who, [from.at(), to.at()], &moved, was.as_ref(), exchanged);
                }
                if was.as_ref().is_some_and(|was| was.ino() == moved.ino()) {
                    // Two names of one file: nothing happens.
                    return;
                }
                match (&from, &to) {
                    (Some(name), _) if exchanged => calls.arrived(writer, who, name, Some(&moved)),
                    (Some(name), _) => calls.left(writer, who, name, &moved),
                    (_, Some(name)) => calls.arrived(writer, who, name, was.as_ref()),
                    (None, None) => {}
                }
            })
            .altering(dirs)
        })
    }

    fn mapping(&mut self, thread: Thread) -> Option<Change> {
        const SHARED: [i32; 2] = [libc::MAP_SHARED, libc::MAP_SHARED_VALIDATE];
        let is_shared = SHARED.contains(&(thread.int(3) & 0xf)) && thread.int(3) & libc::MAP_ANONYMOUS == 0;
        let stat = thread.stat(4).filter(|_| is_shared)?;
        let fd = thread.int(4);
        Open::of(thread.pid, fd).filter(Open::can_store)?;
        let backing_ino = self.changed_file(&stat, Touch::Map)?;
        let change = Change::new("mmap", move |calls, writer, _, _| {
            let path = descriptor(thread.pid, fd);
            let file = calls.readable(writer, &path, backing_ino);
            if file.is_some_and(|file| !calls.mappings.add(backing_ino, file)) {
                let reason = "it is mapped shared, and too large to be compared at each call";
                gap(writer, &calls.dir, &path, reason);
            }
        });
        Some(Change { is_exclusive: false, ..change })
    }

    /// A sync of the mapped files in a range of a thread's memory.
    fn syncing_stores(&self, thread: Thread) -> Option<Change> {
        let ours = thread.mapped_ranges()?.into_iter().filter(|(inode, _)| self.mappings.has(*inode));
        let part = |(inode, range)| Some((range, self.files.get(&inode)?.metadata().ok()?));
        let files: Vec<_> = ours.filter_map(part).collect();
        (!files.is_empty()).then(|| {
            Change::sync("msync", move |writer, who, failed| {
                files.into_iter().for_each(|(range, file)| writer.synced_range(who, &file, range, failed));
            })
        })
    }

    fn made(&mut self, writer: &mut TraceWriter, who: Who, name: &Name, file: &Metadata) {
        self.forget(file.ino());
        writer.made_file(who, name.at(), file);
        writer.read_metadata(&name.path);
        name.changed(writer);
    }

    /// Reads back and records a range that was just written.
    fn wrote(
        &mut self,
        writer: &mut TraceWriter,
        who: Who,
        backing_ino: u64,
        file: &File,
        range: Range<u64>,
    ) {
        let Some(ino) = writer.ino(backing_ino) else { return };
        let mut from = range.start;
        while from < range.end && !writer.is_full() {
            let len = usize::try_from(PIECE.min(range.end - from)).expect("a piece is short");
            let mut bytes = vec![0; len];
            let read = file.read_at(&mut bytes, from).unwrap_or(0);
            if read == 0 {
                return;
            }
            writer.note_write(who, ino, from, &bytes[..read]);
            self.mappings.wrote(backing_ino, from, &bytes[..read]);
            from += read as u64;
        }
    }

    /// Opens a traced thread's file for reading, through `/proc`.
    fn readable(&mut self, writer: &mut TraceWriter, path: &Path, backing_ino: u64) -> Option<Arc<File>> {
        if let Some(file) = self.files.get(&backing_ino) {
            return Some(Arc::clone(file));
        }
        match File::open(path) {
            Ok(file) => {
                let file = Arc::new(file);
                self.files.insert(backing_ino, Arc::clone(&file));
                Some(file)
            }
            Err(_) => {
                gap(writer, &self.dir, path, "it was written and cannot be read back: make it readable");
                None
            }
        }
    }

    /// Drops what is cached for an inode number that was reused.
    pub(super) fn forget(&mut self, backing_ino: u64) {
        self.files.remove(&backing_ino);
        self.mappings.remove(backing_ino);
    }
}

/// The path in the first argument of a call that takes no directory.
fn first_path(thread: Thread) -> Option<PathBuf> {
    let here = i64::from(libc::AT_FDCWD).cast_unsigned();
    Thread { arguments: [here, thread.arguments[0], 0, 0, 0, 0], ..thread }.path(0, 1)
}

/// Records a gap for the file at `path`.
fn gap(writer: &mut TraceWriter, dir: &Path, path: &Path, reason: &str) {
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    writer.gap(names::text(real.strip_prefix(dir).unwrap_or(&real).as_os_str()), reason);
}
