//! The scoreboard: one row of test results for each kind of fault.
//!
//! A row counts its cases, silent failures, false alarms, needless losses and panics, and lists its first few findings. Cases are
//! numbered, so that a row can be run in slices ([`Piece`]) and resumed later.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use seawall::vfs::mem::Image;
use serde::{Deserialize, Serialize};

use crate::campaign::{self, Options, all_failures};
use crate::certificate::{parse_replay, replay_command, replay_id, sequence_text};
use crate::execute::{execute, stall, stalls};
use crate::generate::{Plan, brief};
use crate::images::{changed, extend};
use crate::independent::kill;
use crate::random::Random;
use crate::replacement;
use crate::simulator::presets::{Preset, mirror};
use crate::simulator::{Life, check};
use crate::sweeps::media::{self, Known};
use crate::sweeps::{flip, misread, replicas};
use crate::tally::{Piece, Tally, seconds};
use crate::violation::counted_as;
use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::counts::Counters;
use crashcheck_core::explore::Sink;

mod availability;
mod backups;
mod bytes;
mod compression;
mod concurrent_reads;
mod links;
mod matrix;
mod records;
mod seed;
mod versions;

pub use seed::Seed;

/// How much to test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Size {
    /// Takes about an hour on two cores
    Gate,
    /// Takes days on two cores
    Full,
}

impl Size {
    fn pick<T>(self, gate: T, full: T) -> T {
        match self {
            Self::Gate => gate,
            Self::Full => full,
        }
    }
}

/// A row's counters. A case is a crash state, a corrupted store or a corrupted frame. Hangs count as panics. A
/// refusal, a blocked group or a lost entry is needless if the fault does not explain it.
const COUNTED: &str = "cases silent false_alarms needless panics";

/// One kind of fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    /// Its name.
    pub name: Cow<'static, str>,
    /// A description of what was tested.
    pub what: String,
    /// Its counters and findings.
    #[serde(flatten)]
    pub tally: Tally,
    /// The number of the next case to run.
    pub next: u64,
    /// Whether all cases have run.
    pub finished: bool,
    /// Selects the cases that are drawn or sampled. It is saved once for the whole scoreboard.
    #[serde(skip)]
    pub seed: Seed,
}

/// Returns the tally of one case. An error names the counter to increment and describes the finding.
fn case(done: Result<(), (&str, String)>) -> Tally {
    let mut tally = Tally::of(COUNTED);
    tally["cases"] = 1;
    if let Err((name, finding)) = done {
        tally.wrong(name, finding);
    }
    tally
}

fn crashes(counters: &Counters) -> Tally {
    let mut tally = Tally::of(COUNTED);
    (tally["cases"], tally["silent"]) = (counters.distinct, counters.silent);
    (tally["false_alarms"], tally["panics"]) = (counters.false_alarms, counters.panics);
    tally
}

impl Row {
    /// Creates an empty row.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        let (name, what, tally) = (name.into(), String::new(), Tally::of(COUNTED));
        Self { name, what, tally, next: 0, finished: false, seed: Seed::default() }
    }

    /// Returns whether any case failed.
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        let wrong = ["silent", "false_alarms", "needless", "panics"].iter().any(|name| self.tally[name] > 0);
        wrong || !self.tally.findings.is_empty()
    }

    /// Runs the next slice of cases.
    pub fn go_on(&mut self, make: Make, size: Size, jobs: usize, limit: Option<Duration>) {
        let (begun, before) = (Instant::now(), self.tally.seconds);
        make(self, size, &Piece { jobs, first: self.next, limit });
        self.tally.seconds = before + seconds(begun, 10.0);
        self.tally.findings.truncate(MAX_FINDINGS);
    }

    /// Runs the piece's cases of `work`, which is numbered from 0.
    fn run<W>(
        &mut self,
        piece: &Piece,
        work: impl Iterator<Item = W> + Send,
        each: impl Fn(u64, W) -> Tally + Sync,
    ) {
        let reached = piece.run(&mut self.tally, work, each, |_| ());
        (self.next, self.finished) = (reached.next, reached.finished);
    }

    fn harness_is_broken(&mut self, why: impl std::fmt::Display) {
        self.tally.tell(format!("the harness is broken: {why:#}"));
    }
}

/// The maximum number of findings that a row keeps.
const MAX_FINDINGS: usize = 5;

/// Runs one slice of a row at the given size, and sets the row's description.
pub type Make = fn(&mut Row, Size, &Piece);

