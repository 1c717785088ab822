//! Generates workloads ("programs") for a store and minimises the first one that loses data.
//!
//! All short programs run first, shortest first, because most bugs need at most three operations (J. Mohan et al.,
//! "Finding Crash-Consistency Bugs with Bounded Black-Box Crash Testing", OSDI 2018). Random programs then mutate those
//! that produced a new call sequence. The search is deterministic for a given plan and results. [`fuzz`] tests a
//! [`Store`] on the in-memory disk, and [`search`] accepts any way of running a program.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::{fmt, io, mem};

use crate::choices::Bounds;
use crate::disk::{Disk, Report, explore_within, record};
use crate::image::mix;
use crate::minimise::ddmin;
use crate::oracle::Oracle;

mod moves;

use moves::Move;

/// The operation that closes and reopens the store. It does not appear in histories.
pub const REOPEN: &str = "reopen";

/// The maximum number of operations in a random program.
const LONGEST: usize = 32;
/// The number of keys in short programs and in random programs.
const KEYS: [usize; 2] = [2, 8];
/// The length of the call sequences used as coverage feedback.
const ORDER: usize = 3;

/// Configures which programs are generated.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The kind of store.
    pub oracle: Oracle,
    /// Every program of up to this many operations is tested.
    pub depth: usize,
    /// The number of random programs to generate afterwards. Duplicates are skipped.
    pub random: u64,
    /// The value sizes in bytes. Must not be empty.
    pub sizes: Vec<usize>,
    /// The seed for the random programs.
    pub seed: u64,
}

impl Plan {
    /// Returns the default plan: depth 3, 100 random programs, and values both smaller and larger than a sector.
    #[must_use]
    pub fn new(oracle: Oracle) -> Self {
        Self { oracle, depth: 3, random: 100, sizes: vec![8, 600], seed: 1 }
    }
}

/// The result of running one program.
#[derive(Debug)]
pub enum Tried<F> {
    /// No crash state failed. Holds an ID for the call site of each of the store's calls, in order.
    Passed(Vec<u64>),
    /// A crash state failed.
    Failed(F),
    /// Time ran out, so the search must stop.
    Over,
}

/// The result of a search.
#[derive(Debug)]
pub struct Searched<F> {
    /// The number of short programs tested.
    pub short: u64,
    /// Whether all short programs were tested and passed.
    pub is_short_done: bool,
    /// The number of random programs tested.
    pub random: u64,
    /// The plan's seed.
    pub seed: u64,
    /// The number of distinct call sequences seen.
    pub orders: usize,
    /// Whether time ran out. A failing program may then not be fully minimised.
    pub is_cut_off: bool,
    /// The smallest failing program found, and its failure.
    pub found: Option<(Vec<String>, F)>,
}

impl<F: fmt::Display> fmt::Display for Searched<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((program, failure)) = &self.found {
            let what = if self.is_cut_off {
                "a program that fails, not minimised to the end"
            } else {
                "the minimal program"
            };
            writeln!(f, "{what}: {}\n{}", listing(program), abridged(failure.to_string().trim_end()))?;
        }
        let Self { short, random, seed, orders, .. } = self;
        let all = if self.is_short_done { " (all)" } else { "" };
        write!(f, "programs: {short} short{all}, {random} random with seed {seed}; {orders} orders of calls")
    }
}

/// Formats a program on one line.
#[must_use]
pub fn listing(program: &[String]) -> String {
    abridged(&program.iter().fold("open".to_owned(), |text, operation| text + "; " + operation))
}

/// Replaces each long value in `text` with its prefix and length.
#[must_use]
pub fn abridged(text: &str) -> String {
    const ENDS: [char; 4] = [' ', '\n', ';', '"'];
    let short = |piece: &str| match piece.trim_end_matches(ENDS).len() {
        len @ 256.. => format!("{piece:.8}...({len} bytes){}", &piece[len..]),
        _ => piece.to_owned(),
    };
    text.split_inclusive(ENDS).map(short).collect()
}

/// Hashes a call site into an ID.
#[must_use]
pub fn number(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

/// Runs programs until one fails, then minimises it. `run` receives the operations and the length of a prefix that has
/// already passed, whose crash states it can skip.
///
/// # Errors
/// Returns the first error from `run`. If a program has already failed, returns that result instead, marked as cut off.
///
/// # Panics
/// If `plan.sizes` is empty.
pub fn search<F, E>(
    plan: &Plan,
    mut run: impl FnMut(&[String], usize) -> Result<Tried<F>, E>,
) -> Result<Searched<F>, E> {
    let least = *plan.sizes.iter().min().expect("a plan has a size");
    let (seed, found) = (plan.seed, None);
    let done =
        Searched { short: 0, is_short_done: false, random: 0, seed, orders: 0, is_cut_off: false, found };
    let (passed, orders) = Default::default();
    let mut search =
        Search { plan, run: &mut run, passed, orders, corpus: vec![Vec::new()], error: None, done };
    if let Some(failing) = search.short().or_else(|| search.random()) {
        search.minimise(failing, least);
        search.error = None;
    }
    search.error.map_or(Ok(Searched { orders: search.orders.len(), ..search.done }), Err)
}

type Run<'r, F, E> = &'r mut dyn FnMut(&[String], usize) -> Result<Tried<F>, E>;

struct Search<'s, F, E> {
    plan: &'s Plan,
    run: Run<'s, F, E>,
    /// Hashes of the programs that passed, and of the call sequences seen.
    passed: BTreeSet<u64>,
    orders: BTreeSet<u64>,
    /// The programs that produced a new call sequence.
    corpus: Vec<Vec<Move>>,
    error: Option<E>,
    done: Searched<F>,
}

