//! Cases in which a scan must continue past destroyed frames, and counters that show how often it did.

use seawall::vfs::mem::Content;
use seawall_format::frame::HEADER_LEN;
use seawall_format::highwater::{self, SlotBytes};
use seawall_format::layout::Field as _;
use seawall_format::mend;
use seawall_format::segment::{TrailerBytes, parse_name};

use super::answer_of;
use super::bases::{BaseStores, FrameLocation};
use super::damage::poke;
use super::request::{DecodeRequest, ReaderCase};
use crate::images::flip_bit;
use crate::random::Random;

/// The size of a slot of the high-water file together with the headers after it.
const SLOT_SPACE: usize = 4096;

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
    let frame = *r.pick(frames);
    let bytes = content.to_bytes();
    let at = u64::from(frame.at);
    let unit = u64::from(frame.place.unit);
    let byte = *r.pick(&[0, 0, 0, 0xff]);
    let header = |frame: &FrameLocation| mend::believed(&bytes, frame.at as usize, &frame.place);
    match r.below(8) {
        0 => {
            let covered = header(frame).map_or(1, |h| u64::from(h.directory_len + h.echo_len).max(1));
            let head = HEADER_LEN as u64;
            let which = r.below(4);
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