/// The rows, in the order of the fault model's table.
pub const ROWS: &[(&str, Make)] = &[
    ("power loss", power_loss),
    ("brief sequences", brief_sequences),
    ("tears", tears),
    ("nested crash", nested),
    ("one flipped bit, every truncation", bits),
    ("two flipped bits", bytes::two_bits),
    ("extension", extension),
    ("sectors", sectors),
    ("files", files),
    ("availability: sectors", availability::sectors),
    ("availability: bits", availability::bits),
    ("availability: crashes", availability::crashes),
    ("sync failure", sync_failure),
    ("errors", errors),
    ("two errors", two_errors),
    ("stall", stalled),
    ("full disk", full_disk),
    ("merge", merges),
    ("growth", growth),
    ("shrinking", shrinking),
    ("mapped reads", mapped_reads),
    ("application records", records::crashes),
    ("corrupt application records", records::corruption),
    ("compressed entries", compression::crashes),
    ("corrupt compressed entries", compression::corruption),
    ("torn, rotten, maybe", matrix::matrix),
    ("two directories", two_directories),
    ("read wrong once", misreads),
    ("replicas", heal),
    ("transfer", transfers),
    ("amnesia", lost_stores),
    ("backups", backups::backups),
    ("live copy", backups::live_copy),
    ("kill -9", kill),
    ("hostile bytes", bytes::hostile),
    ("links and unusual files", links::links),
    ("looks beside a writer", concurrent_reads::beside),
    ("versions", versions::versions),
];

fn campaign_row(row: &mut Row, piece: &Piece, options: Options) {
    let options = Options {
        seed: row.seed.0,
        first: row.next,
        states: options.states.map(|most| most.saturating_sub(row.tally["cases"]).max(1)),
        seconds: piece.limit.map(|limit| limit.as_secs().max(1)),
        jobs: piece.jobs,
        ..options
    };
    let summary = campaign::campaign(&options, |_| {});
    let tried = crashes(&summary.counters);
    row.finished = match options.states {
        Some(most) => tried["cases"] >= most,
        None => summary.resume >= summary.enumerated,
    };
    row.tally.add(tried);
    for found in &summary.found {
        let (violation, again) = (&found.violation, replay_command(found, &options));
        row.tally.tell(format!("{}: {}; {again}", violation.property, violation.text));
    }
    if let Some(broken) = &summary.broken {
        row.harness_is_broken(broken);
    }
    row.next = summary.resume;
    let length = Plan::new(options.seed, options.length, options.groups).complete_length(summary.resume);
    row.what.push_str(&format!("; {} sequences, exhaustive up to length {length}", summary.resume));
}

fn power_loss(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "every subset of up to 10 unsynced units; recovery crashed in one run in 16".into();
    let bounds = Bounds { nested_depth: 1, ..Bounds::default() };
    let states = Some(size.pick(1_000_000, 1_000_000_000));
    let length = size.pick(3, 4);
    campaign_row(row, piece, Options { states, length, bounds, ..Options::default() });
}

fn brief_sequences(row: &mut Row, size: Size, piece: &Piece) {
    let runs = size.pick(1_000, 1_000_000);
    row.what = format!("{runs} runs of one or two random steps of any kind; power loss at every step");
    let Seed(seed) = row.seed;
    sequences(row, piece, (0..runs).map(|number| sequence_text(&brief(seed, number))));
}

fn tears(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "each unsynced unit torn at every byte".into();
    let bounds = Bounds { tears: Tears::One, ..Bounds::default() };
    let length = size.pick(1, 3);
    campaign_row(row, piece, Options { complete: true, length, bounds, ..Options::default() });
}

fn nested(row: &mut Row, size: Size, piece: &Piece) {
    let depth = size.pick(2, 3);
    let units = size.pick(6, 3);
    row.what = format!(
        "{depth} successive recoveries crashed at every step; subsets of up to {units} unsynced units"
    );
    let bounds = Bounds { nested_depth: depth, max_subset_units: units, omissions: 1, ..Bounds::default() };
    let states = Some(size.pick(500_000, 100_000_000));
    campaign_row(row, piece, Options { states, length: 1, nested_every: 1, bounds, ..Options::default() });
}

fn bits(row: &mut Row, _: Size, piece: &Piece) {
    row.what = "in every file of three stores: closed, rewritten and left open".into();
    match flip::run(piece, |_| {}) {
        Ok((mut flips, reached)) => {
            row.tally["cases"] += flips["flips"] + flips["truncations"];
            flips["panics"] += flips["hangs"];
            row.tally.add(flips);
            (row.next, row.finished) = (reached.next, reached.finished);
        }
        Err(e) => row.tally.tell(e),
    }
}

