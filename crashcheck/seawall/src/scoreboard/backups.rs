//! The scoreboard rows for backups and live copies.

use super::{Row, Size, run_lives};
use crate::simulator::presets::{backup, round_numbers};
use crate::tally::Piece;

pub(super) fn backups(row: &mut Row, size: Size, piece: &Piece) {
    row.what =
        "checkpoints and restores: power loss at every step on either disk, failing calls, corruption, \
         concurrent writes, pinned segments, restores to every position"
            .into();
    let rounds = round_numbers(row.seed.of_case(0), size.pick(1, backup::ROUNDS).into());
    run_lives(row, piece, row.seed.rotated(rounds.flat_map(backup::round).collect()));
}

pub(super) fn live_copy(row: &mut Row, size: Size, piece: &Piece) {
    let most = size.pick(3_000, 1_000_000);
    row.what = format!("files copied at different times: every combination, in spans with up to {most}");
    run_lives(row, piece, backup::mixed_copies(row.seed.of_case(0), most));
}
