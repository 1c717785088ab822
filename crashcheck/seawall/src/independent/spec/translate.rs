//! Translates a recording of the simulated disk into the events of the specification.
//!
//! Writes are decoded with the engine's format code. Log positions become frame counts, and one that is not at a frame
//! boundary is an error. What the specification does not model (lengths, duplicate frames, snapshots and other files)
//! produces no event.

use std::collections::{BTreeMap, BTreeSet};

use seawall::{GroupId, Identity, Position, SegmentId};
use seawall_format::frame::{self, FrameKind, Probe};
use seawall_format::highwater::{self, HighWater};
use seawall_format::layout::Field;
use seawall_format::record::{Item, Kind};
use seawall_format::segment::{Header, HeaderFact, Seal, Trailer, TrailerBytes, is_spare, parse_name};

use super::event::Event;
use crate::execute::Run;
use crate::oracle::Event as Told;
use crashcheck_core::trace::{Ino, Op};

/// A trace for the specification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SpecTrace {
    pub(super) events: Vec<Event>,
    /// For each frame, the frames that make all of its entries obsolete.
    pub(super) kills: Vec<BTreeSet<usize>>,
    /// The number of files.
    pub(super) files: usize,
}

/// A frame of the stream.
struct LoggedFrame {
    first: Position,
    last: Position,
    changes: Vec<LogChange>,
}

#[derive(Clone, Copy)]
enum LogChange {
    Put(GroupId, u64),
    /// Removes the entries of a group within these indexes.
    Drop(GroupId, u64, u64),
}

/// Translates a run that was recorded from the store's creation.
///
/// # Errors
/// If an operation failed, or a recorded position lies inside a frame.
pub(super) fn translate(run: &Run) -> Result<SpecTrace, String> {
    let mut translator = Translator { epoch: 1, ..Translator::default() };
    let mut told = run.history.events.iter();
    for (at, step) in run.trace.steps.iter().enumerate() {
        if step.failed {
            return Err(format!("operation {at} failed: {:?}", step.op));
        }
        match step.op {
            Op::Mark(_) => translator.tell(told.next().ok_or("a mark without an event")?, run),
            _ => translator.done(&step.op)?,
        }
    }
    // No engine was running before the first open.
    if translator.events.first() == Some(&Event::Die) {
        translator.events.remove(0);
    }
    Ok(SpecTrace { events: translator.events, kills: translator.kills, files: translator.files.len() })
}

/// Decodes a segment header without checking which store it belongs to.
fn decode(data: &[u8], id: SegmentId) -> Option<Header> {
    let nobody = Identity { cluster: 0, node: 0, store: [0; 16] };
    let identity = match Header::decode(data, id, &nobody) {
        HeaderFact::Foreign(identity) => identity,
        _ => nobody,
    };
    match Header::decode(data, id, &identity) {
        HeaderFact::Ours(header) => Some(header),
        _ => None,
    }
}

#[derive(Default)]
struct Translator {
    events: Vec<Event>,
    kills: Vec<BTreeSet<usize>>,
    paths: BTreeMap<Ino, String>,
    files: BTreeMap<Ino, usize>,
    headers: BTreeMap<Ino, Header>,
    stream: Vec<LoggedFrame>,
    /// The offset and bytes so far of each frame that spans several writes.
    unfinished: BTreeMap<Ino, (u64, Vec<u8>)>,
    /// The highest epoch in any segment header.
    epoch: u64,
    /// Whether the store's creation is durable.
    begun: bool,
    identified: bool,
}

impl Translator {
    fn done(&mut self, op: &Op) -> Result<(), String> {
        match op {
            Op::Create { path, ino } => {
                self.paths.insert(*ino, path.clone());
                if is_spare(path) {
                    self.about(*ino, Event::Made);
                }
            }
            Op::Write { ino, offset, data } => self.wrote(*ino, *offset, data)?,
            Op::Rename { from, to } => {
                let ino = self.named(from)?;
                self.paths.insert(ino, to.clone());
                self.identified |= to == seawall_format::identity::NAME;
                match parse_name(to) {
                    _ if !is_of_log(from) => {}
                    Some(id) => {
                        let file = self.file(ino);
                        self.push(Event::Name { file, segment: id.0 });
                    }
                    None if is_spare(to) => self.about(ino, Event::Spare),
                    None => {}
                }
            }
            Op::Remove { path } => {
                let ino = self.named(path)?;
                self.paths.remove(&ino);
                if is_of_log(path) {
                    self.about(ino, Event::Gone);
                }
            }
            Op::SyncData { ino } | Op::SyncAll { ino } => match self.paths.get(ino) {
                Some(path) if path == highwater::NAME => self.push(Event::HighSync),
                Some(path) if parse_name(path).is_some() => self.about(*ino, Event::Sync),
                _ => {}
            },
            Op::SyncDir { path } if path.is_empty() => {
                if self.begun {
                    self.push(Event::Dir);
                } else if self.identified {
                    self.begin();
                }
            }
            Op::CreateDir { .. } | Op::SetLen { .. } | Op::SyncDir { .. } | Op::Mark(_) => {}
            other => return Err(format!("the engine does no {other:?}")),
        }
        Ok(())
    }