fn misreads(row: &mut Row, _: Size, piece: &Piece) {
    row.what =
        "each read of an open, a full scan and a scrub returns zeros, stale data, the next sector or a \
         flipped bit, in the whole read or in one sector"
            .into();
    row.run(piece, misread::cases(), |_, wrong| case(wrong.finding().map_or(Ok(()), Err)));
}

fn two_directories(row: &mut Row, size: Size, piece: &Piece) {
    let stride = size.pick(mirror::ROUNDS, 1);
    row.what = format!(
        "3 modes: power loss at every step, recovered with both members and with each alone; a member fails, \
         fills up or loses writes (1 case in {stride}), or is corrupt, missing, swapped, stale or foreign"
    );
    let lives = Preset::Mirror.rounds(row.seed.of_case(0), (mirror::ROUNDS / stride).into());
    run_lives(row, piece, row.seed.rotated(lives.collect()));
}

/// Runs lives of the simulator. Each state that a probe checks counts as a case.
fn run_lives(row: &mut Row, piece: &Piece, lives: impl Iterator<Item = Life> + Send) {
    row.run(piece, lives, |_, life| {
        let mut tally = Tally::of(COUNTED);
        tally["cases"] = check(&life).unwrap_or_else(|wrong| {
            tally.wrong(counted_as(&wrong), format!("{}: {}", wrong.property, wrong.text));
            1
        });
        tally
    });
}

type Damaged<'a> = Box<dyn Iterator<Item = (String, Image)> + Send + 'a>;

/// Recovers and checks every corrupted store.
fn probe_all(row: &mut Row, piece: &Piece, damages: impl Fn(&Known) -> Damaged<'_> + Sync) {
    let stores = [Known::clean(), Known::merged(), Known::unclean()];
    let all = stores.iter().flat_map(|known| damages(known).map(move |damage| (known, damage)));
    row.run(piece, all, |_, (known, (what, image)): (&Known, _)| {
        known.probe_all_readers(image).tally(&format!("{what}, in the store {}", known.name))
    });
}

fn extension(row: &mut Row, size: Size, piece: &Piece) {
    let most = size.pick(600, 20_000);
    row.what = format!("every file extended by 1 to {most} zero or non-zero bytes");
    probe_all(row, piece, |known| {
        let names = known.image.files.keys();
        let longer = names.flat_map(move |name| (1..=most).map(move |more| (name, more)));
        let filled = longer.flat_map(|(name, more)| [0, 0xa5].map(|byte| (name, more, byte)));
        Box::new(filled.map(move |(name, more, byte)| {
            let image = changed(&known.image, name, |content| extend(content, more, byte));
            (format!("{name} longer by {more} bytes of {byte:#04x}"), image)
        }))
    });
}

fn sectors(row: &mut Row, size: Size, piece: &Piece) {
    let longest = size.pick(16, 64);
    row.what = format!("zeroed, filled with ones, stale, or misdirected in runs of 1 to {longest}");
    probe_all(row, piece, |known| Box::new(media::damaged_sectors(known, longest).into_iter()));
}

fn files(row: &mut Row, _: Size, piece: &Piece) {
    row.what = "missing, empty, swapped, rolled back, foreign or unknown, singly and in pairs".into();
    probe_all(row, piece, |known| {
        let single = media::damaged_files(known);
        let pairs = single.iter().enumerate().flat_map(|(n, one)| {
            single[n + 1..].iter().filter(|two| !two.meets(one)).map(|two| one.with(two))
        });
        let all: Vec<_> = single.iter().cloned().chain(pairs).collect();
        Box::new(all.into_iter().map(move |damage| (damage.what.clone(), damage.on(&known.image))))
    });
}

/// Runs sequences and explores the crashes of each.
fn sequences(row: &mut Row, piece: &Piece, texts: impl Iterator<Item = String> + Send) {
    let bounds = Bounds { max_subset_units: 5, omissions: 1, ..Bounds::default() };
    let seed = row.seed.of_case(0);
    row.run(piece, texts, |number, text| {
        let (sequence, _) = parse_replay(&text).expect("it is well-formed");
        let run = execute(&sequence);
        let (counters, found) =
            all_failures(&run, &bounds, Sink::new(seed, number)).expect("nobody stops the exploration");
        let mut tally = crashes(&counters);
        tally["cases"] += 1;
        for wrong in &run.wrong {
            tally["silent"] += u64::from(wrong.silent);
            tally["false_alarms"] += u64::from(wrong.false_alarm);
        }
        for found in found {
            let (id, violation) = (replay_id(&found), found.violation);
            tally.tell(format!("{id}: {}: {}", violation.property, violation.text));
        }
        tally
    });
}

