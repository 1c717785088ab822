//! The control experiment: each bug injected into the engine's decoders must make the two readers disagree.
//!
//! A bug that causes no disagreement means that the cases do not reach that code.

use std::collections::BTreeMap;

use super::bases::BaseStores;
use super::cases;
use super::pipe::PythonReader;
use super::request::ReaderCase;
use super::{BATCH, answer_of, unavailable};
use crate::inject::{Bug, Fault, Unchecked, with};

/// Runs with fewer cases skip the control.
pub(super) const LEAST: u64 = 10_000;
/// A bug counts as missed if this many cases do not reveal it.
const MAX_CASES: u64 = 20_480;

/// The injected bugs in scanning, recovery and reading, in addition to the skipped checksums.
const BUGS: [Bug; 20] = [
    Bug::PaddingAsserted,
    Bug::ReadUnchecked,
    Bug::HolesUnseen,
    Bug::MissingLastUnseen,
    Bug::RotTakenForTorn,
    Bug::TornCalledCorrupt,
    Bug::ShortChunkAccepted,
    Bug::ForeignChunkAccepted,
    Bug::ChunkHashUnchecked,
    Bug::ZerosEndLog,
    Bug::TwinIgnored,
    Bug::InterruptedStartIsDamage,
    Bug::DamagedStartForgiven,
    Bug::RecoveredToIgnored,
    Bug::MaybeAckedUnsaid,
    Bug::HollowAboveMark,
    Bug::GapAboveWatermark,
    Bug::TruncationInGapIgnored,
    Bug::VoteInGapIgnored,
    Bug::UnidentifiedGapIgnored,
];

/// Returns the first case that reveals each bug.
pub(super) fn run(seed: u64, bases: &BaseStores) -> Result<BTreeMap<&'static str, u64>, String> {
    let mut reader = PythonReader::start(bases).map_err(|e| unavailable(&e))?;
    let mut seen = BTreeMap::new();
    let bugs = BUGS.map(Fault::Bug).into_iter().chain(Unchecked::ALL.iter().copied().map(Fault::Unchecked));
    let mut unseen: Vec<Fault> = bugs.collect();
    for from in (0..MAX_CASES).step_by(BATCH) {
        let cases: Vec<ReaderCase> =
            (from..from + BATCH as u64).map(|n| cases::make(bases, seed, n)).collect();
        let answered = reader.ask(bases, &cases).and_then(|()| reader.answers(cases.len()));
        let theirs = answered.map_err(|e| unavailable(&e))?;
        unseen.retain(|bug| {
            let differs = |(case, theirs): (&ReaderCase, &String)| {
                !theirs.contains("packed") && with(Some(*bug), || answer_of(bases, case)) != *theirs
            };
            let first = cases.iter().zip(&theirs).position(differs);
            seen.extend(first.map(|n| (bug.name(), from + n as u64)));
            first.is_none()
        });
        if unseen.is_empty() {
            return Ok(seen);
        }
    }
    let names: Vec<_> = unseen.iter().map(|bug| bug.name()).collect();
    Err(format!("{MAX_CASES} cases of seed {seed} do not reveal the injected bugs {names:?}"))
}
