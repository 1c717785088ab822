//! Finds out through inotify what a checker may have changed in a state.
//!
//! Every inode has its own watch, so a change is seen under whichever name it was made, even through a hard link that
//! is gone again. A store into a mapping causes no event, but the mapping needs a file that was opened for writing, and
//! the end of the mapping closes that.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};

use crate::trace::recording::parent;
use crashcheck_console::names;
use crashcheck_core::trace::Ino;

/// The events for a change to an inode's own contents or metadata.
const ALTERED: AddWatchFlags = AddWatchFlags::IN_MODIFY.union(AddWatchFlags::IN_ATTRIB);
/// The events for a change to a directory's entries.
const RENAMED: AddWatchFlags =
    AddWatchFlags::IN_CREATE.union(AddWatchFlags::IN_DELETE).union(AddWatchFlags::IN_MOVE);

/// What a watch is on.
#[derive(Debug)]
pub(super) enum Target {
    Dir(Arc<str>),
    File(Ino),
    Link(Arc<str>),
}

/// What may have changed.
#[derive(Debug, Default)]
pub(super) struct Touched {
    /// Whether events are missing, so that anything may have changed.
    pub(super) everything: bool,
    /// The changed directories, each with the paths of its entries that were created, removed or replaced.
    pub(super) dirs: HashMap<Arc<str>, BTreeSet<String>>,
    /// The files whose contents or metadata may have changed.
    pub(super) files: BTreeSet<Ino>,
    /// How many more times each file was opened than closed.
    pub(super) open: BTreeMap<Ino, i64>,
}

#[derive(Debug)]
pub(super) struct Watcher {
    inotify: Inotify,
    targets: HashMap<WatchDescriptor, Target>,
    /// Whether to count how often files are opened and closed.
    pub(super) counts_opens: bool,
    /// Whether a watch is missing, because this user has reached `fs.inotify.max_user_watches`.
    pub(super) is_incomplete: bool,
}

impl Watcher {
    pub(super) fn new(counts_opens: bool) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        Ok(Self { inotify, targets: HashMap::new(), counts_opens, is_incomplete: false })
    }

    /// Watches an inode until it is deleted. Returns `None` if no more watches are allowed.
    pub(super) fn add(&mut self, path: &Path, target: Target) -> io::Result<Option<WatchDescriptor>> {
        // inotify merges equal events that are adjacent. A directory's copy of each event keeps them apart.
        let mut opens = AddWatchFlags::IN_OPEN | AddWatchFlags::IN_CLOSE;
        opens.set(opens, self.counts_opens);
        let events = match target {
            Target::Dir(_) => ALTERED | RENAMED | opens,
            Target::File(_) => ALTERED | AddWatchFlags::IN_CLOSE_WRITE | opens,
            Target::Link(_) => ALTERED | AddWatchFlags::IN_DONT_FOLLOW,
        };
        match self.inotify.add_watch(path, events) {
            Ok(watch) => {
                self.targets.insert(watch, target);
                Ok(Some(watch))
            }
            Err(Errno::ENOSPC) => {
                self.is_incomplete = true;
                Ok(None)
            }
            Err(e) => Err(e.into()),
        }
    }

    /// Ignores an inode that is no longer part of the state, but that the checker may still have open.
    pub(super) fn forget(&mut self, watch: WatchDescriptor) {
        self.targets.remove(&watch);
    }

    /// Takes all pending events.
    pub(super) fn take(&mut self) -> io::Result<Touched> {
        let mut touched = Touched { everything: self.is_incomplete, ..Touched::default() };
        loop {
            match self.inotify.read_events() {
                Ok(events) => events.iter().for_each(|event| self.note(event, &mut touched)),
                Err(Errno::EAGAIN) => return Ok(touched),
                Err(Errno::EINTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
    }

    fn note(&mut self, event: &InotifyEvent, touched: &mut Touched) {
        let has = |events: AddWatchFlags| event.mask.intersects(events);
        touched.everything |= has(AddWatchFlags::IN_Q_OVERFLOW);
        if has(AddWatchFlags::IN_IGNORED) {
            return self.forget(event.wd);
        }
        match (self.targets.get(&event.wd), &event.name) {
            (Some(Target::Dir(dir)), Some(name)) if has(RENAMED) => {
                let name = names::text(name);
                let path = if dir.is_empty() { name } else { format!("{dir}/{name}") };
                touched.dirs.entry(Arc::clone(dir)).or_default().insert(path);
            }
            (Some(Target::Dir(dir)), None) if has(ALTERED) => {
                touched.dirs.entry(Arc::clone(dir)).or_default();
            }
            (Some(Target::Link(path)), _) => {
                touched.dirs.entry(parent(path).into()).or_default().insert(path.to_string());
            }
            (Some(Target::File(ino)), _) => {
                touched.files.extend(has(ALTERED | AddWatchFlags::IN_CLOSE_WRITE).then_some(*ino));
                if self.counts_opens {
                    *touched.open.entry(*ino).or_default() +=
                        i64::from(has(AddWatchFlags::IN_OPEN)) - i64::from(has(AddWatchFlags::IN_CLOSE));
                }
            }
            // Any other event on a directory's entry also reaches the entry's own watch.
            _ => {}
        }
    }
}
