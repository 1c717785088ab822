//! Generated workloads: sequences of operations on a store, and the shortest that loses data.
//!
//! I own the search. (W1) All short programs come first, the shorter before the longer: most faults need three operations
//! or fewer (J. Mohan et al., "Finding Crash-Consistency Bugs with Bounded Black-Box Crash Testing", OSDI 2018). (W2) Random
//! ones grow from those that made calls in a new order. (W3) A program that fails is made smaller until it needs each of its
//! operations and each of its long values. (W4) The same plan and the same answers give the same programs. [`search`]
//! does not know how a program is run; [`fuzz`] runs a [`Store`] on the disk in memory.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::{fmt, io, mem};

use crate::choices::Bounds;
use crate::disk::{explore_within, record, Disk, Report};
use crate::image::mix;
use crate::minimise::ddmin;
use crate::oracle::Oracle;

mod moves;

use moves::Move;

/// The operation that closes the store and opens it again. It is no part of a history.
pub const REOPEN: &str = "reopen";

/// How many operations a random program has at most.
const LONGEST: usize = 32;
/// How many keys short programs have, and random ones.
const KEYS: [usize; 2] = [2, 8];
/// So many calls in a row are an order.
const ORDER: usize = 3;

/// Which programs are tried.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The kind of store.
    pub oracle: Oracle,
    /// All programs of up to so many operations.
    pub depth: usize,
    /// Then so many random ones, less those that were tried before.
    pub random: u64,
    /// The lengths of values, in bytes; there must be one.
    pub sizes: Vec<usize>,
    /// Names the random ones.
    pub seed: u64,
}

impl Plan {
    /// All programs of three operations, and a hundred random ones. The longer values take more than a sector.
    #[must_use]
    pub fn new(oracle: Oracle) -> Self {
        Self { oracle, depth: 3, random: 100, sizes: vec![8, 600], seed: 1 }
    }
}

/// What came of one program.
#[derive(Debug)]
pub enum Tried<F> {
    /// No crash state failed. Here is a number for the site of each call that the store made, in order.
    Passed(Vec<u64>),
    /// One did.
    Failed(F),
    /// There is no time for it, or for any other.
    Over,
}

/// What came of a search.
#[derive(Debug)]
pub struct Searched<F> {
    /// How many short programs were tried.
    pub short: u64,
    /// Whether all of them were tried and passed.
    pub is_short_done: bool,
    /// How many random ones were tried.
    pub random: u64,
    /// The plan's seed.
    pub seed: u64,
    /// How many different orders of calls were seen.
    pub orders: usize,
    /// Whether the time ended first. A program that fails may then be longer than it need be.
    pub is_cut_off: bool,
    /// The smallest program that fails, and how it does.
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

/// A program in a line.
#[must_use]
pub fn listing(program: &[String]) -> String {
    abridged(&program.iter().fold("open".to_owned(), |text, operation| text + "; " + operation))
}

/// A text with the beginning and the length of each long value in its place.
#[must_use]
pub fn abridged(text: &str) -> String {
    const ENDS: [char; 4] = [' ', '\n', ';', '"'];
    let short = |piece: &str| match piece.trim_end_matches(ENDS).len() {
        len @ 256.. => format!("{piece:.8}...({len} bytes){}", &piece[len..]),
        _ => piece.to_owned(),
    };
    text.split_inclusive(ENDS).map(short).collect()
}

/// A number for a call site.
#[must_use]
pub fn number(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

/// Tries programs until one fails, and makes that small. `run` gets the operations, and how many of the first of them have
/// passed as a program of their own: crashes within those need not be tried again.
///
/// # Errors
/// The first of `run`, unless a program has failed before it: that one is kept, as if the time had ended.
///
/// # Panics
/// If the plan has no size.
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
    /// The programs that passed, and the orders that they had, by their numbers.
    passed: BTreeSet<u64>,
    orders: BTreeSet<u64>,
    /// The programs that had a new order.
    corpus: Vec<Vec<Move>>,
    error: Option<E>,
    done: Searched<F>,
}

impl<F, E> Search<'_, F, E> {
    /// Whether a program fails; `None` if it passed before, or the search is over.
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
            // The newer of two: less has grown from it.
            let mut moves = self.corpus[below(self.corpus.len()).max(below(self.corpus.len()))].clone();
            for _ in 0..=below(4) {
                // Stores rotate and compact after many operations of one kind.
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

    /// Each program that fails here is smaller than the one before, so the last is the one to keep.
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

/// A store on the disk in memory. [`Oracle`] says what its operations and its dump look like. To drop it closes it.
pub trait Store: Sized {
    /// Makes the store on an empty disk, or recovers it.
    ///
    /// # Errors
    /// After a crash, any is a finding.
    fn open(disk: &Disk) -> io::Result<Self>;

    /// Does an operation, which is durable when this returns. It does not call [`Disk::ack`].
    ///
    /// # Errors
    /// Any ends the search.
    fn apply(&mut self, operation: &str) -> io::Result<()>;

    /// All that it holds, in lines.
    ///
    /// # Errors
    /// Any is a finding.
    fn dump(&mut self) -> io::Result<String>;
}

/// Runs generated programs on a store, and checks the crash states of each within the bounds. The disk knows no call
/// sites: the kinds of its calls stand for them.
///
/// # Errors
/// If the store fails without a crash.
pub fn fuzz<S: Store>(plan: &Plan, bounds: &Bounds) -> io::Result<Searched<Report>> {
    search(plan, |program, _| {
        let recording = record(|disk| apply::<S>(disk, program)).map_err(|e| {
            io::Error::new(e.kind(), format!("without a crash, in `{}`: {e}", listing(program)))
        })?;
        let report = explore_within(&recording, bounds, |disk, said| {
            let dump = S::open(disk).and_then(|mut store| store.dump()).map_err(|e| e.to_string())?;
            plan.oracle
                .judge(said.iter().map(String::as_str).zip([false, true].into_iter().cycle()), &dump)?
        });
        let sites = recording.trace.steps.iter().map(|step| number(mem::discriminant(&step.op)));
        Ok(if report.passed() { Tried::Passed(sites.collect()) } else { Tried::Failed(report) })
    })
}

/// Each operation is said twice: when it begins, and when it is durable.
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
