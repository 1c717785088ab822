//! Stores and cases in which a scan must continue past destroyed frames, and counters that show how often it did.
//!
//! The other base stores have too few frames in a segment for damage to outreach the repeated record headers.

use std::io::Write as _;

use seawall::vfs::mem::{Content, Image, MemVfs};
use seawall::{CreateOptions, Digest, Engine, Entry, GroupId, Index, LeaderTag, LogId, Vote, WriteBatch};
use seawall_format::frame::HEADER_LEN;
use seawall_format::highwater::{self, SlotBytes};
use seawall_format::layout::Field as _;
use seawall_format::mend;
use seawall_format::segment::{TrailerBytes, parse_name};

use super::answer_of;
use super::bases::{BaseStores, FrameLocation};
use super::cases::{DecodeRequest, ReaderCase};
use super::damage::poke;
use crate::images::flip_bit;
use crate::inject::{Bug, Fault, FaultyVfs, with};
use crate::options::open_options;
use crate::random::Random;

/// The number of long stores that each writer contributes.
const STORES: u64 = 8;
/// The size of a slot of the high-water file together with the headers after it.
const SLOT_SPACE: usize = 4096;

/// Returns stores with many frames in a segment. With `is_old` they repeat only as much as release ea81978 did.
pub(super) fn long_stores(r: &mut Random, is_old: bool) -> Result<Vec<Image>, String> {
    let bug = is_old.then_some(Fault::Bug(Bug::HistoryNotRepeated));
    let stores = (0..STORES).map(|number| with(bug, || long_store(r, number)));
    stores.collect::<anyhow::Result<_>>().map_err(|e| format!("writing a long store: {e}"))
}

fn long_store(r: &mut Random, number: u64) -> anyhow::Result<Image> {
    let (unit, segment_bytes, writes) = if number < 6 { (512, 128 << 10, 60) } else { (4096, 256 << 10, 30) };
    let (disk, builder) = (MemVfs::new(), Engine::builder().options(open_options()));
    let (seed, first_segment_bytes) = (Some(*b"stores with gaps"), segment_bytes);
    let options =
        CreateOptions { unit, segment_bytes, first_segment_bytes, seed, ..CreateOptions::new(5, 6) };
    builder.create_in(&disk, &options)?;
    let (engine, _) = builder.open_in(FaultyVfs(disk.clone()))?;
    for done in 0..writes {
        write(&engine, r)?;
        // In these stores most groups come from the state header.
        if number % 2 == 1 && done == writes / 4 {
            engine.seal_now()?;
        }
        // In these the high-water file is behind the log.
        if number % 3 == 1 && done == writes - 10 {
            engine.maintain()?;
        }
    }
    match number % 3 {
        // An idle store records its watermark.
        0 => engine.maintain()?,
        1 => drop(engine),
        _ if number == 2 => engine.close()?,
        _ => engine.maintain()?,
    }
    Ok(disk.image())
}

