//! Materializes crash states in a real directory, rewriting only the names and pages that differ from the last state.
//!
//! inotify reports what the checker changed, which is then rebuilt; if events may have been lost, everything is. A
//! checker must therefore not keep files open between states. Hard links are preserved. If a persistent checker runs as
//! another user, the directory is updated with that user's permissions, so that a symbolic link cannot lead anywhere
//! that the checker could not reach itself.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};

use crate::sandbox::privileges::{Acting, Rights};
use crate::trace::crash_states::State;
use crashcheck_console::names;
use crashcheck_core::body::{Body, Dir, Entry};
use crashcheck_core::image::PAGE;
use crashcheck_core::sparse::Sparse;
use crashcheck_core::trace::Ino;

/// How many pages are written at once.
const MOST_PAGES: usize = 2048;

/// A directory that holds one crash state at a time.
#[derive(Debug)]
pub struct StateDir {
    root: PathBuf,
    modes: BTreeMap<Ino, u32>,
    owner: Option<Rights>,
    /// Whether the owner's processes may be running while a state is written.
    is_watched: bool,
    shown: BTreeMap<Arc<str>, Entry>,
    held: HashMap<Ino, Held>,
    inotify: Inotify,
    watches: HashMap<WatchDescriptor, String>,
    /// Whether inotify events may have been lost, so that everything must be rebuilt.
    reset: bool,
}

/// What is in a file.
#[derive(Debug)]
struct Held {
    len: u64,
    sum: u128,
    terms: Sparse<u128>,
    path: Arc<str>,
}

/// An entry for comparison, with all directories equal.
fn shown(entry: &Entry) -> Entry {
    if matches!(entry, Entry::Dir(_)) { Entry::Dir(Dir::ROOT) } else { entry.clone() }
}

