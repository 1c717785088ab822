//! Steps that corrupt an open store, and the repair from peers that follows.
//!
//! Each injects one fault that the fault model promises to repair. [`crate::sweeps::media`] covers corruption that loses data.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall::vfs::mem::{Call, Fault, Image, MemVfs};
use seawall::vfs::{Access, File, Vfs, read_exact_at, write_all_at};
use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Index, Lost, SnapshotOwner, Vote};
use seawall_format::layout::Field as _;
use seawall_format::segment::TrailerBytes;
use seawall_testkit::faults::Inject;

use super::App;
use super::compression::stored_form;
use super::faults::{EIO, FULL_DISK_RESTARTS};
use crate::audit::Kept;
use crate::frames::duplicated_frame;
use crate::images::flip;
use crate::inject::FaultyVfs;
use crate::observe::observe;
use crate::options::{CHUNK, open};
use crate::oracle::{Event, State};
use crate::step::{GROUPS, Kind, Step};

/// Salts from this value up corrupt the store itself rather than a copy.
pub(crate) const IN_PLACE: u8 = 128;

/// A kind of corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// Flips a bit in the byte at this offset. A negative offset counts from the end of the file.
    Flips(i64),
    /// A byte of the newest vote.
    Vote,
    /// A byte of an entry.
    Entry,
    /// A byte of each of the last two entries.
    Entries,
    /// Truncates the file to this length.
    Cut(u64),
    /// Removes the file.
    Gone,
}

/// Selects the first or last file, in name order, whose name has this suffix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionTarget {
    /// The first such file.
    First(&'static str),
    /// The last such file.
    Last(&'static str),
}

use Corruption::{Cut, Flips, Gone};
use CorruptionTarget::{First, Last};

/// The single faults that a step can inject.
pub const CORRUPTIONS: &[(CorruptionTarget, Corruption)] = &[
    (First("IDENTITY"), Flips(40)),
    (First("IDENTITY"), Flips(4096 + 40)),
    (First("IDENTITY"), Cut(4096)),
    (First("HIGHWATER"), Gone),
    (First("HIGHWATER"), Cut(0)),
    (First("EVIDENCE"), Gone),
    (First("EVIDENCE"), Cut(4096)),
    (First("EVIDENCE"), Flips(40)),
    (First(".seg"), Flips(40)),
    (Last(".seg"), Flips(40)),
    (First(".seg"), Flips(-20)),
    (First(".seg"), Flips(-200)),
    (Last(".seg"), Corruption::Vote),
    (First(".seg"), Corruption::Entry),
    (Last(".seg"), Corruption::Entry),
    (First(".chunk"), Flips(-1)),
    (First(".chunk"), Gone),
    (First("spare-0000000000000001"), Cut(4096)),
    (Last(".seg"), Corruption::Entries),
];

/// Returns one salt for each kind of in-place corruption.
pub fn damages() -> impl Iterator<Item = u8> {
    (IN_PLACE..).take(CORRUPTIONS.len())
}

impl CorruptionTarget {
    /// Returns the name of the selected file, if it exists.
    fn of(self, image: &Image) -> Option<&String> {
        let mut names = image.files.keys();
        match self {
            First(end) => names.find(|name| name.ends_with(end)),
            Last(end) => names.rfind(|name| name.ends_with(end)),
        }
    }
}

/// Injected corruption that may outlast a recovery. Recovery does not rewrite the bad copy of a duplicated frame in a
/// closed segment, and does not read the state or entry table of an old footer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastingCorruption {
    /// The segment file.
    pub file: String,
    /// The flipped byte. In a duplicated frame the range begins with the frame, because the whole copy is invalid.
    pub bytes: Range<u64>,
}

impl Corruption {
    /// Describes the flip of byte `at`, unless recovery or a peer must repair it.
    fn lasting(self, image: &Image, file: &str, at: u64) -> Option<LastingCorruption> {
        let is_in_footer = matches!(self, Flips(from_end) if from_end < 0 && from_end.unsigned_abs() > TrailerBytes::LEN as u64);
        let start = duplicated_frame(image, file, at).or(is_in_footer.then_some(at))?;
        Some(LastingCorruption { file: file.to_owned(), bytes: start..at + 1 })
    }

