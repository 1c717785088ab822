//! Chooses and protects the directory over which states are mounted.
//!
//! The directory named in a recording is trusted only if the recording is sealed with this user's key, which is kept in
//! their state directory. Otherwise the user must pass `--at`. The directory must exist, and must not be one that the
//! system or this run depends on. Removing or renaming it detaches its mounts in every namespace and frees its name for
//! anyone, so [`guard`] watches for that.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, bail};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent};
use rustix::fs::{AtFlags, CWD, MemfdFlags, Mode, OFlags, linkat, memfd_create};
use rustix::io::Errno;

use crate::advice;
use crate::trace::recording::Recording;
use crashcheck_console::names;

/// The key that seals a user's recordings.
pub type Key = [u8; 32];

/// System directories, which must never be mounted over.
const SYSTEM: [&str; 11] =
    ["/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/proc", "/sbin", "/sys", "/usr"];

/// The environment variables that list where programs and libraries are found.
const SEARCHED: [&str; 6] = ["PATH", "LD_LIBRARY_PATH", "PYTHONPATH", "NODE_PATH", "PERL5LIB", "HOME"];

/// Calls `gone` when the directory or one of its ancestors is removed or renamed.
///
/// # Errors
/// If that cannot be watched.
pub fn guard(dir: &Path, gone: impl Fn() + Send + 'static) -> anyhow::Result<()> {
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC).context("watching the directory")?;
    let what = AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE;
    let watched = dir.ancestors().filter_map(|dir| {
        // An unreadable directory cannot be watched.
        let watch = inotify.add_watch(dir.parent()?, what).ok()?;
        Some((watch, dir.file_name()?.to_owned()))
    });
    let watched: Vec<_> = watched.collect();
    let is_gone = move |event: &InotifyEvent| {
        watched.iter().any(|(watch, name)| *watch == event.wd && Some(name) == event.name.as_ref())
    };
    thread::Builder::new().name("guard".to_owned()).spawn(move || {
        while let Ok(events) = inotify.read_events() {
            if events.iter().any(&is_gone) {
                return gone();
            }
        }
    })?;
    Ok(())
}

/// Excludes other recorders from a directory while the result is held. This binds an abstract socket instead of locking
/// the directory, because the recorded program may want that lock.
///
/// # Errors
/// If the directory is already being recorded.
pub(crate) fn claim(dir: &Path) -> anyhow::Result<Option<UnixDatagram>> {
    let meta = fs::metadata(dir)?;
    let name = SocketAddr::from_abstract_name(format!("crashcheck/{}/{}", meta.dev(), meta.ino()))?;
    match UnixDatagram::bind_addr(&name) {
        Err(e) if e.kind() == io::ErrorKind::AddrInUse => {
            bail!("{} is being recorded already: wait for that run, or name another directory", dir.display())
        }
        held => Ok(held.ok()),
    }
}

/// This user's key, created first if `make` is set. Returns `None` if no usable key exists.
#[must_use]
pub fn key(make: bool) -> Option<Key> {
    let home = || nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten().map(|user| user.dir);
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state =
        set("XDG_STATE_HOME").or_else(|| set("HOME").or_else(home).map(|home| home.join(".local/state")))?;
    let dir = state.join("crashcheck");
    let path = dir.join("key");
    let mut key = Key::default();
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    if let Ok(file) = rustix::fs::open(&path, flags, Mode::empty()) {
        let mut file = File::from(file);
        // Anyone with access to the key could forge a seal, and root may be running with another user's home.
        let is_own = file.metadata().is_ok_and(|meta| {
            meta.is_file() && meta.uid() == nix::unistd::geteuid().as_raw() && meta.mode() & 0o077 == 0
        });
        return (is_own && file.read_exact(&mut key).is_ok()).then_some(key);
    }
    if !make {
        return None;
    }
    let key = random_key()?;
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).ok()?;
    match make_whole(&path, &key, false) {
        Ok(()) => Some(key),
        // Another recorder was first.
        Err(_) => self::key(false),
    }
}

pub(super) fn random_key() -> Option<Key> {
    let mut key = Key::default();
    File::open("/dev/urandom").ok()?.read_exact(&mut key).ok()?;
    Some(key)
}

