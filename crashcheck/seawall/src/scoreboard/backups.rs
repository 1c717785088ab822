//! The scoreboard rows for backups and live copies. The cases are in [`crate::backup`].

use crashcheck_core::subject::Violation;

use super::{Row, Size, case};
use crate::backup::{self, live};
use crate::tally::{Piece, Tally};
use crate::violation::counted_as;

fn tally(judged: Result<u64, Violation>) -> Tally {
    let told = |wrong: &Violation| (counted_as(wrong), format!("{}: {}", wrong.property, wrong.text));
    let mut tally = case(judged.as_ref().map(drop).map_err(told));
    tally["cases"] = judged.unwrap_or(1);
    tally
}

pub(super) fn backups(row: &mut Row, size: Size, piece: &Piece) {
    row.what =
        "checkpoints and restores: power loss at every step on either disk, failing calls, corruption, \
         concurrent writes, pinned segments, restores to every position"
            .into();
    let cases = row.seed.rotated(backup::cases(size.pick(backup::STRIDE, 1)));
    row.run(piece, cases, |_, tried| tally(tried.run()));
}

pub(super) fn live_copy(row: &mut Row, size: Size, piece: &Piece) {
    let most = size.pick(3_000, 1_000_000);
    row.what = format!("files copied at different times: every combination, in spans with up to {most}");
    match live::spans(most) {
        Err(wrong) => row.harness_is_broken(wrong.text),
        Ok(spans) => {
            let all = spans.iter().flat_map(|span| (0..span.mixes()).map(move |mix| (span, mix)));
            row.run(piece, all, |_, (span, mix)| tally(span.judge(mix).map(|()| 1)));
        }
    }
}
