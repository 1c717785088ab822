//! Formats what the engine's decoders make of an input as one line of text. A panic is also an answer.
//!
//! The wording and order must match `crashcheck/seawall/reader/answer.py` exactly.

use std::fmt::Write as _;
use std::io::Read as _;

use seawall::internals::{
    Scan, SegmentFact, look, read_evidence, read_high_water, read_identity, verify_snapshot,
};
use seawall::vfs::{Access, Vfs};
use seawall::{
    Digest, EntryKind, Error, GroupId, GroupStatus, Index, Lost, Position, RecoveryReport, SnapshotFault,
    SnapshotOwner, SnapshotPointer, SnapshotReader, Store, Tail, Vote,
};
use seawall_format::control::{self, Groups};
use seawall_format::evidence::Act;
use seawall_format::frame::{self, Place, Probe};
use seawall_format::record::{self, Item, Name};
use seawall_format::segment::{self, HeaderFact, Trailer};
use seawall_format::types::Shape;
use seawall_format::{checksum, highwater, history, identity};

use crate::inject::FaultyVfs;
use crate::list;

/// The maximum number of entries to read from each group.
const MOST_ENTRIES: u64 = 512;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Decodes a frame's record index, or its repeated copy of earlier record headers (`is_echo`).
pub(super) fn directory(bytes: &[u8], is_echo: bool) -> String {
    record::take_items(bytes, is_echo).map_or_else(|| "none".into(), |found| items(&found))
}

fn items(all: &[Item]) -> String {
    format!("{{{}}}", list(all, " ", item))
}

fn item(item: &Item) -> String {
    let sizes = list(&item.sizes, ",", |(len, sum)| format!("{len}:{sum:x}"));
    format!("{}x{}[{sizes}]", name(&item.name), item.count)
}

fn name(n: &Name) -> String {
    let kind = n.kind as u8;
    let leader = hex(n.leader.as_bytes());
    format!("{kind}.{}.{}.{}.{}.{leader}", n.group, n.incarnation, n.id.index, n.id.term)
}

/// Decodes the serialised state of all groups.
pub(super) fn coded_state(bytes: &[u8]) -> String {
    groups(control::decode(bytes).as_ref())
}

fn groups(all: Option<&Groups>) -> String {
    let Some(all) = all else { return "none".into() };
    let one = |(id, g): (&GroupId, &control::Group)| {
        let vote = g.vote.as_ref().map(|(p, v)| format!("{p}:{}", vote_text(v)));
        let snapshot = g.snapshot.as_ref().map(|(p, s)| format!("{p}:{}", pointer_text(s)));
        let dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
        let vote = dash(vote);
        let snapshot = dash(snapshot);
        let records = list(g.records.with_prefix(b""), "", |(key, value)| record_text(key, value));
        format!("{id}={} {} {} {} {vote} {snapshot}{records}", g.incarnation, g.purged, g.last, g.commit)
    };
    format!("{{{}}}", list(all, "; ", one))
}

fn record_text(key: &[u8], value: &[u8]) -> String {
    format!(" {}={}", hex(key), hex(value))
}

fn vote_text(vote: &Vote) -> String {
    format!("{}.{}.{}", vote.key.term, vote.key.rank, hex(&vote.data))
}

fn pointer_text(pointer: &SnapshotPointer) -> String {
    let owner = if pointer.owner == SnapshotOwner::Owned { 1 } else { 2 };
    format!("{}.{}.{owner}.{}", pointer.id.index, pointer.id.term, pointer.digest)
}

