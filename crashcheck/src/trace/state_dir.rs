//! Materializes the crash states of one recording in a real directory, changing only what differs from the last state.
//!
//! The `watcher` reports what the checker touched. Entries that it created, removed or replaced are rebuilt, and files
//! that it may have written are compared and repaired; if events were lost, everything is rebuilt. Hard links are
//! preserved. Directories get their metadata last, children first, so nobody else can enter a new tree before it is
//! complete. If a persistent checker runs as another user, the directory is updated with that user's permissions, so
//! that a symbolic link cannot lead anywhere that the checker could not reach itself.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::inotify::WatchDescriptor;

use crate::sandbox::links::Link;
use crate::sandbox::privileges::{Acting, Rights};
use crate::trace::crash_states::State;
use crate::trace::metadata::Node;
use crate::trace::recording::{Recording, parent};
use crate::trace::shared::Constant;
use crate::trace::stash::{Ledger, Made};
use crashcheck_console::names;
use crashcheck_core::body::{Body, Dir, Entry, Listed};
use crashcheck_core::trace::Ino;

pub(super) mod attributes;
mod contents;
mod watcher;

use attributes::{Attributes, Policy, UNLOCKED, if_possible, unlock};
use contents::Contents;
use watcher::{Target, Touched, Watcher};

/// Directory entries by path. A directory sorts before its entries.
type Entries = BTreeMap<Arc<str>, Entry>;

/// A directory that holds one crash state at a time.
#[derive(Debug)]
pub struct StateDir<'r> {
    root: PathBuf,
    policy: Policy<'r>,
    /// The files whose metadata differs between states.
    changing: BTreeSet<Ino>,
    /// The blocks that the recording leaves out, if it is a worker's.
    constant: Option<&'r Constant>,
    watcher: Watcher,
    /// The entries of the last state, or `None` before the first.
    list: Option<Arc<Vec<Listed>>>,
    /// Those of them that are in place.
    shown: Entries,
    /// Every directory, including the root, with its metadata if that is known.
    dirs: BTreeMap<Arc<str>, Option<Attributes<'r>>>,
    files: HashMap<Ino, TrackedFile<'r>>,
    /// The files to look at for the next state, besides those that differ between states.
    stale: BTreeSet<Ino>,
    /// What may be deleted, if this is the user's own directory.
    pub(crate) ledger: Option<Ledger>,
    /// The links that get another target, by relative path and own target.
    pub(crate) redirected: BTreeMap<Link, PathBuf>,
}

/// A file in the directory. Its contents and metadata are `None` if they are unknown.
#[derive(Debug)]
struct TrackedFile<'r> {
    paths: Vec<Arc<str>>,
    contents: Option<Contents>,
    attributes: Option<Attributes<'r>>,
    watch: Option<WatchDescriptor>,
}

impl<'r> StateDir<'r> {
    /// Uses the empty directory `root` for the states of a recording. `root` gets the recorded directory's metadata.
    ///
    /// # Errors
    /// If it cannot be watched.
    pub fn new(root: &Path, recording: &'r Recording) -> io::Result<Self> {
        Ok(Self {
            policy: Policy { recording, user: None, dir_mode: root.metadata()?.mode() & 0o777 },
            root: root.to_owned(),
            changing: recording.metadata.changing_files().collect(),
            constant: None,
            watcher: Watcher::new(false)?,
            list: None,
            shown: Entries::new(),
            dirs: BTreeMap::new(),
            files: HashMap::new(),
            stale: BTreeSet::new(),
            ledger: None,
            redirected: BTreeMap::new(),
        })
    }

    /// Gives everything to `owner` in place of the recorded owners. `is_persistent` is whether the checker keeps running
    /// between states.
    #[must_use]
    pub fn owned_by(mut self, owner: Option<Rights>, is_persistent: bool) -> Self {
        (self.policy.user, self.watcher.counts_opens) = (owner, is_persistent);
        self
    }