    /// Starts the trace once the store exists. Its first segment is file 1, and the preallocated ones follow.
    fn begin(&mut self) {
        self.begun = true;
        self.files.clear();
        self.events.clear();
        let mut inos: Vec<(bool, String, Ino)> =
            self.paths.iter().map(|(ino, path)| (is_spare(path), path.clone(), *ino)).collect();
        inos.retain(|(_, path, _)| is_of_log(path));
        inos.sort();
        for (.., ino) in inos {
            self.file(ino);
        }
    }

    /// Returns the inode at a path.
    fn named(&self, path: &str) -> Result<Ino, String> {
        let found = self.paths.iter().find(|(_, own)| *own == path);
        found.map(|(ino, _)| *ino).ok_or_else(|| format!("{path} was never made"))
    }

    fn push(&mut self, event: Event) {
        if self.begun {
            self.events.push(event);
        }
    }

    fn file(&mut self, ino: Ino) -> usize {
        let next = self.files.len() + 1;
        *self.files.entry(ino).or_insert(next)
    }

    fn about(&mut self, ino: Ino, event: fn(usize) -> Event) {
        let file = self.file(ino);
        self.push(event(file));
    }

    fn wrote(&mut self, ino: Ino, offset: u64, data: &[u8]) -> Result<(), String> {
        let path = self.paths.get(&ino).cloned().unwrap_or_default();
        if path == highwater::NAME {
            return self.wrote_high(data);
        }
        let Some(id) = parse_name(&path) else { return Ok(()) };
        if let Some((start, mut bytes)) = self.unfinished.remove(&ino) {
            if start + bytes.len() as u64 != offset {
                return Err("a frame's pieces do not follow one another".to_owned());
            }
            bytes.extend_from_slice(data);
            return self.wrote(ino, start, &bytes);
        }
        if data.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        let file = self.file(ino);
        if offset == 0 {
            let header = decode(data, id).ok_or("a segment begins without a header")?;
            if header.epoch.0 > self.epoch {
                self.epoch = header.epoch.0;
                // The open began when it renamed this segment.
                let named = |event: &Event| *event == Event::Name { file, segment: id.0 };
                if let Some(at) = self.events.iter().rposition(named) {
                    self.events.insert(at, Event::Die);
                }
            }
            self.headers.insert(ino, header);
            let cut = self.frames(header.cut)?;
            let recovered_to = self.frames(header.recovered_to)?;
            self.push(Event::Head { file, segment: id.0, cut, recovered_to });
            return Ok(());
        }
        let place = self.headers.get(&ino).ok_or("a segment is written before its header")?.place();
        let at = u32::try_from(offset).map_err(|e| e.to_string())?;
        if let Probe::Frame(header) = frame::probe(data, &place, at) {
            if data.len() < header.frame_len as usize {
                self.unfinished.insert(ino, (offset, data.to_vec()));
                return Ok(());
            }
            return if header.is_twin { Ok(()) } else { self.wrote_frame(file, &header, data, &place) };
        }
        let raw = data.last_chunk::<{ TrailerBytes::LEN }>();
        let end = offset + data.len() as u64;
        match raw.and_then(|raw| Trailer::decode(raw, &place, end)) {
            Some(trailer) => {
                let by = match trailer.seal {
                    Seal::Rotated => "rot",
                    Seal::Closed => "close",
                    Seal::Recovered => "rec",
                };
                let position = self.frames(trailer.position)?;
                self.push(Event::Foot { file, segment: id.0, position, by, next: trailer.next.0 });
            }
            None => self.push(Event::Tables(file)),
        }
        Ok(())
    }