/// Makes one valid change to one of three groups.
fn write(engine: &Engine<FaultyVfs>, r: &mut Random) -> anyhow::Result<()> {
    let id = GroupId(1 + r.below(3));
    let Ok(group) = engine.group(id) else { return Ok(engine.create_group(id)?) };
    let (last, commit) = (group.last, group.commit);
    let term = group.vote.as_ref().map_or(1, |vote| vote.key.term.0).max(last.term.0);
    let vote = Vote::new(term + 1, 0, *b"node 6");
    let mut batch = WriteBatch::new();
    match r.below(32) {
        0..=2 => return Ok(engine.save_vote(id, vote)?),
        3..=7 if commit < last.index => return Ok(engine.commit(id, last.index)?),
        // As in Raft, the entries that replace truncated ones have a higher term.
        8 | 9 if commit < last.index => drop(batch.vote(id, vote).truncate_suffix(id, last.index)),
        10 | 11 if commit == last.index && group.first <= commit => {
            engine.record_external_snapshot(id, last, Digest([9; 32]))?;
            return Ok(engine.compact_prefix(id, Index(last.index.0))?);
        }
        12 => drop(batch.put_record(id, "key", r.bytes(4))),
        13 if id.0 == 3 => return Ok(engine.remove_group(id)?),
        14 => {
            let mut snapshot = engine.snapshot_writer(id, LogId::new(last.index.0 + 2, term), b"members")?;
            snapshot.write_all(&r.bytes(20))?;
            snapshot.install()?;
            return Ok(());
        }
        _ => {
            let leader = LeaderTag::new(&b"node 6"[..if id.0 == 1 { 0 } else { 6 }]).expect("short");
            for n in 1..=1 + r.below(2) {
                let len = *r.pick(&[0, 20, 20, 150, 330]);
                batch.append(id, Entry { leader, ..Entry::command(last.index.0 + n, term, r.bytes(len)) });
            }
        }
    }
    let outcome = engine.write(batch)?.wait();
    anyhow::ensure!(outcome == seawall::Outcome::Durable, "a batch ended as {outcome:?}");
    Ok(())
}

/// Destroys frames of one segment, or flips bits in their headers.
pub(super) fn case(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let base = match r.below(5) {
        0 => r.pick(&bases.frames).base,
        1 | 2 => bases.old.start + r.index(bases.old.len()),
        _ => bases.long.start + r.index(bases.long.len()),
    };
    let mut image = bases.images[base].clone();
    let mut frames: Vec<&FrameLocation> = bases.frames.iter().filter(|frame| frame.base == base).collect();
    let newest = frames.iter().map(|frame| &frame.file).max_by_key(|file| parse_name(file));
    let file = if r.below(5) == 0 { &r.pick(&frames).file } else { newest.expect("it has frames") }.clone();
    frames.retain(|frame| frame.file == file);
    let content = image.files.get_mut(&file).expect("the frame's file exists");
    let kind = damage(r, content, &frames);
    // A segment with a footer is not scanned.
    if r.below(4) > 0 {
        fill(content, content.len.saturating_sub(TrailerBytes::LEN as u64), TrailerBytes::LEN as u64, 0);
    }
    if let Some(content) = image.files.get_mut(highwater::NAME).filter(|_| r.below(6) == 0) {
        damage_headers(r, content);
    }
    let ask = if r.below(2) == 0 { DecodeRequest::Directory } else { DecodeRequest::Segment(file) };
    ReaderCase { kind, base, image, ask }
}

/// Returns the kind of the case.
fn damage(r: &mut Random, content: &mut Content, frames: &[&FrameLocation]) -> &'static str {
    let (frame, bytes) = (*r.pick(frames), content.to_bytes());
    let (at, unit) = (u64::from(frame.at), u64::from(frame.place.unit));
    let byte = *r.pick(&[0, 0, 0, 0xff]);
    let header = |frame: &FrameLocation| mend::believed(&bytes, frame.at as usize, &frame.place);
    match r.below(8) {
        0 => {
            let covered = header(frame).map_or(1, |h| u64::from(h.directory_len + h.echo_len).max(1));
            let (head, which) = (HEADER_LEN as u64, r.below(4));
            let bits = [at * 8 + r.below(head * 8), (at + head) * 8 + r.below(covered * 8)];
            let flipped =
                [&bits[..1], &bits[1..], &bits[..], &bits[..]][usize::try_from(which).expect("small")];
            flipped.iter().for_each(|bit| flip_bit(content, *bit));
            if which == 3 {
                flip_bit(content, at * 8 + r.below(unit * 8));
            }
            "frames, bits in their headers"
        }
        1 => {
            let from = u64::from(frames[frames.len() - 1 - r.index(frames.len().min(5))].at);
            fill(content, from, content.len, byte);
            "frames, the last ones destroyed"
        }
        2 => {
            let copies = frames.iter().filter_map(|frame| header(frame)).filter(|h| h.twin > 0 && !h.is_twin);
            // The first is the state header.
            let copies: Vec<_> = copies.skip(1).map(|h| (h.offset, h.twin, h.frame_len)).collect();
            if let Some((at, twin, len)) = (!copies.is_empty()).then(|| *r.pick(&copies)) {
                for copy in [at, at + twin] {
                    // A header that survives shows how far the frame extends.
                    let kept = *r.pick(&[0, 0, 0, HEADER_LEN as u64, 130]);
                    fill(content, u64::from(copy) + kept, u64::from(len) - kept, byte);
                }
            }
            "frames, both copies destroyed"
        }
        3 | 4 => {
            fill(content, at, unit * (8 + r.below(56)), byte);
            "frames, a long run destroyed"
        }
        5 => {
            for _ in 0..2 + r.below(4) {
                let from = u64::from(r.pick(frames).at) + r.pick(&[0, 0, HEADER_LEN as u64, 200]);
                fill(content, from, unit * (1 + r.below(4)), byte);
            }
            "frames, several runs destroyed"
        }
        _ => {
            fill(content, at, unit * (1 + r.below(4)), byte);
            "frames, a short run destroyed"
        }
    }
}