    /// Adds the blocks that a worker's recording leaves out. Call it before the first state.
    pub(crate) fn fill_from(&mut self, constant: &'r Constant) {
        self.constant = Some(constant);
    }

    /// Whether every state is rebuilt in full, because the limit on inotify watches was reached.
    #[must_use]
    pub fn lacks_watches(&self) -> bool {
        self.watcher.is_incomplete
    }

    fn path(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.root.clone() } else { self.root.join(names::name(path)) }
    }

    /// Updates the directory to match a state.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn show(&mut self, state: &State<'_>) -> io::Result<()> {
        let _acting =
            self.policy.user.filter(|_| self.watcher.counts_opens).map(Acting::begin).transpose()?;
        let (touched, mut missing) = (self.watcher.take()?, Entries::new());
        let last = self.list.take().filter(|_| !touched.everything);
        if last.is_some() { self.undo(&touched, &mut missing) } else { self.clear() }?;
        self.remove_unwanted(last.as_ref().map_or(&[], |last| last), &state.list, &mut missing)?;
        missing.into_iter().try_for_each(|(path, entry)| self.create(path, entry, state.cut))?;
        let stale = std::mem::take(&mut self.stale);
        let files: Vec<Ino> = self.changing.union(state.changing).chain(&stale).copied().collect();
        files.into_iter().try_for_each(|ino| self.update_file(ino, state))?;
        self.update_dirs(state.cut)?;
        // Discard the events of our own changes, including an overflow.
        self.watcher.take()?;
        self.list = Some(Arc::clone(&state.list));
        Ok(())
    }

    /// Empties the directory.
    fn clear(&mut self) -> io::Result<()> {
        if !self.dirs.is_empty() {
            self.watcher = Watcher::new(self.watcher.counts_opens)?;
        }
        (self.shown, self.files) = Default::default();
        self.dirs = BTreeMap::from([("".into(), None)]);
        let root = self.path("");
        match &mut self.ledger {
            Some(ledger) => drop(ledger.remove_entries(&root, Path::new(""))?),
            None => remove_entries(&root)?,
        }
        self.watcher.add(&root, Target::Dir("".into())).map(drop)
    }

    /// Removes the entries that the checker touched, and adds those of the last state to `missing`. Directories that
    /// their owner cannot change are unlocked.
    fn undo(&mut self, touched: &Touched, missing: &mut Entries) -> io::Result<()> {
        let is_locked =
            |known: &Option<Attributes<'_>>| known.is_none_or(|known| !known.mode & UNLOCKED != 0);
        let dirs =
            self.dirs.iter().filter(|(dir, known)| is_locked(known) || touched.dirs.contains_key(*dir));
        // Parents come first, so no path leads through an entry that the checker replaced.
        for dir in dirs.map(|(dir, _)| Arc::clone(dir)).collect::<Vec<_>>() {
            let Some(known) = self.dirs.get_mut(&dir) else { continue };
            *known = None;
            unlock(&self.path(&dir))?;
            for path in touched.dirs.get(&dir).into_iter().flatten() {
                missing.extend(self.remove(path)?);
            }
        }
        // A file that is still open may be locked, or change without an event, so a new one takes its place.
        for (ino, _) in touched.open.iter().filter(|(_, count)| **count != 0) {
            for path in self.files.get(ino).map(|held| held.paths.clone()).unwrap_or_default() {
                missing.extend(self.remove(&path)?);
            }
        }
        for ino in &touched.files {
            if let Some(held) = self.files.get_mut(ino) {
                (held.contents, held.attributes) = (None, None);
                self.stale.insert(*ino);
            }
        }
        Ok(())
    }

    /// Removes the entries of the last state that the next one lacks, and adds the new ones to `missing`.
    fn remove_unwanted(&mut self, last: &[Listed], next: &[Listed], missing: &mut Entries) -> io::Result<()> {
        let (last, next) = differing(last, next);
        let wanted: HashMap<&str, &Entry> =
            next.iter().map(|listed| (&*listed.path, &listed.entry)).collect();
        for Listed { path, entry, .. } in last {
            match (entry, wanted.get(&**path)) {
                // Another directory in the same place needs only other metadata and entries.
                (Entry::Dir(_), Some(Entry::Dir(_))) => {}
                (_, Some(wanted)) if entry == *wanted => {}
                _ => {
                    missing.remove(path);
                    if self.shown.contains_key(path) {
                        self.remove(path)?;
                    }
                }
            }
        }
        for Listed { path, entry, .. } in next {
            match self.shown.get_mut(path) {
                Some(shown) => shown.clone_from(entry),
                None => drop(missing.insert(Arc::clone(path), entry.clone())),
            }
        }
        Ok(())
    }

    /// Removes whatever is at a path, and returns the entries of the state that were there or below.
    fn remove(&mut self, path: &str) -> io::Result<Entries> {
        match &mut self.ledger {
            Some(ledger) => ledger.remove(&self.root, names::name(path).as_ref())?,
            None => remove(&self.path(path))?,
        }
        self.touch_parent(path);
        let below: Arc<str> = format!("{path}/").into();
        let within = self.shown.range(Arc::clone(&below)..).take_while(|(path, _)| path.starts_with(&*below));
        let within = within.chain(self.shown.get_key_value(path));
        let removed: Entries = within.map(|(path, entry)| (Arc::clone(path), entry.clone())).collect();
        for (path, entry) in &removed {
            self.shown.remove(path);
            self.dirs.remove(path);
            if let Entry::File(ino) = entry {
                let held = self.files.get_mut(ino).expect("every file of the state is tracked");
                held.paths.retain(|other| other != path);
                if held.paths.is_empty() {
                    held.watch.into_iter().for_each(|watch| self.watcher.forget(watch));
                    self.files.remove(ino);
                }
            }
        }
        Ok(removed)
    }

    /// Notes that the modification time of an entry's directory has changed.
    fn touch_parent(&mut self, path: &str) {
        if let Some(known) = self.dirs.get_mut(parent(path)) {
            *known = None;
        }
    }

    /// Creates an entry. A new file has only its constant blocks.
    fn create(&mut self, path: Arc<str>, entry: Entry, cut: usize) -> io::Result<()> {
        let at = self.path(&path);
        match &entry {
            Entry::Dir(_) => {
                DirBuilder::new().mode(UNLOCKED).create(&at)?;
                self.watcher.add(&at, Target::Dir(Arc::clone(&path)))?;
                self.dirs.insert(Arc::clone(&path), None);
            }
            Entry::Link(target) => {
                let link = Link { path: names::name(&path).into(), target: names::name(target).into() };
                symlink(self.redirected.get(&link).unwrap_or(&link.target), &at)?;
                let Rights { uid, gid } = self.dir_attributes(parent(&path), cut).owner;
                if_possible(lchown(&at, Some(uid), Some(gid)))?;
                self.watcher.add(&at, Target::Link(Arc::clone(&path)))?;
            }
            Entry::File(ino) => self.create_file(&path, *ino)?,
        }
        self.touch_parent(&path);
        self.note_made(&path)?;
        self.shown.insert(path, entry);
        Ok(())
    }

    /// Adds what is now at a path to the ledger, if there is one.
    fn note_made(&mut self, path: &str) -> io::Result<()> {
        let Some(ledger) = &mut self.ledger else { return Ok(()) };
        let path = PathBuf::from(names::name(path));
        let meta = fs::symlink_metadata(self.root.join(&path))?;
        ledger.add(if meta.is_dir() { Made::Dir(path) } else { Made::version(&meta) })
    }

    fn create_file(&mut self, path: &Arc<str>, ino: Ino) -> io::Result<()> {
        let at = self.path(path);
        if let Some(other) = self.files.get(&ino).map(|held| self.path(&held.paths[0])) {
            self.files.entry(ino).and_modify(|held| held.paths.push(Arc::clone(path)));
            return fs::hard_link(other, at);
        }
        let file = File::options().write(true).create_new(true).mode(0o600).open(&at)?;
        let mut constant = self.constant.into_iter().flat_map(|constant| constant.of(ino));
        constant.try_for_each(|(offset, bytes)| file.write_all_at(bytes, offset))?;
        let watch = self.watcher.add(&at, Target::File(ino))?;
        let contents = Some(Contents::default());
        self.files
            .insert(ino, TrackedFile { paths: vec![Arc::clone(path)], contents, attributes: None, watch });
        self.stale.insert(ino);
        Ok(())
    }

    /// Gives a file its contents and metadata, if it is part of the state.
    fn update_file(&mut self, ino: Ino, state: &State<'_>) -> io::Result<()> {
        let Some(held) = self.files.get_mut(&ino) else { return Ok(()) };
        let (empty, path) = (Body::default(), || self.root.join(names::name(&held.paths[0])));
        let body = state.body(ino).unwrap_or(&empty);
        let wanted = self.policy.of(Node::File(ino), state.cut);
        let has_contents = held.contents.as_ref().is_some_and(|contents| contents.is(body));
        if has_contents && held.attributes == Some(wanted) {
            return Ok(());
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.keep_edit(&self.root, names::name(&held.paths[0]).as_ref())?;
        }
        if !has_contents {
            let open = || File::options().read(true).write(true).open(path());
            let file = open().or_else(|_| unlock(&path()).and_then(|()| open()))?;
            let constant = self.constant.into_iter().flat_map(|constant| constant.of(ino));
            held.contents = Some(Contents::write(&file, held.contents.take(), body, constant)?);
        }
        held.attributes = Some(wanted);
        wanted.apply(&path())?;
        let path = Arc::clone(&held.paths[0]);
        self.note_made(&path)
    }

    fn dir_attributes(&self, path: &str, cut: usize) -> Attributes<'r> {
        let dir = if let Some(Entry::Dir(dir)) = self.shown.get(path) { *dir } else { Dir::ROOT };
        self.policy.of(Node::Dir(dir.0), cut)
    }

    /// Gives the directories their metadata, children first.
    fn update_dirs(&mut self, cut: usize) -> io::Result<()> {
        let mut dirs = std::mem::take(&mut self.dirs);
        let updated = dirs.iter_mut().rev().try_for_each(|(path, known)| {
            let wanted = self.dir_attributes(path, cut);
            if known.replace(wanted) == Some(wanted) { Ok(()) } else { wanted.apply(&self.path(path)) }
        });
        self.dirs = dirs;
        updated
    }
}

/// Two lists without the entries that they have in common at their beginning and at their end.
fn differing<'l>(one: &'l [Listed], other: &'l [Listed]) -> (&'l [Listed], &'l [Listed]) {
    if std::ptr::eq(one, other) {
        return (&[], &[]);
    }
    let is_same = |(one, other): &(&Listed, &Listed)| one.path == other.path && one.entry == other.entry;
    let head = one.iter().zip(other).take_while(is_same).count();
    let (one, other) = (&one[head..], &other[head..]);
    let tail = one.iter().rev().zip(other.iter().rev()).take_while(is_same).count();
    (&one[..one.len() - tail], &other[..other.len() - tail])
}

/// Empties a directory, whatever its modes are.
pub(super) fn remove_entries(dir: &Path) -> io::Result<()> {
    unlock(dir)?;
    fs::read_dir(dir)?.try_for_each(|entry| remove(&entry?.path()))
}

/// Removes a file or a whole directory, whatever its modes are. It need not exist.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(meta) if meta.is_dir() => match fs::remove_dir_all(path) {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                remove_entries(path)?;
                fs::remove_dir(path)
            }
            removed => removed,
        },
        _ => fs::remove_file(path),
    }
}

#[cfg(test)]
mod tests;