    fn wrote_high(&mut self, data: &[u8]) -> Result<(), String> {
        let Some(raw) = data.first_chunk::<{ highwater::SlotBytes::LEN }>() else { return Ok(()) };
        let store = raw[highwater::SlotBytes::at("store")].try_into().expect("sixteen bytes");
        let high = HighWater::decode(raw, &store).ok_or("a slot that does not hold was written")?;
        let position = self.frames(high.position)?;
        self.push(Event::High { segment: high.segment.0, position });
        Ok(())
    }

    fn wrote_frame(
        &mut self,
        file: usize,
        header: &frame::Header,
        data: &[u8],
        place: &frame::Place,
    ) -> Result<(), String> {
        let again = match header.kind {
            FrameKind::Checkpoint => return Ok(()),
            FrameKind::Batch => false,
            FrameKind::Rewritten => true,
        };
        let mark = self.frames(header.mark)?;
        let frame = if again {
            let same = self.stream.iter().position(|f| (f.first, f.last) == (header.first, header.last()));
            same.ok_or("a frame is written again that was never written")?
        } else {
            let opened = frame::open(data, header, place.salt());
            let opened = opened.map_err(|bad| format!("a bad frame was written: {}", bad.what))?;
            let payload = (opened.payload_offset - header.offset) as usize;
            let changes = changes(&opened.items, &data[payload..]);
            self.stream.push(LoggedFrame { first: header.first, last: header.last(), changes });
            self.kills.push(BTreeSet::new());
            self.mark_obsolete();
            self.stream.len() - 1
        };
        let segment = header.segment.0;
        let position = frame + 1;
        self.push(Event::Frame { file, segment, position, mark, frame, again });
        Ok(())
    }

    /// Returns the number of frames up to a position.
    fn frames(&self, position: Position) -> Result<usize, String> {
        let frames = self.stream.iter().filter(|f| f.last <= position).count();
        let end = frames.checked_sub(1).map_or(Position(0), |n| self.stream[n].last);
        if end == position { Ok(frames) } else { Err(format!("position {} is within a frame", position.0)) }
    }

    /// Records which frames the newest one has left without live entries.
    fn mark_obsolete(&mut self) {
        let newest = self.stream.len() - 1;
        let mut entries: BTreeMap<(GroupId, u64), usize> = BTreeMap::new();
        for (n, frame) in self.stream.iter().enumerate() {
            for change in &frame.changes {
                match *change {
                    LogChange::Put(group, index) => drop(entries.insert((group, index), n)),
                    LogChange::Drop(group, from, to) => {
                        entries.retain(|(g, i), _| *g != group || *i < from || *i > to);
                    }
                }
            }
        }
        let live: BTreeSet<usize> = entries.into_values().collect();
        for n in (0..=newest).filter(|n| !live.contains(n)) {
            if self.kills[n].is_empty() {
                self.kills[n].insert(newest);
            }
        }
    }

    fn tell(&mut self, event: &Told, run: &Run) {
        match event {
            Told::Ack(batch) => {
                if let Some(Some(position)) = run.positions.get(*batch) {
                    self.push(Event::Ack(self.stream.iter().filter(|f| f.first <= *position).count()));
                }
            }
            Told::Opened { .. } => self.push(Event::Opened(self.stream.len())),
            _ => {}
        }
    }
}

/// Returns whether a file is a segment, in use or preallocated.
fn is_of_log(path: &str) -> bool {
    is_spare(path) || parse_name(path).is_some()
}

fn changes(items: &[Item], mut payload: &[u8]) -> Vec<LogChange> {
    let mut changes = Vec::new();
    for item in items {
        let name = &item.name;
        let index = item.name.id.index.0;
        for (n, (len, _)) in (0..).zip(&item.sizes) {
            let (data, rest) = payload.split_at(*len as usize);
            payload = rest;
            match name.kind {
                Kind::Command | Kind::Membership => {
                    changes.push(LogChange::Put(name.group, index + n));
                }
                Kind::Truncate => changes.push(LogChange::Drop(name.group, index, u64::MAX)),
                Kind::Compact => changes.push(LogChange::Drop(name.group, 0, index)),
                // The second byte says whether the entries after the index are kept.
                Kind::Install if data[1] == 1 => changes.push(LogChange::Drop(name.group, 0, index)),
                Kind::Install | Kind::RemoveGroup => changes.push(LogChange::Drop(name.group, 0, u64::MAX)),
                Kind::Vote | Kind::Commit | Kind::CreateGroup | Kind::Snapshot => {}
            }
        }
    }
    changes
}