fn merges(row: &mut Row, size: Size, piece: &Piece) {
    let runs = size.pick(300, 100_000);
    row.what = format!(
        "{runs} runs with power loss at every step of a segment rewrite: with concurrent truncations and readers, \
         after corruption, repeated, and with a failing call or fsync"
    );
    let mut random = Random::new(row.seed.0);
    let run = |n: u32| {
        let [scatter, first, second, error] = [(); 4].map(|()| random.salt());
        let rest = match n % 4 {
            0 => format!("merge.{first},scatter.{second},merge.{error},reopen.0"),
            1 => format!("fail-merge.{},merge.0", 192 | first),
            2 => format!("errno.{error},fail-merge.{},merge.0", first % 40),
            _ => format!("merge.0,scatter.{second},rot.{},merge.0,reopen.0,merge.0", 128 | error),
        };
        format!("scatter.{scatter},{rest}")
    };
    sequences(row, piece, (0..runs).map(run));
}

fn shrinking(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "after segments, the state or a frame have grown, the store shrinks with ample space, with 0 to 240 free \
                blocks, and with each of 32 calls failing; power loss at every step"
        .into();
    let after = size.pick(&[""][..], &["", ",grow.3", ",no-space.0", ",close.0", ",merge.0,backup.5"]);
    let salts = || [0].into_iter().chain((64..=255).step_by(4));
    let shrunk = salts().flat_map(|salt| [0, 1, 3].map(|grown| format!("grow.{grown},shrink.{salt}")));
    sequences(row, piece, shrunk.flat_map(|first| after.iter().map(move |then| format!("{first}{then}"))));
}

fn mapped_reads(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "reads through mappings while segments are rewritten, recycled, corrupted and repaired; power loss at \
                every step"
        .into();
    let after = ["", ",compact.6,compact.7,rotate.0,rotate.1", ",rot.141,maintain.0", ",fail-merge.200"];
    let salts = row.seed.shifted(size.pick(5..8, 0..32), 32);
    sequences(row, piece, salts.flat_map(|salt| after.map(|then| format!("map.{salt}{then}"))));
}

fn growth(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "segments and the reserve grow with ample space, with 0 to 240 free blocks, and with each of 32 calls \
         failing; each page of a multi-part state header corrupted; power loss at every step"
        .into();
    let after =
        size.pick(&[""][..], &["", ",no-space.0", ",grow.2,close.0", ",compact.6,compact.7,rotate.0"]);
    // Use a stride, so that the first few cases cover every kind.
    let salts = || (0..4).chain([32]).chain((0..192).map(|n| 64 + n * 37 % 192));
    sequences(row, piece, after.iter().flat_map(|a| salts().map(move |salt| format!("grow.{salt}{a}"))));
}

fn sync_failure(row: &mut Row, size: Size, piece: &Piece) {
    row.what =
        "4 failure modes at each of 8 fsyncs in 8 operations, then a restart; power loss at every step"
            .into();
    let before = size.pick(&[""][..], &["", "rotate.0,", "publish.0,", "reopen.1,"]);
    let texts = before.iter().flat_map(|b| (0..=255).map(move |salt| format!("{b}fail-sync.{salt}")));
    sequences(row, piece, texts);
}

fn errors(row: &mut Row, size: Size, piece: &Piece) {
    let calls = size.pick(96, 512);
    row.what = format!(
        "7 error codes and short I/O, transient and persistent, at the first {calls} calls of 8 operations, then a \
         restart and power loss"
    );
    let one_call = |call| {
        (0..16).flat_map(move |error| {
            (0..8).map(move |inner| {
                let (errno, fail) = (call / 32 * 16 + error, call % 32 * 8 + inner);
                format!("errno.{errno},fail.{fail}")
            })
        })
    };
    sequences(row, piece, (0..calls).flat_map(one_call));
}

fn two_errors(row: &mut Row, size: Size, piece: &Piece) {
    let runs: u64 = size.pick(6_000, 100_000);
    row.what =
        format!("{runs} pairs of errors at two calls of one of 8 operations, then a restart and power loss");
    let mut random = Random::new(row.seed.0);
    let pair = |_| {
        let (first, second) = (random.below(3) << 4 | random.below(8), random.salt());
        format!("errno.{first},second-errno.{second},fail.{}", random.salt())
    };
    sequences(row, piece, (0..runs).map(pair));
}