/// Chooses the directory over which the states of a recording are mounted.
///
/// # Errors
/// If the recording is untrusted and `at` is `None`, or [`allow`] rejects the directory.
pub fn choose(recording: &Recording, trace: &Path, at: Option<&Path>) -> anyhow::Result<PathBuf> {
    let dir = match at {
        Some(dir) => fs::canonicalize(dir)
            .with_context(|| format!("--at {}: the directory must exist", dir.display()))?,
        None if recording.origin.here => PathBuf::from(names::name(&recording.origin.dir)),
        None => bail!(
            "{} was not recorded by this user on this machine with a writable home, or is in format 2, which does not show who recorded it: \
             name a directory of yours to mount its states over, with --at DIR",
            trace.display()
        ),
    };
    allow(&dir)?;
    Ok(dir)
}

/// Whether a directory may be mounted over.
///
/// # Errors
/// If it does not exist, or the system or this run needs its contents.
pub fn allow(dir: &Path) -> anyhow::Result<()> {
    let shown = dir.display();
    let next = || {
        let option = [advice::with("--dir", " with --dir"), advice::with("--at", " with --at DIR")].concat();
        format!("cannot mount states over {shown}: name a directory of yours{option}")
    };
    let real = fs::canonicalize(dir).with_context(next)?;
    let is_shared = real.starts_with("/dev/shm") && real.components().count() > 3;
    let is_systems = real.components().count() < 3 || SYSTEM.iter().any(|system| real.starts_with(system));
    if (is_systems && !is_shared) || !dir.is_absolute() || !real.is_dir() {
        bail!(next());
    }
    let searched = SEARCHED.iter().filter_map(std::env::var_os);
    let searched: Vec<PathBuf> =
        searched.flat_map(|paths| std::env::split_paths(&paths).collect::<Vec<_>>()).collect();
    for needed in searched.into_iter().chain(std::env::current_exe()).filter(|path| path.is_absolute()) {
        if fs::canonicalize(&needed).is_ok_and(|needed| needed.starts_with(&real)) {
            bail!(
                "cannot mount states over {shown}: it holds {}, which this run needs; name a directory for the data alone",
                needed.display()
            );
        }
    }
    Ok(())
}

/// Writes a file that only its owner can read, replacing any existing one. A partial file is never visible, but a kill
/// can leave neither the old nor the new file.
///
/// # Errors
/// If it cannot be written.
pub fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    make_whole(path, bytes, true)
}

fn make_whole(path: &Path, bytes: &[u8], replace: bool) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let Ok(file) = rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR) else {
        // This file system lacks `O_TMPFILE`.
        let mut partial = tempfile::NamedTempFile::new_in(dir)?;
        partial.write_all(bytes)?;
        partial.as_file().sync_all()?;
        let done = if replace { partial.persist(path) } else { partial.persist_noclobber(path) };
        return Ok(done.map(drop)?);
    };
    let mut file = File::from(file);
    file.write_all(bytes)?;
    file.sync_all()?;
    let unnamed = format!("/proc/self/fd/{}", file.as_raw_fd());
    let link = || linkat(CWD, &unnamed, CWD, path, AtFlags::SYMLINK_FOLLOW);
    match link() {
        Err(Errno::EXIST) if replace => {
            fs::remove_file(path)?;
            Ok(link()?)
        }
        done => Ok(done?),
    }
}

/// An anonymous in-memory file (memfd).
#[derive(Debug)]
pub struct MemoryFile(File);

impl From<File> for MemoryFile {
    fn from(file: File) -> Self {
        Self(file)
    }
}

impl MemoryFile {
    /// Creates the file with these contents.
    ///
    /// # Errors
    /// If there is no memory.
    pub fn new(bytes: &[u8]) -> anyhow::Result<Self> {
        let file = memfd_create("crashcheck", MemfdFlags::CLOEXEC).context("a file in memory")?;
        let mut held = Self(file.into());
        held.set(bytes).context("a file in memory")?;
        Ok(held)
    }

    /// Replaces the contents.
    ///
    /// # Errors
    /// If there is no memory.
    pub fn set(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.set_len(0)?;
        self.0.write_all_at(bytes, 0)
    }

    /// Whether a path refers to such a file, and so will be gone after this run.
    #[must_use]
    pub fn is_one(path: &Path) -> bool {
        path.starts_with("/proc")
    }

    /// The file's path in `/proc`.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()))
    }
}
