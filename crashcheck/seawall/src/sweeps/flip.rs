//! Tests every single-bit flip and every truncation of three small stores: closed, rewritten and left open.
//!
//! [`crate::sweeps::media`] decides whether each outcome is acceptable.

use std::ops::Range;
use std::time::Duration;

use crashcheck_core::pool::Progress;
use rustix::time::{ClockId, clock_gettime};

use crate::images::{changed, flip};
use crate::sweeps::media::{Known, Outcome};
use crate::tally::{Piece, Tally};

/// An open of these 100 KiB stores that uses more CPU time than this counts as hung.
pub const HANG: Duration = Duration::from_secs(10);

/// The counters: cases, total file bytes, each [`Outcome`], and opens that exceeded [`HANG`].
const COUNTED: &str = "flips truncations bytes exact repaired reported refused silent unhealed panics hangs";

/// The number of file bytes in one unit of work.
const STRETCH: usize = 512;
/// One case in this many is given to every reader, which reaches each field of four bytes.
const ALL_READERS: u64 = 31;

/// Runs the cases and returns their results and progress.
///
/// # Errors
/// If an unmodified store does not recover exactly, which means that the harness is broken.
pub fn run(piece: &Piece, progress: impl FnMut(&Tally) + Send) -> Result<(Tally, Progress), String> {
    let stores = [Known::clean(), Known::merged(), Known::unclean()];
    for known in &stores {
        let outcome = known.probe(known.image.clone());
        if outcome != Outcome::Exact {
            return Err(format!("the store {}, undamaged, is {outcome:?}", known.name));
        }
    }
    let mut tally = Tally::of(COUNTED);
    tally["bytes"] = stores.iter().map(|known| known.image.bytes()).sum();
    let stretches = stores.iter().flat_map(|known| {
        known.image.files.iter().flat_map(move |(file, content)| {
            let starts = (0..content.len).step_by(STRETCH);
            starts.map(move |from| (known, file.as_str(), from..content.len.min(from + STRETCH as u64)))
        })
    });
    let reached =
        piece.run(&mut tally, stretches, |_, (known, file, bytes)| stretch(known, file, bytes), progress);
    Ok((tally, reached))
}

fn stretch(known: &Known, file: &str, bytes: Range<u64>) -> Tally {
    let mut tally = Tally::of(COUNTED);
    tally["flips"] = 8 * (bytes.end - bytes.start);
    tally["truncations"] = bytes.end - bytes.start;
    let mut probe = |image, what, n: u64| {
        let what = format!("{what} of {file} in the store {}", known.name);
        let begun = processor_time();
        let outcome =
            if n.is_multiple_of(ALL_READERS) { known.probe_all_readers(image) } else { known.probe(image) };
        tally.add(outcome.tally(&what));
        if processor_time() - begun > HANG {
            tally.wrong("hangs", format!("HANG {what}"));
        }
    };
    for bit in bytes.start * 8..bytes.end * 8 {
        probe(flip(&known.image, file, bit), format!("bit {bit}"), bit);
    }
    for len in bytes {
        let cut = changed(&known.image, file, |content| content.set_len(len));
        probe(cut, format!("length {len}"), len);
    }
    tally
}

/// Returns this thread's CPU time, which excludes any time for which it was suspended.
pub(crate) fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::try_from(time).expect("the time is not negative")
}
