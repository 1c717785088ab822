//! Records the [`Footprint`] of one run of the checker, from the system calls that can reveal a file's length or bytes.
//!
//! Whenever a call is not understood, the run becomes opaque: it counts as having seen every length, and all bytes of
//! every file that it opened. Files are identified by inode, so it does not matter how the checker names them.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::libc;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};

use super::notify::{Call, listen};
use super::{Footprint, Seen};
use crate::trace::crash_states::State;
use crashcheck_console::names;
use crashcheck_core::body::Entry;
use crashcheck_core::trace::Ino;

/// What a system call reveals. The numbers are positions of arguments.
#[derive(Clone, Copy, Debug)]
enum Reveals {
    /// The bytes of a descriptor's file at the offset in argument 3, as many as argument 2 says.
    Range,
    /// As many bytes as argument 2 says, at the descriptor's position.
    Next,
    /// All of a descriptor's file.
    Contents(usize),
    /// The length of a descriptor's file.
    Length,
    /// A position, which may depend on the length or on holes.
    Seek,
    /// All of the file that `mmap` maps. The filter lets anonymous mappings pass.
    Mapping,
    /// The length of the file at a path, which is relative to a descriptor if there is one. A rename or a link counts
    /// too, because a concurrent call could reach the file under a path that led nowhere when it was looked at here.
    LengthAt(Option<usize>, usize),
    /// All of the file at such a path.
    ContentsAt(Option<usize>, usize),
    /// Anything: the call bypasses the filter, or changes what paths and inodes mean.
    Anything,
}

/// The calls that are observed. Writing to a file or resizing it reveals nothing until one of these follows.
const CALLS: &[(i64, Reveals)] = {
    use Reveals::*;
    &[
        (libc::SYS_pread64, Range),
        (libc::SYS_read, Next),
        (libc::SYS_readv, Contents(0)),
        (libc::SYS_preadv, Contents(0)),
        (libc::SYS_preadv2, Contents(0)),
        (libc::SYS_splice, Contents(0)),
        (libc::SYS_copy_file_range, Contents(0)),
        (SENDFILE, Contents(1)),
        (libc::SYS_ioctl, Contents(0)),
        (CACHESTAT, Contents(0)),
        (libc::SYS_fstat, Length),
        (libc::SYS_lseek, Seek),
        (libc::SYS_mmap, Mapping),
        (libc::SYS_newfstatat, LengthAt(Some(0), 1)),
        (libc::SYS_statx, LengthAt(Some(0), 1)),
        (libc::SYS_renameat2, LengthAt(Some(0), 1)),
        (RENAMEAT, LengthAt(Some(0), 1)),
        (libc::SYS_linkat, LengthAt(Some(0), 1)),
        (libc::SYS_execve, ContentsAt(None, 0)),
        (libc::SYS_execveat, ContentsAt(Some(0), 1)),
        // These can turn a file into an interpreter.
        (libc::SYS_fchmod, Contents(0)),
        (libc::SYS_fchmodat, ContentsAt(Some(0), 1)),
        (FCHMODAT2, ContentsAt(Some(0), 1)),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_chmod, ContentsAt(None, 0)),
        (libc::SYS_io_uring_setup, Anything),
        (libc::SYS_io_setup, Anything),
        (libc::SYS_chroot, Anything),
        (libc::SYS_pivot_root, Anything),
        (libc::SYS_mount, Anything),
        (libc::SYS_move_mount, Anything),
        (libc::SYS_fsmount, Anything),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_stat, LengthAt(None, 0)),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_lstat, LengthAt(None, 0)),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_rename, LengthAt(None, 0)),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_link, LengthAt(None, 0)),
    ]
};
/// Numbers that `libc` lacks for some targets.
const SENDFILE: i64 = if cfg!(target_arch = "x86_64") { 40 } else { 71 };
pub(super) const RENAMEAT: i64 = if cfg!(target_arch = "x86_64") { 264 } else { 38 };
const CACHESTAT: i64 = 451;
const FCHMODAT2: i64 = 452;