    /// Corrupts a file, and returns whether the target existed.
    fn strike(
        self,
        mem: &MemVfs,
        name: &str,
        state: &State,
        lasting: &mut Vec<LastingCorruption>,
    ) -> io::Result<bool> {
        let file = mem.open(name, Access::ReadWrite)?;
        let len = file.len()?;
        let group = &state.groups[&GROUPS[1]];
        let place = |payload: &[u8]| {
            let bytes = mem.image().files[name].to_bytes();
            let payload = stored_form(&mem.image(), &bytes, payload);
            bytes.windows(payload.len()).position(|part| part == payload).map(|at| at as u64)
        };
        let mut places: Vec<u64> = match self {
            Gone => return mem.remove(name).map(|()| true),
            Cut(to) => return file.set_len(to).map(|()| to < len),
            Flips(at) => u64::try_from(at).ok().or_else(|| len.checked_add_signed(at)).into_iter().collect(),
            Corruption::Vote => group.vote.iter().filter_map(|vote| place(&vote.data)).collect(),
            Corruption::Entry => {
                group.entries.values().take(1).filter_map(|entry| place(&entry.data)).collect()
            }
            Corruption::Entries => {
                group.entries.values().rev().take(2).filter_map(|entry| place(&entry.data)).collect()
            }
        };
        places.retain(|at| *at < len);
        for at in &places {
            lasting.extend(self.lasting(&mem.image(), name, *at));
            let mut byte = [0];
            read_exact_at(&file, &mut byte, *at)?;
            write_all_at::<MemVfs>(&file, &[byte[0] ^ 1], *at)?;
        }
        Ok(!places.is_empty())
    }
}

/// Returns the entries of the target group that a segment holds exactly this many times.
fn with_copies(image: &Image, segment: CorruptionTarget, state: &State, copies: usize) -> Vec<Entry> {
    let bytes = image.files[segment.of(image).expect("a store has a segment")].to_bytes();
    let has_copies = |entry: &&Entry| {
        let stored = stored_form(image, &bytes, &entry.data);
        bytes.windows(stored.len()).filter(|part| *part == stored).count() == copies
    };
    state.groups[&GROUPS[1]].entries.values().filter(has_copies).cloned().collect()
}

/// Repairs an engine's lost entries and chunks from peers that hold these states.
///
/// # Errors
/// If a repair fails, or something is still lost afterwards.
pub fn heal<V: Vfs>(engine: &Engine<V>, peers: &[Arc<State>]) -> Result<(), Error> {
    for group in engine.groups() {
        let status = engine.group(group)?;
        let theirs = || peers.iter().filter_map(|peer| peer.groups.get(&group));
        for index in (status.first.0..=status.last.index.0).map(Index) {
            let name = engine.entry_id(group, index)?;
            let is_it = |entry: &&Entry| (entry.id, entry.leader) == name;
            if let Some(entry) = theirs().filter_map(|group| group.entries.get(&index)).find(is_it) {
                engine.repair(group, entry)?;
            }
        }
        let owned = status.snapshot.filter(|pointer| pointer.owner == SnapshotOwner::Owned);
        let snapshots = theirs().filter_map(|group| group.snapshot.as_ref());
        let same = snapshots.filter(|snapshot| owned.is_some_and(|own| Some(own.digest) == snapshot.digest));
        for chunk in same.take(1).flat_map(|snapshot| snapshot.content.chunks(CHUNK)) {
            engine.repair_chunk(group, chunk)?;
        }
    }
    match engine.lost().into_iter().next() {
        Some(lost) => Err(Error::Blocked { group: lost.group().unwrap_or_default(), lost }),
        None => Ok(()),
    }
}

/// Returns the entries that the engine reports as lost.
fn lacking<V: Vfs>(engine: &Engine<V>) -> BTreeSet<(GroupId, Index)> {
    let of = |lost: Lost| match lost {
        Lost::Entries { group, from, to, .. } => (from.0..=to.0).map(|index| (group, Index(index))).collect(),
        _ => Vec::new(),
    };
    engine.lost().into_iter().flat_map(of).collect()
}

impl App {
    /// Returns whether there is corruption that has not been repaired yet.
    pub(crate) fn is_damaged(&self) -> bool {
        self.history.now().damaged
    }

    /// Corrupts this store or, for salts below [`IN_PLACE`], a copy of it on a full disk.
    pub(super) fn corrupt(&mut self, salt: u8) {
        match salt.checked_sub(IN_PLACE) {
            None => self.corrupt_on_full_disk(salt),
            Some(which) => self.damage(CORRUPTIONS[usize::from(which) % CORRUPTIONS.len()]),
        }
    }

    /// Corrupts the open store, and restarts the recording so that no crash state undoes the corruption.
    fn damage(&mut self, (place, harm): (CorruptionTarget, Corruption)) {
        let mem = self.disk.0.clone();
        if matches!(place, First(".chunk")) && place.of(&mem.image()).is_none() {
            self.planned(Step::new(Kind::Publish, 7));
        }
        let state = self.history.now().live().clone();
        // Advance the durable watermark first. Above it, a corrupt frame with no duplicate looks like a torn tail.
        let is_of_entries = matches!(harm, Corruption::Entry | Corruption::Entries);
        if is_of_entries
            && !with_copies(&mem.image(), Last(".seg"), &state, 1).is_empty()
            && let Err(e) = self.engine().maintain()
        {
            return self.surprise("maintain", &e);
        }
        let duplicated = if is_of_entries { with_copies(&mem.image(), place, &state, 2) } else { Vec::new() };
        let struck = place.of(&mem.image()).map(|name| harm.strike(&mem, name, &state, &mut self.lasting));
        if self.poisoned || !struck.is_some_and(|struck| struck.expect("no fault is armed")) {
            return;
        }
        if is_of_entries {
            let intact = with_copies(&mem.image(), place, &state, 2);
            self.duplicated.extend(duplicated.into_iter().filter(|entry| !intact.contains(entry)));
        }
        let is_with_peers = is_of_entries || matches!(place, First(".chunk"));
        self.is_with_peers = is_with_peers && (self.is_with_peers || !self.is_damaged());
        self.hear();
        self.history.add(Event::Damaged);
        self.record();
        self.kept.push((self.before, Arc::default()));
        // A handle stops once it has lost this name, so only the next open can repair the file.
        if (place, harm) == (First("HIGHWATER"), Gone) {
            self.reopen(false);
        }
    }