impl StateDir {
    /// Uses the empty directory `root`. Files get the given modes.
    ///
    /// # Errors
    /// If it cannot be watched.
    pub fn new(root: &Path, modes: BTreeMap<Ino, u32>) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let mut stage = Self {
            root: root.to_owned(),
            modes,
            owner: None,
            is_watched: false,
            shown: BTreeMap::new(),
            held: HashMap::new(),
            inotify,
            watches: HashMap::new(),
            reset: false,
        };
        stage.watch("")?;
        Ok(stage)
    }

    /// Sets the owner of the files, and whether that user's processes may run while a state is written.
    #[must_use]
    pub fn owned_by(mut self, owner: Option<Rights>, is_watched: bool) -> Self {
        (self.owner, self.is_watched) = (owner, is_watched);
        self
    }

    fn path(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.root.clone() } else { self.root.join(names::name(path)) }
    }

    fn watch(&mut self, path: &str) -> io::Result<()> {
        let what = AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_ATTRIB
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVE
            | AddWatchFlags::IN_DELETE_SELF
            | AddWatchFlags::IN_MOVE_SELF;
        let watch = self.inotify.add_watch(&self.path(path), what)?;
        self.watches.insert(watch, path.to_owned());
        Ok(())
    }

    /// Updates the directory to match a state.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn show(&mut self, state: &State<'_>) -> io::Result<()> {
        let _acting = self.owner.filter(|_| self.is_watched).map(Acting::begin).transpose()?;
        self.undo_foreign()?;
        let wanted: HashMap<&str, Entry> =
            state.list.iter().map(|listed| (&*listed.path, shown(&listed.entry))).collect();
        let gone: Vec<Arc<str>> = self
            .shown
            .iter()
            .filter(|(path, shown)| wanted.get(&***path) != Some(shown))
            .map(|(path, _)| Arc::clone(path))
            .collect();
        // Children before their directories.
        for path in gone.into_iter().rev() {
            self.take_away(&path)?;
        }
        for listed in state.list.iter() {
            match &listed.entry {
                Entry::File(ino) => self.show_file(&listed.path, *ino, state.body(*ino))?,
                _ if self.shown.contains_key(&listed.path) => {}
                Entry::Dir(_) => {
                    fs::create_dir(self.path(&listed.path))?;
                    if let Some(Rights { uid, gid }) = self.owner {
                        lchown(self.path(&listed.path), Some(uid), Some(gid))?;
                    }
                    self.watch(&listed.path)?;
                }
                Entry::Link(target) => symlink(names::name(target), self.path(&listed.path))?,
            }
            self.shown.entry(Arc::clone(&listed.path)).or_insert_with(|| shown(&listed.entry));
        }
        // Discard the events of our own changes, including an overflow.
        self.events()?;
        self.reset = false;
        Ok(())
    }

    fn take_away(&mut self, path: &Arc<str>) -> io::Result<()> {
        let at = self.path(path);
        match self.shown.remove(path) {
            Some(Entry::Dir(_)) => fs::remove_dir(at)?,
            Some(Entry::File(ino)) => {
                fs::remove_file(at)?;
                let other = self.shown.iter().find(|(_, shown)| **shown == Entry::File(ino));
                match other.map(|(path, _)| Arc::clone(path)) {
                    Some(other) => {
                        self.held.get_mut(&ino).expect("a file that is shown is held").path = other
                    }
                    None => drop(self.held.remove(&ino)),
                }
            }
            Some(Entry::Link(_)) => fs::remove_file(at)?,
            None => {}
        }
        Ok(())
    }

    fn show_file(&mut self, path: &Arc<str>, ino: Ino, body: Option<&Body>) -> io::Result<()> {
        if !self.shown.contains_key(path) {
            match self.held.get(&ino) {
                Some(held) => fs::hard_link(self.path(&held.path), self.path(path))?,
                None => {
                    let mode = self.modes.get(&ino).copied().unwrap_or(0o644) & 0o777;
                    let mut options = OpenOptions::new();
                    let file = options.write(true).create_new(true).mode(0o600).open(self.path(path))?;
                    if let Some(Rights { uid, gid }) = self.owner {
                        fchown(&file, Some(uid), Some(gid))?;
                    }
                    // Override the umask.
                    file.set_permissions(fs::Permissions::from_mode(mode))?;
                    let held = Held { len: 0, sum: 0, terms: Sparse::default(), path: Arc::clone(path) };
                    self.held.insert(ino, held);
                }
            }
        }
        let empty = Body::default();
        self.fill(ino, body.unwrap_or(&empty))
    }

    /// Writes the pages of a file that differ.
    fn fill(&mut self, ino: Ino, body: &Body) -> io::Result<()> {
        let held = self.held.get_mut(&ino).expect("a file that is shown is held");
        if (held.sum, held.len) == (body.sum, body.len) {
            return Ok(());
        }
        let path = self.root.join(names::name(&held.path));
        let open = || OpenOptions::new().write(true).open(&path);
        let file = match open() {
            // The file is read-only, but its owner can make it writable.
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                let mode = self.modes.get(&ino).copied().unwrap_or(0o644) & 0o777;
                fs::set_permissions(&path, fs::Permissions::from_mode(mode | 0o200))?;
                let file = open()?;
                file.set_permissions(fs::Permissions::from_mode(mode))?;
                file
            }
            opened => opened?,
        };
        if body.len < held.len {
            // Truncate to a page boundary, or a partial page would keep old data where the new state has zeros.
            let within = usize::try_from(body.len).expect("a file fits in memory") / PAGE;
            file.set_len((within * PAGE) as u64)?;
            held.terms.truncate(within);
        }
        if held.len != body.len {
            file.set_len(body.len)?;
        }
        write_pages(&file, &held.terms, body)?;
        held.terms.clone_from(&body.terms);
        (held.sum, held.len) = (body.sum, body.len);
        Ok(())
    }

    /// Removes whatever the checker changed since the last state was written.
    fn undo_foreign(&mut self) -> io::Result<()> {
        let events = self.events()?;
        for event in &events {
            let dir = self.watches.get(&event.wd).cloned();
            match (dir, &event.name) {
                (Some(dir), Some(name)) => {
                    let name = names::text(name);
                    self.undo(&if dir.is_empty() { name } else { format!("{dir}/{name}") });
                }
                // The watch ended with its directory.
                _ if event.mask.contains(AddWatchFlags::IN_IGNORED) => {}
                _ => self.reset = true,
            }
        }
        if !self.reset {
            return Ok(());
        }
        self.shown.clear();
        self.held.clear();
        for entry in fs::read_dir(&self.root)? {
            remove(&entry?.path())?;
        }
        self.events()?;
        self.reset = false;
        Ok(())
    }

    fn undo(&mut self, path: &str) {
        let within =
            |other: &str| other.strip_prefix(path).is_some_and(|r| r.is_empty() || r.starts_with('/'));
        let paths: Vec<Arc<str>> = self.shown.keys().filter(|other| within(other)).cloned().collect();
        for path in paths {
            if let Some(Entry::File(ino)) = self.shown.remove(&path)
                && self.held.remove(&ino).is_some()
            {
                // Remove the file's other hard links too, since they share the changed data.
                let others: Vec<Arc<str>> = self
                    .shown
                    .iter()
                    .filter(|(_, shown)| **shown == Entry::File(ino))
                    .map(|(path, _)| Arc::clone(path))
                    .collect();
                others.iter().for_each(|other| self.undo(other));
            }
        }
        if let Err(e) = remove(&self.path(path)) {
            self.reset |= e.kind() != io::ErrorKind::NotFound;
        }
    }

    /// Reads all pending inotify events.
    fn events(&mut self) -> io::Result<Vec<InotifyEvent>> {
        let mut all = Vec::new();
        loop {
            match self.inotify.read_events() {
                Ok(events) => all.extend(events),
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
        self.reset |= all.iter().any(|event| event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW));
        Ok(all)
    }
}