/// Decodes a frame at offset `at`.
pub(super) fn frame(bytes: &[u8], place: &Place, at: u32) -> String {
    let Probe::Frame(h) = frame::probe(bytes, place, at) else { return "none".into() };
    let salt = place.salt();
    let (grade, items_, whole) = match frame::open(bytes, &h, salt) {
        Ok(frame) => ("whole", frame.items.clone(), Some(frame)),
        Err(bad) => match bad.hollow {
            Some(frame) => ("hollow", bad.items, Some(*frame)),
            None if bad.what.contains("record index") => ("nameless", bad.items, None),
            None if bad.what.contains("cut short") => ("nameless", bad.items, None),
            None => ("named", bad.items, None),
        },
    };
    let frame::Header { offset, frame_len, directory_len, echo_len, payload_len, records, twin, .. } = &*h;
    let frame::Header { content_crc, first, mark, chain, .. } = &*h;
    let kind = h.kind as u8;
    let is_twin = u8::from(h.is_twin);
    let after = h.chain_after();
    let mut text = format!(
        "{offset} {kind} {is_twin} {frame_len} {directory_len} {echo_len} {payload_len} {records} {twin} \
         {content_crc:x} {first} {mark} {chain:x} {after:x} {grade} {}",
        items(&items_)
    );
    if let Some(frame) = whole {
        let start = frame.payload_offset - h.offset;
        let payload = &bytes[start as usize..(start + h.payload_len) as usize];
        let names = frame.items.iter().flat_map(|i| (0..i.count).map(|n| i.name.at(n)));
        let bad = frame::bad_payloads(&frame.items, payload, salt);
        let bad: Vec<usize> =
            names.enumerate().filter(|(_, name)| bad.contains(name)).map(|(n, _)| n).collect();
        let _ = write!(text, " {} bad {bad:?}", items(&frame.echo));
    }
    text
}

pub(super) fn identity(vfs: &FaultyVfs) -> String {
    let file = vfs.open(identity::NAME, Access::Read).expect("the case has the file");
    match read_identity(&file) {
        Ok(found) => {
            let s = found.shape;
            let i = found.shape.identity;
            let mend = u8::from(found.mend.is_some());
            format!("{} {} {} {} {} {mend}", s.unit, s.size, i.cluster, i.node, hex(&i.store))
        }
        Err(e) => refusal(&e),
    }
}

fn refusal(error: &Error) -> String {
    let word = match error {
        Error::UnsupportedVersion { .. } => "newer",
        Error::UnsupportedFeature { .. } => "features",
        Error::NotAStore { .. } | Error::WrongIdentity { .. } => "foreign",
        Error::CreationIncomplete => "unfinished",
        Error::Damaged { .. } => "damaged",
        Error::Corrupt { .. } => "corrupt",
        Error::Io { source, .. } if source.kind() == std::io::ErrorKind::InvalidData => "unparsed",
        other => return format!("{other:?}"),
    };
    word.into()
}

pub(super) fn high_water(vfs: &FaultyVfs, store: &[u8; 16]) -> String {
    match read_high_water(vfs, store) {
        Ok(Some(high)) => {
            let headers = high_water_headers(vfs, store);
            format!("{} {} {} {}{headers}", high.epoch, high.segment, high.position, high.evidence)
        }
        Ok(None) => "none".into(),
        Err(e) => format!("{e:?}"),
    }
}

/// The record headers after each valid slot.
fn high_water_headers(vfs: &FaultyVfs, store: &[u8; 16]) -> String {
    let bytes = vfs.0.image().files[highwater::NAME].to_bytes();
    list(bytes.chunks(4096).take(2), "", |raw| {
        let slot = raw.first_chunk().and_then(|slot| highwater::HighWater::decode(slot, store));
        let found = slot.and_then(|_| history::after_slot(raw));
        format!(
            " headers [{}]",
            found.map_or_else(String::new, |(last, all)| format!("{last} {}", items(&all)))
        )
    })
}

/// The audit log.
pub(super) fn events(vfs: &FaultyVfs, store: &[u8; 16]) -> String {
    let found = match read_evidence(vfs, store) {
        Ok(found) if found.missing => return "missing".into(),
        Ok(found) => found,
        Err(e) => return format!("{e:?}"),
    };
    let noted = list(&found.events, ", ", |n| {
        let e = &n.event;
        let sum = checksum::crc(0, n.event.text.as_bytes());
        let act = Act::ALL.iter().position(|act| *act == e.act).map_or(0, |at| at + 1);
        let bytes = format!("{}..{}", e.bytes.start, e.bytes.end);
        format!("{} {} {act} {bytes} {} {} {} {sum:x}", n.sequence, n.epoch, e.group, e.index, e.position)
    });
    format!("[{noted}] gone {:?} half {:?}", found.gone, found.half)
}