fn stalled(row: &mut Row, _: Size, piece: &Piece) {
    row.what =
        "each write and fsync hangs in turn; the application waits, abandons the store or is killed".into();
    row.run(piece, stalls(), |_, (nth, answer)| match stall(nth, answer) {
        None => Tally::of(COUNTED),
        Some(wrong) => case(wrong.first().map_or(Ok(()), |wrong| {
            let name = if wrong.false_alarm { "false_alarms" } else { "silent" };
            Err((name, format!("call {nth} hangs, {answer:?}: {}: {}", wrong.property, wrong.text)))
        })),
    });
}

/// The cases of 3 replicas come first, then those of 5.
fn heal(row: &mut Row, size: Size, piece: &Piece) {
    let begun = Instant::now();
    let [three, of] = [3, 5].map(replicas::all_cases);
    let five = size.pick(50_000, of);
    for (replicas, from, to) in [(3, 0, three), (5, three, three + five)] {
        if (from..to).contains(&row.next) {
            let limit = piece.limit.map(|limit| limit.saturating_sub(begun.elapsed()));
            let rest = Piece { jobs: piece.jobs, first: row.next - from, limit };
            let healed = replicas::run(replicas, to - row.next, row.seed.0, &rest, |_| {});
            row.next = from + healed["next"];
            row.tally["silent"] += healed["wrong"];
            row.tally.add(healed);
        }
    }
    row.finished = row.next == three + five;
    let tried = row.next.saturating_sub(three);
    row.what = format!("every corruption pattern of 4 entries on 3 replicas; {tried} of {of} on 5");
}

fn transfers(row: &mut Row, size: Size, piece: &Piece) {
    row.what =
        "snapshots between two stores: chunks dropped, duplicated, reordered, corrupted and shared; failing \
         calls; power loss on either store at every step"
            .into();
    let seed = row.seed;
    run_lives(
        row,
        piece,
        (0..size.pick(100, 20_000)).map(|number| Preset::Transfer.life(seed.of_case(number))),
    );
}

fn lost_stores(row: &mut Row, size: Size, piece: &Piece) {
    row.what =
        "Raft clusters of 3 and 5 nodes whose disks are emptied, rolled back or swapped, then replaced"
            .into();
    let seed = row.seed;
    row.run(piece, 0..size.pick(4_000, 1_000_000), |_, number| {
        case(replacement::finding(seed.of_case(number)).map_or(Ok(()), Err))
    });
}

/// The number of kills for each store. Each store has its own seed.
const KILLS: u64 = 500;

fn kill(row: &mut Row, size: Size, piece: &Piece) {
    let begun = Instant::now();
    let stores = size.pick(1, 200);
    row.what =
        "a real process whose directory is sometimes renamed; a tenth of the kills aim at recovery".into();
    while row.next < stores {
        row.next += 1;
        let cycles = KILLS;
        let segment_bytes = 1 << 20;
        let seed = row.seed.of_case(row.next);
        match kill::run(&kill::Settings { cycles, dir: None, segment_bytes, seed, bug: None }, |_| {}) {
            Ok(mut kills) => {
                row.tally["cases"] += kills["cycles"];
                row.tally["silent"] += kills["lost"] + kills["resurrected"] + kills["strayed"];
                row.tally["panics"] += kills["failures"];
                kills
                    .findings
                    .iter_mut()
                    .for_each(|finding| finding.insert_str(0, &format!("seed {seed}: ")));
                row.tally.add(kills);
            }
            Err(e) => row.harness_is_broken(e),
        }
        if piece.limit.is_some_and(|limit| begun.elapsed() >= limit) {
            break;
        }
    }
    row.finished = row.next == stores;
}

fn full_disk(row: &mut Row, size: Size, piece: &Piece) {
    let votes = size.pick(1_000_000, 10_000_000);
    row.what = format!(
        "0 to 255 free blocks of 512 bytes, then entries, votes, snapshots and a restart; {votes} votes on a full disk"
    );
    let before =
        size.pick(&["", "rotate.0,"][..], &["", "rotate.0,", "publish.0,", "rotate.0,compact-owned.1,"]);
    let texts = before.iter().flat_map(|b| (0..=255).map(move |blocks| format!("{b}no-space.{blocks}")));
    sequences(row, piece, texts);
    if row.finished {
        row.tally.add(bytes::votes_on_a_full_disk(votes));
    }
}