impl<F, E> Search<'_, F, E> {
    /// Returns whether a program fails, or `None` if it already passed or the search is over.
    fn fails(&mut self, moves: &[Move]) -> Option<bool> {
        let program = (!self.done.is_cut_off).then(|| moves::operations(moves))?;
        if self.passed.contains(&number(&program)) {
            return None;
        }
        let known = (0..program.len()).rfind(|len| self.passed.contains(&number(&program[..*len])));
        match (self.run)(&program, known.unwrap_or(0)) {
            Ok(Tried::Passed(sites)) => {
                let before = self.orders.len();
                self.orders.extend(sites.windows(ORDER).map(number));
                self.corpus.extend((self.orders.len() > before).then(|| moves.to_vec()));
                self.passed.insert(number(&program));
                Some(false)
            }
            Ok(Tried::Failed(failure)) => {
                self.done.found = Some((program, failure));
                Some(true)
            }
            over => {
                (self.error, self.done.is_cut_off) = (over.err(), true);
                None
            }
        }
    }

    fn short(&mut self) -> Option<Vec<Move>> {
        let all = moves::all(self.plan, KEYS[0]);
        let mut waiting = VecDeque::from([Vec::new()]);
        while let Some(moves) = waiting.pop_front() {
            let Some(fails) = self.fails(&moves) else { continue };
            self.done.short += 1;
            if fails {
                return Some(moves);
            }
            if moves.len() < self.plan.depth {
                waiting.extend(all.iter().map(|next| [&moves[..], &[*next]].concat()));
            }
        }
        self.done.is_short_done = !self.done.is_cut_off;
        None
    }

    fn random(&mut self) -> Option<Vec<Move>> {
        let all = moves::all(self.plan, KEYS[1]);
        let mut state = mix(0, self.plan.seed);
        let mut below = |bound: usize| {
            state = mix(state, 1);
            ((state >> 64) % bound as u128) as usize
        };
        for _ in 0..self.plan.random {
            // Pick the newer of two candidates, since it has been mutated less often.
            let mut moves = self.corpus[below(self.corpus.len()).max(below(self.corpus.len()))].clone();
            for _ in 0..=below(4) {
                // Sometimes repeat an operation many times, to trigger rotation and compaction.
                let times = if below(4) == 0 { 1 + below(LONGEST / 2) } else { 1 };
                let at = below(2 * moves.len() + 1).min(moves.len());
                moves.splice(at..at, vec![all[below(all.len())]; times]);
            }
            moves.truncate(LONGEST);
            let fails = self.fails(&moves);
            self.done.random += u64::from(fails.is_some());
            if fails == Some(true) || self.done.is_cut_off {
                return fails.map(|_| moves);
            }
        }
        None
    }

    /// Each failing candidate is smaller than the previous one, so `done.found` ends up holding the smallest.
    fn minimise(&mut self, failing: Vec<Move>, least: usize) {
        let mut next = Some(failing);
        while let Some(moves) = next {
            let moves = ddmin(&moves, |fewer| self.fails(fewer) == Some(true));
            let with = |(at, one): (usize, Move)| [&moves[..at], &[one], &moves[at + 1..]].concat();
            let smaller = (0..moves.len()).flat_map(|at| moves[at].smaller(least).map(move |one| (at, one)));
            next = smaller.map(with).find(|moves| self.fails(moves) == Some(true));
        }
    }
}

/// A store that [`fuzz`] can test. [`Oracle`] defines its operations and dump format. Dropping it closes it.
pub trait Store: Sized {
    /// Creates the store on an empty disk, or recovers an existing one.
    ///
    /// # Errors
    /// An error after a crash is a finding.
    fn open(disk: &Disk) -> io::Result<Self>;

    /// Applies an operation and returns once it is durable. Must not call [`Disk::ack`].
    ///
    /// # Errors
    /// An error ends the search.
    fn apply(&mut self, operation: &str) -> io::Result<()>;

    /// Returns the store's contents as lines of text.
    ///
    /// # Errors
    /// An error is a finding.
    fn dump(&mut self) -> io::Result<String>;
}

/// Runs generated programs on a store and checks their crash states. The in-memory disk records no call sites, so the
/// kinds of its operations serve as coverage feedback.
///
/// # Errors
/// If the store fails without a crash.
pub fn fuzz<S: Store>(plan: &Plan, bounds: &Bounds) -> io::Result<Searched<Report>> {
    search(plan, |program, _| {
        let recording = record(|disk| apply::<S>(disk, program)).map_err(|e| {
            io::Error::new(e.kind(), format!("without a crash, in `{}`: {e}", listing(program)))
        })?;
        let report = explore_within(&recording, bounds, |disk, printed| {
            let dump = S::open(disk).and_then(|mut store| store.dump()).map_err(|e| e.to_string())?;
            plan.oracle
                .judge(printed.iter().map(String::as_str).zip([false, true].into_iter().cycle()), &dump)?
        });
        let sites = recording.trace.steps.iter().map(|step| number(mem::discriminant(&step.op)));
        Ok(if report.passed() { Tried::Passed(sites.collect()) } else { Tried::Failed(report) })
    })
}

/// Runs a program. Each operation is recorded twice with `ack`: when it starts and when it is durable.
fn apply<S: Store>(disk: &Disk, program: &[String]) -> io::Result<()> {
    for operations in program.split(|operation| operation == REOPEN) {
        let mut store = S::open(disk)?;
        for operation in operations {
            disk.ack(operation);
            store.apply(operation)?;
            disk.ack(operation);
        }
    }
    Ok(())
}