/// Overwrites bytes without making the file longer.
fn fill(content: &mut Content, at: u64, len: u64, byte: u8) {
    let len = usize::try_from(len.min(content.len.saturating_sub(at))).expect("a small file");
    if len > 0 {
        content.write(at, &vec![byte; len]);
    }
}

/// Corrupts one or both slots of the high-water file, or the headers after them.
pub(super) fn damage_headers(r: &mut Random, content: &mut Content) {
    let mut bytes = content.to_bytes();
    for slot in *r.pick(&[&[0][..], &[SLOT_SPACE], &[0, SLOT_SPACE]]) {
        poke(r, &mut bytes, slot + SlotBytes::LEN - 8..slot + SlotBytes::LEN + 40);
    }
    *content = Content::from_bytes(&bytes);
}

/// Returns the rules for destroyed frames that the engine applied in a case, given its answer.
///
/// Only the answer for a segment shows its gaps, and only the answer for a store depends on the high-water headers.
pub(super) fn rules_applied(bases: &BaseStores, case: &ReaderCase, answer: &str) -> Vec<&'static str> {
    let has = |list: &str| answer.split(&format!(" {list} [")).skip(1).any(|rest| !rest.starts_with(']'));
    let is_store = matches!(case.ask, DecodeRequest::Directory);
    let needs_headers = is_store && case.kind.starts_with("frames, ") && {
        let mut without = case.clone();
        if let Some(content) = without.image.files.get_mut(highwater::NAME) {
            for slot in [0, SLOT_SPACE] {
                fill(content, (slot + SlotBytes::LEN) as u64, (SLOT_SPACE - SlotBytes::LEN) as u64, 0);
            }
        }
        answer_of(bases, &without) != answer
    };
    let rules = [
        ("segment with a gap", has("gaps")),
        ("segment with a gap, written as by ea81978", has("gaps") && bases.old.contains(&case.base)),
        ("segment with unidentified records", has("unidentified")),
        ("segment with a record that lost its payload", has("unapplied")),
        ("segment with a stopped group", has("stopped")),
        ("segment with entries identified by their neighbours", has("inferred")),
        ("segment with a corrected bit", has("corrected")),
        ("store with an identified gap", is_store && answer.contains(".seg headers")),
        ("store with a corrected bit", is_store && answer.contains(".seg bit")),
        ("store with a lost vote", is_store && answer.contains("vote ")),
        ("store with unidentified records", is_store && answer.contains("unnamed ")),
        ("store whose answer depends on the high-water headers", needs_headers),
        ("high-water file with valid headers", has("headers")),
    ];
    rules.into_iter().filter(|(_, applied)| *applied).map(|(rule, _)| rule).collect()
}