/// Runs `check` on the state in the working directory, and returns its result and its footprint. All processes that it
/// starts must have ended when it returns. Returns `None` if it cannot be observed here, in which case it may have run.
pub(in crate::explore) fn observe<T: Send>(
    state: &State<'_>,
    check: impl FnOnce() -> T + Send,
) -> anyhow::Result<Option<(T, Footprint)>> {
    let Ok(mut observer) = Observer::new(state) else { return Ok(None) };
    let calls: Vec<i64> = CALLS.iter().map(|(number, _)| *number).collect();
    let result = listen(&calls, check, |call| observer.call(call))?;
    Ok(result.map(|result| (result, observer.finish())))
}

struct Observer {
    /// The files that differ between states, by device and inode number.
    files: HashMap<(u64, u64), Ino>,
    /// The device of the state.
    device: u64,
    /// Reports which of the files are opened.
    inotify: Inotify,
    watches: HashMap<WatchDescriptor, Ino>,
    /// The kernel may read these without a system call, as the interpreter of a script or a program.
    executables: Vec<Ino>,
    seen: BTreeMap<Ino, Seen>,
    /// For each file, how far reads at a descriptor's position may have got.
    read_to: HashMap<Ino, u64>,
    is_opaque: bool,
}

impl Observer {
    fn new(state: &State<'_>) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let (mut files, mut watches) = (HashMap::new(), HashMap::new());
        let mut executables = Vec::new();
        for listed in state.list.iter() {
            if let Entry::File(ino) = listed.entry
                && state.changing.contains(&ino)
            {
                let path = PathBuf::from(names::name(&listed.path));
                let meta = fs::metadata(&path)?;
                files.insert((meta.dev(), meta.ino()), ino);
                executables.extend((meta.mode() & 0o111 != 0).then_some(ino));
                watches.insert(
                    inotify.add_watch(&path, AddWatchFlags::IN_OPEN | AddWatchFlags::IN_ONESHOT)?,
                    ino,
                );
            }
        }
        let (device, seen, read_to) = (fs::metadata(".")?.dev(), BTreeMap::new(), HashMap::new());
        Ok(Self { files, device, inotify, watches, executables, seen, read_to, is_opaque: false })
    }

    fn call(&mut self, call: Call) {
        let reveals = CALLS.iter().find(|(number, _)| Some(*number) == call.number);
        if !self.is_opaque && self.add(call, reveals.map_or(Reveals::Anything, |(_, what)| *what)).is_err() {
            self.is_opaque = true;
        }
    }

    /// Adds what a call reveals. Fails if that is not known.
    fn add(&mut self, call: Call, reveals: Reveals) -> io::Result<()> {
        let [_, _, count, fourth, ..] = call.arguments;
        let path = match reveals {
            Reveals::Anything => return Err(ErrorKind::Unsupported.into()),
            Reveals::Seek if int(count) == libc::SEEK_SET => return Ok(()),
            Reveals::Mapping => descriptor(call, 4),
            Reveals::Contents(fd) => descriptor(call, fd),
            Reveals::Range | Reveals::Next | Reveals::Length | Reveals::Seek => descriptor(call, 0),
            Reveals::LengthAt(dir, text) | Reveals::ContentsAt(dir, text) => path(call, dir, text)?,
        };
        let Some(meta) = stat(&path)? else { return Ok(()) };
        if meta.is_dir() && meta.dev() == self.device && is_rename(call) {
            return Err(ErrorKind::Unsupported.into());
        }
        let Some(ino) = self.files.get(&(meta.dev(), meta.ino())) else { return Ok(()) };
        let seen = self.seen.entry(*ino).or_default();
        match reveals {
            Reveals::Range => seen.read(fourth, count),
            Reveals::Next => {
                // Another thread's read may move the position before this one runs, and a write that appends moves it to
                // the end of the file.
                let (position, flags) = position(call)?;
                let end = self.read_to.entry(*ino).or_default();
                *end = position.max(*end).saturating_add(count);
                seen.read(0, *end);
                seen.length |= flags & libc::O_APPEND != 0;
            }
            Reveals::Seek if matches!(int(count), libc::SEEK_CUR | libc::SEEK_END) => seen.length = true,
            Reveals::Length | Reveals::LengthAt(..) => seen.length = true,
            _ => seen.read_all(),
        }
        Ok(())
    }