pub(super) fn segment(vfs: &FaultyVfs, name: &str, shape: &Shape) -> String {
    let id = segment::parse_name(name).expect("the case names a segment");
    let file = vfs.open(name, Access::Read).expect("the case has the segment");
    let high = read_high_water(vfs, &shape.identity.store).ok().flatten();
    let durable = high.filter(|high| high.segment == id).map_or(Position(0), |high| high.position);
    let looked = look(&file, id, shape, durable, false).and_then(|mut fact| {
        let text = ends(&fact, &file)?;
        let scan = fact.scan.take().map_or_else(|| fact.walk(&file, shape), |scan| Ok(Some(scan)));
        Ok((text, scan?))
    });
    match looked {
        Ok((text, Some(scan))) => format!("{text} walk {}", walk(&scan)),
        Ok((text, None)) => format!("{text} no walk"),
        Err(e) => format!("refused {}", refusal(&e)),
    }
}

fn ends(fact: &SegmentFact, file: &<FaultyVfs as Vfs>::File) -> seawall::Result<String> {
    let mut text = match &fact.header {
        HeaderFact::Ours(h) => format!("ours {}", header(h)),
        HeaderFact::Recycled(from) => format!("recycled {from}"),
        HeaderFact::Blank => "blank".into(),
        HeaderFact::Damaged => "damaged".into(),
        HeaderFact::Foreign(_) | HeaderFact::Newer(_) => unreachable!("a read-only open rejects it"),
    };
    if let Some(footer) = &fact.footer {
        let runs = list(&footer.runs, "; ", |run| format!("{}x{}+{}", name(&run.name), run.count, run.start));
        let table = u8::from(fact.footer_fault(file)? != Some("the entry table is damaged"));
        let state = groups(fact.sealed_state(file)?.as_ref());
        let Trailer { seal, next, position, chain, cut, footer, entries, lost, .. } = footer.trailer;
        let _ = write!(
            text,
            " sealed {} {next} {position} {chain:x} {cut} {footer} {entries} {lost} table {table} runs [{runs}] \
             state {state}",
            seal as u32
        );
    } else if let Some(trailer) = &fact.bad_footer {
        let _ = write!(text, " bad footer {}", trailer.seal as u32);
    }
    Ok(text)
}

fn header(h: &segment::Header) -> String {
    format!("{} {} {} {:x} {}", h.epoch, h.previous, h.cut, h.chain, h.recovered_to)
}

fn walk(scan: &Scan) -> String {
    let checkpoint = scan.state_header.as_ref().map_or_else(
        || "-".to_owned(),
        |c| format!("{} {} {}", c.previous, c.recovered_to, groups(Some(&c.groups))),
    );
    let place = |h: &frame::Header| format!("{}:{}+{}", h.offset, h.first, h.records);
    let is_read = |f: &&frame::Frame| !scan.gaps.iter().any(|gap| gap.positions.contains(&f.header.first));
    let walked = list(scan.frames.iter().filter(is_read), ",", |f| place(&f.header));
    let later = list(&scan.later, ",", |l| {
        let names = if l.items.is_empty() { "x" } else { "n" };
        format!("{}{}", place(&l.header), if l.whole { "w" } else { names })
    });
    let broken = scan.broken.as_ref().map_or_else(|| "-".to_owned(), |b| items(&b.items));
    let hollow: Vec<_> = scan
        .corrupt_frames
        .iter()
        .map(|hollow| &scan.frames[hollow.frame])
        .filter(is_read)
        .map(|f| f.header.offset)
        .collect();
    let good = u8::from(scan.header_good);
    let header = header(&scan.header);
    let mark = scan.mark();
    let (observed, complete, live) =
        (scan.observed(), u8::from(scan.is_complete()), u8::from(scan.was_live()));
    let Scan { offset, position, chain, from_twin, .. } = scan;
    let rebuilt: Vec<_> = scan.rebuilt.iter().map(|part| part.start).collect();
    format!(
        "{good} {header} checkpoint {checkpoint} frames [{walked}] end {offset} {position} {chain:x} hollow {hollow:?} \
         twins {from_twin:?} rebuilt {rebuilt:?} later [{later}] broken {broken} mark {mark} observed {observed} \
         complete {complete} live {live} {}",
        gaps(scan)
    )
}

