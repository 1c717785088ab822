//! Differential testing of the engine's decoders against an independent reader of the format.
//!
//! The second reader, in `crashcheck/seawall/reader`, is written in Python from the format specification. Both describe
//! each input as a line of text, and any difference is a bug in a reader or in the specification. A seed and a number
//! reproduce a case. Large runs first check that bugs injected into the engine's decoders cause a difference.

mod answer;
mod bases;
mod cases;
mod control;
mod damage;
mod gaps;
mod long_stores;
mod pipe;
mod request;

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Mutex;
use std::time::Instant;

use crashcheck_core::pool::pool;
use seawall::vfs::mem::MemVfs;
use serde::Serialize;

use bases::BaseStores;
use pipe::PythonReader;
use request::{DecodeRequest, ReaderCase};

use crate::inject::FaultyVfs;
use crate::panics::quiet_result;
use crate::tally::{Piece, Tally, seconds};

/// The counters. A case is `undecided` if the second reader would need zstd to answer it.
const COUNTED: &str = "cases agreed disagreed undecided panics seed";

/// The results of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Counts {
    /// The counters and the first few disagreements.
    #[serde(flatten)]
    pub tally: Tally,
    /// Cases of each kind.
    pub kinds: BTreeMap<&'static str, u64>,
    /// The number of whole-store answers in each category, and of cases that used each rule for destroyed frames.
    pub answers: BTreeMap<String, u64>,
    /// The injected bugs that were detected, each with the first case that revealed it.
    pub controls: BTreeMap<&'static str, u64>,
}

/// The number of cases sent to the second reader at once.
const BATCH: usize = 256;

/// A case, the engine's answer and the second reader's.
type Answered = (u64, ReaderCase, String, String);

impl Counts {
    fn note(&mut self, bases: &BaseStores, (number, case, ours, theirs): Answered) {
        let panicked = ours.starts_with("panic");
        self.tally["cases"] += 1;
        self.tally["panics"] += u64::from(panicked);
        *self.kinds.entry(case.kind).or_default() += 1;
        if matches!(case.ask, DecodeRequest::Directory) {
            *self.answers.entry(amount(&ours)).or_default() += 1;
        }
        for rule in gaps::rules_applied(bases, &case, &ours) {
            *self.answers.entry(rule.into()).or_default() += 1;
        }
        if ours == theirs {
            self.tally["agreed"] += 1;
        } else if theirs.contains("packed") && !panicked {
            self.tally["undecided"] += 1;
        } else {
            let kind = case.kind;
            let seed = self.tally["seed"];
            self.tally.wrong(
                "disagreed",
                format!(
                    "{kind}: replay with `seawall-check second-reader --cases 1 --resume {number} --seed {seed}`\n  \
                     engine: {ours}\n  reader: {theirs}"
                ),
            );
        }
    }
}

/// Categorises the answer for a whole store.
fn amount(answer: &str) -> String {
    match answer {
        _ if answer.starts_with("panic") => "panic".into(),
        _ if answer.starts_with("refused") => answer.split(' ').take(2).collect::<Vec<_>>().join(" "),
        _ if !answer.contains(" lost [] ") => "open, something lost".into(),
        _ if !answer.contains(" repaired [] ") => "open, something made good".into(),
        _ => "open, nothing said".into(),
    }
}

/// Compares the readers on up to `cases` cases, with one Python process for each thread.
///
/// # Errors
/// If the second reader does not start or exits, or an injected bug is not detected.
pub fn run(
    cases: u64,
    seed: u64,
    piece: &Piece,
    mut progress: impl FnMut(&Tally) + Send,
) -> Result<Counts, String> {
    let begun = Instant::now();
    let bases = BaseStores::make(seed)?;
    let controls = if cases < control::LEAST { BTreeMap::new() } else { control::run(seed, &bases)? };
    let mut counts =
        Counts { tally: Tally::of(COUNTED), kinds: BTreeMap::new(), answers: BTreeMap::new(), controls };
    counts.tally["seed"] = seed;
    // A reader is used by one thread at a time.
    let idle: Mutex<Vec<PythonReader>> = Mutex::default();
    let end = piece.first + cases;
    let one = |from: u64| {
        let waiting = idle.lock().expect("no panic under the lock").pop();
        let mut reader = waiting.map_or_else(|| PythonReader::start(&bases), Ok)?;
        let answered = batch(&bases, &mut reader, seed, from..end.min(from + BATCH as u64))?;
        idle.lock().expect("no panic under the lock").push(reader);
        Ok(answered)
    };
    let mut failed: io::Result<()> = Ok(());
    let batches = (piece.first..end).step_by(BATCH);
    let each = |_, from, _: &_| Some(one(from));
    pool(piece.jobs, 0, batches, piece.limit, each, |_, answered| match answered {
        Ok(answered) => {
            answered.into_iter().for_each(|one| counts.note(&bases, one));
            progress(&counts.tally);
            ControlFlow::Continue(())
        }
        Err(e) => {
            failed = Err(e);
            ControlFlow::Break(())
        }
    });
    failed.map_err(|e| unavailable(&e))?;
    counts.tally.seconds = seconds(begun, 10.0);
    Ok(counts)
}

fn unavailable(e: &io::Error) -> String {
    format!("the second reader (python3 with crashcheck/seawall/reader/serve.py): {e}")
}

/// Runs both readers concurrently on the cases with these numbers.
fn batch(
    bases: &BaseStores,
    reader: &mut PythonReader,
    seed: u64,
    numbers: Range<u64>,
) -> io::Result<Vec<Answered>> {
    let cases: Vec<ReaderCase> = numbers.clone().map(|number| cases::make(bases, seed, number)).collect();
    reader.ask(bases, &cases)?;
    let ours: Vec<String> = cases.iter().map(|case| answer_of(bases, case)).collect();
    let theirs = reader.answers(cases.len())?;
    let all = numbers.zip(cases).zip(ours).zip(theirs);
    Ok(all.map(|(((number, case), ours), theirs)| (number, case, ours, theirs)).collect())
}

/// Returns the engine's answer, with this thread's injected bug if there is one.
fn answer_of(bases: &BaseStores, case: &ReaderCase) -> String {
    let shape = &bases.shapes[case.base];
    let disk = || FaultyVfs(MemVfs::from_image(case.image.clone()));
    let answer = || match &case.ask {
        DecodeRequest::Directory => answer::store(disk()),
        DecodeRequest::Segment(name) => answer::segment(&disk(), name, shape),
        DecodeRequest::Identity => answer::identity(&disk()),
        DecodeRequest::HighWater => answer::high_water(&disk(), &shape.identity.store),
        DecodeRequest::Evidence => answer::events(&disk(), &shape.identity.store),
        DecodeRequest::Snapshot(digest) => answer::snapshot(&disk(), shape, *digest),
        DecodeRequest::Frame { place, at, bytes } => answer::frame(bytes, place, *at),
        DecodeRequest::State(bytes) => answer::coded_state(bytes),
        DecodeRequest::Items { bytes, is_echo } => answer::directory(bytes, *is_echo),
    };
    quiet_result(answer).unwrap_or_else(|panic| format!("panic: {panic}"))
}