    /// Scrubs a corrupt store and returns the entries that are then known to be lost.
    pub(super) fn scrub(&mut self) -> BTreeSet<(GroupId, Index)> {
        if !self.is_damaged() || self.poisoned {
            return BTreeSet::new();
        }
        if let Err(e) = self.engine().scrub(u64::MAX) {
            self.surprise("scrub", &e);
        }
        lacking(self.engine())
    }

    /// Checks that the open after a clean close reports everything that the scrub found, unless it repairs it.
    pub(super) fn must_name(&mut self, found: &BTreeSet<(GroupId, Index)>) {
        let copy = MemVfs::from_image(self.disk.0.image());
        let named = open(&copy).map(|(engine, _)| {
            let mut named = lacking(&engine);
            named.extend(found.iter().filter(|(group, at)| engine.read(*group, *at..at.next(), 0).is_ok()));
            named
        });
        if !matches!(&named, Ok(named) if named.is_superset(found)) {
            self.fault("P13", format!("a scrub found {found:?}, and the next open names {named:?}"));
        }
    }

    /// Repairs the running engine from peers, and returns whether that succeeded.
    pub(super) fn heal(&mut self) -> bool {
        if let Err(e) = heal(self.engine(), &self.history.now().allowed) {
            self.surprise("repair", &e);
            return false;
        }
        self.disarmed(Self::compare);
        let live = self.history.now().live().groups.get(&GROUPS[1]);
        let is_live =
            |entry: &Entry| live.and_then(|group| group.entries.get(&entry.id.index)) == Some(entry);
        if self.is_with_peers && self.duplicated.iter().all(is_live) {
            self.duplicated.clear();
            self.event(Event::Healed);
            self.note_kept();
        }
        true
    }

    /// Creates stores with each call failing in turn. If creation reports success, the store must survive a crash.
    pub(super) fn create_with_failures(&mut self, options: &CreateOptions) {
        for call in 0.. {
            let mem = MemVfs::new();
            mem.track();
            let calls = Arc::new(AtomicU64::new(0));
            let seen = calls.clone();
            let fails =
                move |_: &Call| (seen.fetch_add(1, Ordering::Relaxed) == call).then_some(Fault::Errno(EIO));
            mem.set_faults(Some(Arc::new(fails)));
            let created = Engine::create_in(&FaultyVfs(mem.clone()), options);
            mem.set_faults(None);
            let left = MemVfs::from_image(mem.durable_image());
            if let (Ok(_), Err(e)) = (created, open(&left)) {
                self.fault(
                    "P1",
                    format!("create called a store made though call {call} failed; after a crash {e}"),
                );
            }
            if calls.load(Ordering::Relaxed) <= call {
                return;
            }
        }
    }

    /// Records the quarantined data and audit events that must survive, just after an open or a repair.
    pub(super) fn note_kept(&mut self) {
        if !self.kept.is_empty() {
            let mut kept = Kept::of(&self.disk.0);
            kept.copies.retain(|name, _| !self.unfinished.contains(name));
            self.kept.push((self.history.events.len(), kept.into()));
        }
    }

    /// Corrupts a segment header in a copy of the store on a full disk. Every open must succeed and take a vote.
    fn corrupt_on_full_disk(&mut self, salt: u8) {
        self.maintain(0);
        // Other damage may need a peer's repair, which needs space.
        if self.is_damaged() {
            return;
        }
        let image = self.disk.0.image();
        let segments: Vec<&String> = image.files.keys().filter(|name| name.ends_with(".seg")).collect();
        let name = segments[usize::from(salt >> 2) % segments.len()];
        let disk = MemVfs::from_image(flip(&image, name, 8 * 40));
        disk.leave_free(u64::from(salt & 3));
        for life in 0..u64::from(FULL_DISK_RESTARTS) {
            let voted = open(&disk).and_then(|(engine, _)| {
                let is_whole = life > 0 || observe(&engine).is_ok_and(|seen| self.allows(&seen));
                engine.save_vote(GROUPS[1], Vote::new(1 + life + self.live_term(), 0, *b"still"))?;
                Ok(is_whole)
            });
            if !matches!(voted, Ok(true)) {
                return self
                    .fault("P17", format!("{name} is corrupt on a full disk; open {life}: {voted:?}"));
            }
        }
    }
}