/// The corrected frames, the gaps with the records that stand in for the destroyed ones, and the stopped groups.
fn gaps(scan: &Scan) -> String {
    let records: Vec<(Position, Name)> = (scan.frames.iter())
        .filter(|f| scan.gaps.iter().any(|gap| gap.positions.contains(&f.header.first)))
        .flat_map(|f| {
            let names = f.items.iter().flat_map(|item| (0..item.count).map(|n| item.name.at(n)));
            (f.header.first.0..).map(Position).zip(names)
        })
        .collect();
    let record = |(position, n): &(Position, Name)| format!("{position}:{}", name(n));
    let gaps = list(&scan.gaps, "; ", |gap| {
        let own = records.iter().filter(|(position, _)| gap.positions.contains(position));
        let (inferred, identified): (Vec<_>, Vec<_>) =
            own.partition(|(position, _)| gap.unidentified.iter().any(|range| range.contains(position)));
        format!(
            "{:?} {}..{} below {} unidentified [{}] identified [{}] inferred [{}] unapplied [{}]",
            gap.bytes,
            gap.positions.start,
            gap.positions.end,
            gap.watermark,
            list(&gap.unidentified, " ", |range| format!("{}..{}", range.start, range.end)),
            list(identified, " ", record),
            list(inferred, " ", record),
            list(&gap.without_payload, " ", record),
        )
    });
    // The engine exports the stopped groups only through `Debug`: a group, an incarnation and a position for each.
    let stopped = format!("{:?}", scan.stopped);
    let stopped =
        list(stopped.split(|c: char| !c.is_ascii_digit()).filter(|n| !n.is_empty()), " ", str::to_owned);
    format!("corrected {:?} gaps [{gaps}] stopped [{stopped}]", scan.corrected)
}

/// Describes an owned snapshot's manifest and any faults in its chunks.
pub(super) fn snapshot(vfs: &FaultyVfs, shape: &Shape, digest: Digest) -> String {
    match SnapshotReader::open(vfs, &shape.identity, digest) {
        Ok(reader) => {
            let bad = list(verify_snapshot(vfs, &shape.identity, digest), ", ", |fault| {
                let name = fault.file().trim_start_matches("snapshots/");
                format!("{} {}", &name[..8], fault_text(&fault))
            });
            let group = reader.group();
            let incarnation = reader.incarnation();
            let id = reader.id();
            let len = reader.len();
            let sum = checksum::crc(0, reader.membership());
            format!("{group} {incarnation} {id} {len} {sum:x} {} bad [{bad}]", reader.chunks().len())
        }
        Err(fault) => fault_text(&fault).into(),
    }
}

fn fault_text(fault: &SnapshotFault) -> &'static str {
    match fault {
        SnapshotFault::Missing { .. } => "missing",
        SnapshotFault::NotOurs { .. } => "not ours",
        SnapshotFault::Unsupported { .. } => "newer",
        SnapshotFault::Foreign { .. } => "foreign",
        SnapshotFault::Corrupt { .. } => "corrupt",
        _ => "unreadable",
    }
}

/// Describes a whole store, opened read-only.
pub(super) fn store(vfs: FaultyVfs) -> String {
    match Store::open_read_only_in(vfs) {
        Ok((store, report)) => {
            let mut text = report_text(&report);
            for id in store.groups() {
                let status = store.group(id).expect("it is one of the groups");
                let _ = write!(text, " | {}", group(&store, id, &status));
            }
            text
        }
        Err(Error::Corrupt { report }) => format!("refused corrupt {}", losses(&report.lost)),
        Err(e) => format!("refused {} []", refusal(&e)),
    }
}