/// Writes the pages that differ, coalescing adjacent ones.
fn write_pages(file: &File, held: &Sparse<u128>, body: &Body) -> io::Result<()> {
    let len = usize::try_from(body.len).expect("a file fits in memory");
    let pages = held.differing(&body.terms);
    for run in pages.chunk_by(|one, next| one + 1 == *next).flat_map(|run| run.chunks(MOST_PAGES)) {
        let mut bytes = run.iter().map(|page| &body.bytes(*page)[..]).collect::<Vec<_>>().concat();
        bytes.truncate(len.saturating_sub(run[0] * PAGE));
        file.write_all_at(&bytes, (run[0] * PAGE) as u64)?;
    }
    Ok(())
}

/// Removes a file or a whole directory.
fn remove(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
    use crashcheck_core::micro::Effect;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Op, Step, Trace};

    #[test]
    fn a_shorter_file_keeps_no_data_of_the_previous_state() {
        let write = |offset, byte| Op::Write { ino: Ino(0), offset, data: Arc::from([byte; 8]) };
        let ops = [Op::Create { path: "f".to_owned(), ino: Ino(0) }, write(0, 1), write(8, 2)];
        let trace = Trace { steps: ops.map(Step::from).to_vec(), ..Trace::default() };
        let micro = MicroTrace::new(&trace, Profile::PosixStrict, Unit::Sector);
        let data = micro.ops(1).find(|op| matches!(micro.op(*op).effect, Effect::Data { .. }));
        let dir = tempfile::tempdir().unwrap();
        let mut stage = StateDir::new(dir.path(), BTreeMap::new()).unwrap();
        let mut check = |cut: usize, lost: Vec<u32>, bytes: &[u8]| {
            stage.show(&CrashPoint::at(&micro, cut).state(&Loss { cut, lost, torn: None })).unwrap();
            assert_eq!(fs::read(dir.path().join("f")).unwrap(), bytes);
        };
        check(3, Vec::new(), &[[1; 8], [2; 8]].concat());
        check(2, data.into_iter().collect(), &[0; 8]);
        check(3, Vec::new(), &[[1; 8], [2; 8]].concat());
    }
}
