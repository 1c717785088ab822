//! The scoreboard row that compares how recovery classifies a bad frame with what really happened to it.
//!
//! A frame is torn if it was being written at the power loss, and corrupt if it lies below a surviving durable
//! watermark. An acknowledged frame above every watermark is ambiguous: recovery cannot distinguish its corruption from
//! a torn write.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall::Error;
use seawall::vfs::mem::{Image, MemVfs, PAGE};

use super::{Row, Seed, Size, case};
use crate::frames::{Frame, frames};
use crate::images::{changed, flip};
use crate::observe::observe;
use crate::options::open;
use crate::oracle::State;
use crate::sweeps::media::{Known, torn_tail};
use crate::tally::Piece;

/// How recovery should classify a bad frame, given the watermarks that survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ExpectedClass {
    Torn,
    Corrupt,
    Maybe,
}

/// How recovery classifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    /// Nothing is missing: a duplicate frame was used, or only padding was hit.
    Whole,
    /// Discarded as lying above the durable watermark.
    AboveWatermark,
    /// Reported as lost.
    Lost,
    /// Missing without any report.
    Silent,
}

/// One bit in this many is flipped.
const BIT_STRIDE: usize = 11;

enum FrameDamage {
    Bit(u64),
    Sector(u64, u8),
}

struct Trial {
    what: String,
    truth: ExpectedClass,
    image: Image,
    wanted: State,
}

/// Damages every frame of the newest segment, and tears one that is being written.
pub(super) fn matrix(row: &mut Row, _: Size, piece: &Piece) {
    let known = Known::unclean();
    let called: Mutex<BTreeMap<(ExpectedClass, Verdict), u64>> = Mutex::default();
    let widest = AtomicU64::new(0);
    row.run(piece, corrupted(&known, row.seed).chain(torn(&known)), |_, trial| {
        let (verdict, width) = judge(&trial);
        let Trial { what, truth, .. } = trial;
        widest.fetch_max(width, Ordering::Relaxed);
        *called.lock().expect("no panic under the lock").entry((truth, verdict)).or_default() += 1;
        case(match (truth, verdict) {
            (_, Verdict::Silent) | (ExpectedClass::Corrupt, Verdict::AboveWatermark) => {
                Err(("silent", format!("{what}: {truth:?} but classified as {verdict:?}")))
            }
            (ExpectedClass::Torn, Verdict::Lost) => {
                Err(("false_alarms", format!("{what}: torn but reported as lost")))
            }
            _ => Ok(()),
        })
    });
    let called = called.into_inner().expect("no panic under the lock");
    let cells = called.iter().map(|((truth, verdict), n)| format!("{truth:?} as {verdict:?}: {n}"));
    let (cells, widest) = (cells.collect::<Vec<_>>().join(", "), widest.into_inner());
    row.what = format!("{cells}; maybe_acked up to {widest} positions");
}

/// Each frame of the newest segment with a bit flipped, a sector of zeros, or a sector of ones.
fn corrupted(known: &Known, seed: Seed) -> impl Iterator<Item = Trial> + Send {
    let file = newest(&known.image);
    let whole = known.state().clone();
    frames(&known.image, &file).into_iter().flat_map(move |frame| {
        let damaged = damages(&known.image, &file, frame, seed);
        let (file, whole) = (file.clone(), whole.clone());
        damaged.map(move |(what, image)| {
            let truth = if frame.last <= known.proven(&image) {
                ExpectedClass::Corrupt
            } else {
                ExpectedClass::Maybe
            };
            Trial { what: format!("{file}: {what}"), truth, image, wanted: whole.clone() }
        })
    })
}

fn damages(
    image: &Image,
    file: &str,
    frame: Frame,
    seed: Seed,
) -> impl Iterator<Item = (String, Image)> + Send + use<> {
    let (start, end) = (frame.at, frame.at + frame.len);
    let sectors =
        (start..end).step_by(PAGE).flat_map(|at| [0, 0xff].map(|byte| FrameDamage::Sector(at, byte)));
    let bits = (start * 8..end * 8).skip(seed.offset(BIT_STRIDE)).step_by(BIT_STRIDE).map(FrameDamage::Bit);
    let (image, file) = (image.clone(), file.to_owned());
    sectors.chain(bits).map(move |harm| match harm {
        FrameDamage::Bit(bit) => (format!("bit {bit} flipped"), flip(&image, &file, bit)),
        FrameDamage::Sector(at, byte) => {
            let damaged = changed(&image, &file, |content| content.write(at, &[byte; PAGE]));
            (format!("sector at {at} of {byte:#04x}"), damaged)
        }
    })
}

/// Tears an in-flight batch at every byte.
fn torn(known: &Known) -> impl Iterator<Item = Trial> + Send {
    let (image, wanted) = torn_tail(known);
    let file = newest(&image);
    let frame = *frames(&image, &file).last().expect("one was just written");
    (frame.at..=frame.at + frame.len).map(move |end| {
        let rest = usize::try_from(frame.at + frame.len - end).expect("small");
        let image = changed(&image, &file, |content| content.write(end, &vec![0; rest]));
        Trial {
            what: format!("torn at byte {end}"),
            truth: ExpectedClass::Torn,
            image,
            wanted: wanted.clone(),
        }
    })
}

pub(super) fn newest(image: &Image) -> String {
    image.files.keys().rfind(|name| name.ends_with(".seg")).expect("a store has a segment").clone()
}

/// Returns recovery's verdict and the number of positions in `maybe_acked`.
fn judge(trial: &Trial) -> (Verdict, u64) {
    match open(&MemVfs::from_image(trial.image.clone())) {
        Err(Error::Corrupt { .. }) => (Verdict::Lost, 0),
        Err(_) => (Verdict::Silent, 0),
        Ok((_, report)) if !report.lost.is_empty() => (Verdict::Lost, 0),
        Ok((engine, report)) => {
            let verdict = match observe(&engine).is_ok_and(|seen| trial.wanted.admits(&seen)) {
                true => Verdict::Whole,
                false if report.maybe_acked.is_some() => Verdict::AboveWatermark,
                false => Verdict::Silent,
            };
            (verdict, report.maybe_acked.map_or(0, |m| m.observed.0.saturating_sub(m.above.0)))
        }
    }
}