fn report_text(report: &RecoveryReport) -> String {
    let tail = match report.tail {
        // The second reader has one word for both.
        Tail::Sealed | Tail::Ended => "sealed",
        Tail::Whole => "whole",
        Tail::Torn => "torn",
    };
    let maybe = report.maybe_acked.map_or("-".into(), |m| format!("{}..{}", m.above, m.observed));
    let mut repaired: Vec<String> =
        report.repaired.iter().map(|r| format!("{} {}", r.file, made_good(r.what))).collect();
    repaired.sort();
    let clean = u8::from(report.clean);
    let lost = losses(&report.lost);
    let repaired = repaired.join(", ");
    let unknown = report.unknown.join(", ");
    format!(
        "epoch {} clean {clean} {tail} at {} maybe {maybe} lost {lost} repaired [{repaired}] unknown [{unknown}]",
        report.epoch, report.position
    )
}

fn made_good(what: &'static str) -> &'static str {
    match what {
        "the footer, from the segment's frames" => "footer",
        "the header, from the state header" => "header",
        "the header, from the footer" => "start",
        "the state header, from its duplicate" => "checkpoint",
        "a part of the state header, from parity" => "part",
        "a batch, from its duplicate" => "batch",
        "a batch's padding, which holds nothing" => "padding",
        "a flipped bit in a batch's headers, from their checksum" => "bit",
        "the record headers of destroyed batches, from their later copies" => "headers",
        "both slots, from the log" => "slots",
        "the audit log, recreated empty: its events are gone" => "empty",
        "the audit log's hash chain, restarted: events are gone" => "chain",
        "a copy of an event, from the other" => "copy",
        other => other,
    }
}

fn losses(lost: &[Lost]) -> String {
    let one = |lost: &Lost| match lost {
        Lost::Entries { group, from, to, term } => {
            format!("entries {group} {from} {to} {}", term.map_or("-".into(), |t| t.to_string()))
        }
        Lost::Vote { group } => format!("vote {group}"),
        Lost::Truncate { group, from } => format!("truncate {group} {from}"),
        Lost::Purge { group, to } => format!("purge {group} {to}"),
        Lost::Commit { group, index } => format!("commit {group} {index}"),
        Lost::SnapshotPointer { group, index } => format!("snapshot {group} {index}"),
        Lost::GroupEvent { group } => format!("event {group}"),
        Lost::Unnamed { from, to } => format!("unnamed {from} {to}"),
        Lost::Unsound { position, group } => format!("unsound {position} {group}"),
        Lost::State { segment } => format!("state {segment}"),
        Lost::File { name } => format!("file {name}"),
    };
    format!("[{}]", list(lost, ", ", one))
}

fn group(store: &Store<FaultyVfs>, id: GroupId, g: &GroupStatus) -> String {
    let vote = g.vote.as_ref().map_or("-".into(), vote_text);
    let snapshot = g.snapshot.as_ref().map_or("-".into(), pointer_text);
    let first = g.first.0;
    let read = list(first..(g.last.index.0 + 1).min(first + MOST_ENTRIES), " ", |index| {
        let read = store.read(id, Index(index)..Index(index + 1), u64::MAX);
        read.map_or("?".into(), |entries| {
            let [e] = &entries[..] else { return format!("{} entries", entries.len()) };
            let kind = if e.kind == EntryKind::Membership { "m" } else { "c" };
            let leader = hex(e.leader.as_bytes());
            let sum = checksum::crc(0, &e.data);
            format!("{}{kind}{leader}:{}:{sum:x}", e.id.term, e.data.len())
        })
    });
    let records = store.group_records(id, "").expect("it is one of the groups");
    let records = list(records, "", |(key, value)| record_text(&key, &value));
    let mut text = format!(
        "{id}={} {} {} {} {vote} {snapshot}{records} [{read}]",
        g.incarnation, g.purged, g.last, g.commit
    );
    if g.snapshot.is_some_and(|s| s.owner == SnapshotOwner::Owned) {
        let _ = write!(text, " {}", content(store, id).unwrap_or_else(|| "unread".into()));
    }
    text
}

/// The bytes of an owned snapshot: length and checksum.
fn content(store: &Store<FaultyVfs>, id: GroupId) -> Option<String> {
    let mut reader = store.snapshot_reader(id).ok()?;
    let mut raw = Vec::new();
    reader.read_to_end(&mut raw).ok()?;
    let members = checksum::crc(0, reader.membership());
    Some(format!("{} {members:x} {}:{:x}", reader.id(), raw.len(), checksum::crc(0, &raw)))
}
