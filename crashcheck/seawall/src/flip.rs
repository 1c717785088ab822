//! Every single flipped bit and every truncation of a small store.
//!
//! I own the enumeration: every bit of every file and every length shorter than the file, of a store that was
//! closed and of one that was left open. I do not own the judgement (see media).

use std::ops::Range;
use std::time::Duration;

use crashcheck_core::pool::Progress;
use rustix::time::{ClockId, clock_gettime};

use super::media::{Known, Outcome, changed, flip};
use super::tally::{Piece, Tally};

/// An open of 100 KiB that takes longer hangs.
pub const HANG: Duration = Duration::from_secs(10);

/// What is counted: the cases, the bytes of all files, what became of the cases (see [`Outcome`]), and opens that took
/// longer than [`HANG`].
const COUNTED: &str = "flips truncations bytes exact repaired reported refused silent unhealed panics hangs";

/// Bytes of a file that are one number of the work.
const STRETCH: usize = 512;

/// Tries them, and says how far it came. A byte's flips and the length that ends before it come together.
///
/// # Errors
/// If a store that nothing was done to is not found exact: the harness is broken.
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
    let mut probe = |image, what| {
        let what = format!("{what} of {file} in the store {}", known.name);
        let begun = processor_time();
        tally.add(known.probe(image).tally(&what));
        if processor_time() - begun > HANG {
            tally.wrong("hangs", format!("HANG {what}"));
        }
    };
    for bit in bytes.start * 8..bytes.end * 8 {
        probe(flip(&known.image, file, bit), format!("bit {bit}"));
    }
    for len in bytes {
        let cut = changed(&known.image, file, |content| content.set_len(len));
        probe(cut, format!("length {len}"));
    }
    tally
}

/// What this thread has used: it may be stopped for as long as it likes.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::try_from(time).expect("it does not go back before 0")
}