    fn finish(mut self) -> Footprint {
        for ino in self.opened().into_iter().filter(|ino| self.is_opaque || self.executables.contains(ino)) {
            self.seen.entry(ino).or_default().read_all();
        }
        if self.is_opaque {
            self.files.values().for_each(|ino| self.seen.entry(*ino).or_default().length = true);
        }
        Footprint::new(self.seen)
    }

    /// The files that may have been opened.
    fn opened(&self) -> Vec<Ino> {
        let mut opened = Vec::new();
        loop {
            match self.inotify.read_events() {
                Err(Errno::EAGAIN) => return opened,
                Ok(events)
                    if events.iter().all(|event| !event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW)) =>
                {
                    let opens = events.iter().filter(|event| event.mask.contains(AddWatchFlags::IN_OPEN));
                    opened.extend(opens.filter_map(|event| self.watches.get(&event.wd)));
                }
                _ => return self.files.values().copied().collect(),
            }
        }
    }
}

/// An argument that is an `int`.
fn int(argument: u64) -> i32 {
    argument as i32
}

fn is_rename(call: Call) -> bool {
    #[cfg(target_arch = "x86_64")]
    if call.number == Some(libc::SYS_rename) {
        return true;
    }
    matches!(call.number, Some(RENAMEAT | libc::SYS_renameat2))
}

/// The metadata at a path, or `None` if the call will find nothing there either.
fn stat(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::metadata(path) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        meta => meta.map(Some),
    }
}

fn descriptor(call: Call, argument: usize) -> PathBuf {
    match int(call.arguments[argument]) {
        libc::AT_FDCWD => format!("/proc/{}/cwd", call.thread).into(),
        fd => format!("/proc/{}/fd/{fd}", call.thread).into(),
    }
}

/// The position and the flags of the descriptor in the first argument.
fn position(call: Call) -> io::Result<(u64, i32)> {
    let text = fs::read_to_string(format!("/proc/{}/fdinfo/{}", call.thread, int(call.arguments[0])))?;
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let parsed = || Some((field("pos:")?.parse().ok()?, i32::from_str_radix(field("flags:")?, 8).ok()?));
    parsed().ok_or_else(|| ErrorKind::InvalidData.into())
}

/// A path under which this process finds what the path in argument `text` means to the caller.
pub(super) fn path(call: Call, dir: Option<usize>, text: usize) -> io::Result<PathBuf> {
    let (thread, mut bytes) = (call.thread, [0; libc::PATH_MAX as usize]);
    // A null pointer is an empty path.
    if call.arguments[text] != 0 {
        let len = File::open(format!("/proc/{thread}/mem"))?.read_at(&mut bytes, call.arguments[text])?;
        bytes[..len].iter().find(|byte| **byte == 0).ok_or(ErrorKind::InvalidData)?;
    }
    let text = Path::new(OsStr::from_bytes(bytes.split(|byte| *byte == 0).next().unwrap_or_default()));
    let own = [
        ("/proc/self", ""),
        ("/proc/thread-self", ""),
        ("/dev/fd", "fd"),
        ("/dev/stdin", "fd/0"),
        ("/dev/stdout", "fd/1"),
        ("/dev/stderr", "fd/2"),
    ];
    let (from, rest) = match own.iter().find_map(|(name, there)| Some((there, text.strip_prefix(name).ok()?)))
    {
        Some((there, rest)) => (format!("/proc/{thread}/{there}").into(), rest),
        None => (dir.map_or_else(|| format!("/proc/{thread}/cwd").into(), |dir| descriptor(call, dir)), text),
    };
    // Joining an empty path would add a slash, which only a directory may have.
    Ok(if rest.as_os_str().is_empty() { from } else { from.join(rest) })
}
