//! Mutation testing: shows that the checker catches every injected bug.
//!
//! Bugs in a specific feature go to that feature's test. For the rest, the search tries targeted and short
//! sequences, torn writes, crashes during recovery, corruption, and finally random sequences. Hints decide only where
//! to look first, never what to check. `unhinted` measures what is found without them.
//!
//! A test that reveals a bug is repeated on the unmodified engine as a control. Every search panics if that fails too.

mod hints;
pub(crate) mod unhinted;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::{Duration, Instant};

use seawall::vfs::mem::Image;
use seawall_format::frame::FrameKind;
use serde::Serialize;

use crate::campaign::{first_failure, minimise};
use crate::certificate::sequence_text;
use crate::execute::{execute, stall, stalls};
use crate::generate::Plan;
use crate::images::flip;
use crate::independent::kill;
use crate::inject::{Bug, Fault, Unchecked, with};
use crate::panics::{quiet_result, within};
use crate::sequence::Sequence;
use crate::simulator::presets::{Preset, mirror, round_numbers};
use crate::simulator::step::probe::Sample;
use crate::simulator::{Life, check};
use crate::sweeps::media::{Known, Outcome, damaged_files, damaged_sectors};
use crate::sweeps::{availability, misread, replicas};
use crate::tally::{each, seconds};
use crate::{backup, list, replacement};
use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::method::{Method, WEAKER};
pub use hints::hints;
use hints::sequences;

const OF_GROWTH: &[Bug] = &[
    Bug::FloorBeforeReserve,
    Bug::ReserveGivenUpFirst,
    Bug::ShortSegmentKept,
    Bug::StateOutgrowsReserve,
    Bug::RecoveryTakesShortest,
    Bug::AllocatedWithHoles,
    Bug::PartsWithoutParity,
    Bug::PartsNotRebuilt,
];
const OF_RECORDS: &[Bug] = &[Bug::CarryForgetsRecords, Bug::RefusedRecordKept, Bug::RecordWithoutFeature];
const OF_COMPRESSION: &[Bug] = &[
    Bug::DictionaryNameNotSynced,
    Bug::DictionaryTrusted,
    Bug::DictionaryNotRestored,
    Bug::MarkerNotEscaped,
    Bug::RepairNotCompressed,
];

/// Name fragments of bugs in the read path, which corruption reveals sooner than crashes do.
const OF_MEDIA: &str = "Unchecked Padding Foreign OneCarriedCopy Unseen RotTakenForTorn RotForgotten \
                        ShortChunk ZerosEndLog Forgiven DamageEndsRead HighWaterNotRaised TwinIgnored";

/// Bugs in repair, which the replica test catches.
const OF_REPLICAS: &[Bug] = &[Bug::RepairUnchecked, Bug::BlockedVotes, Bug::StaleDescription];

/// Bugs in node replacement, which the cluster test catches.
const OF_REPLACEMENT: &[Bug] =
    &[Bug::RecoveringVotes, Bug::RecoveringAppends, Bug::AnyEntryRejoins, Bug::TokenOfNode, Bug::OneToken];

/// Bugs in the rules for destroyed frames, which the availability test catches.
const OF_GAPS: &[Bug] = &[
    Bug::HistoryNotRepeated,
    Bug::TruncationInGapIgnored,
    Bug::VoteInGapIgnored,
    Bug::UnidentifiedGapIgnored,
    Bug::CatchUpKeepsVote,
    Bug::CatchUpKeepsSuffix,
    Bug::TailHeadersOverwritten,
];

/// Bugs that the simulator's random lives must catch.
const OF_LIVES: &[Bug] = &[
    Bug::TimelineIgnored,
    Bug::SeveralHolesRefused,
    Bug::IdleWatermarkLags,
    Bug::WatermarkTimerNotStarted,
    Bug::CatchUpSparesLastGroup,
    Bug::CatchUpRefusedWithSnapshot,
    Bug::PutAllSyncsLastOnly,
    Bug::RewriteFooterNotSynced,
    Bug::SalvageTrustsGap,
    Bug::SalvageIgnoresCopy,
    Bug::CheckpointSnapshotsNotSynced,
    Bug::MirrorTailNotTaken,
    Bug::MirrorFilesNotSupplied,
    Bug::MirrorReadsOneMember,
    Bug::GuardAcceptsFork,
    Bug::GuardRecordsWritten,
    Bug::SealedBeforeData,
    Bug::TruncationKeepsLastEntry,
    Bug::EarlierVoteReplacesLost,
    Bug::TwoLossesRefused,
    Bug::BlockSpreads,
    Bug::RepairOverwritesCopy,
];

/// How a bug was found.
#[derive(Clone, Debug, Serialize)]
pub struct Kill {
    /// The property that it violated.
    pub property: &'static str,
    /// The sequence or corruption that revealed it.
    pub by: String,
    /// How many operations the sequence has.
    pub operations: usize,
    /// The number of crash states or corrupted stores checked until then.
    pub states: u64,
    /// Which weaker methods would have found it with the same sequence.
    pub weaker: Vec<Method>,
}

/// The result for one bug.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// Its name.
    pub bug: &'static str,
    /// What it does.
    pub text: &'static str,
    /// How it was found; `None` if it survived.
    pub killed: Option<Kill>,
    /// Seconds taken.
    pub seconds: f64,
}

/// Bugs that another layer masks, so that no store reveals them. Each has a unit test in its own module.
pub const COVERED: &[(Fault, &str)] = &[
    (Fault::Bug(Bug::StaleChunkReused), "recovery removes leftover chunks before one can be reused"),
    (
        Fault::Unchecked(Unchecked::Evidence),
        "the hash chain protects every event but the newest, which a crash may tear anyway",
    ),
];

/// The bugs that must be found.
pub fn hunted() -> impl Iterator<Item = Fault> {
    Fault::named().filter(|bug| COVERED.iter().all(|(covered, _)| covered != bug))
}

/// Searches for each bug, calling `progress` with each result.
pub fn run(
    bugs: &[Fault],
    jobs: usize,
    seed: u64,
    limit: Duration,
    progress: impl FnMut(&Row) + Send,
) -> Vec<Row> {
    each(jobs, bugs.iter(), |bug| hunt(*bug, seed, limit), progress)
}

/// Like [`each`], but a failed control or any other panic becomes an error, which lists all of them.
pub(crate) fn try_each<W, R: Send>(
    jobs: usize,
    work: impl Iterator<Item = W> + Send,
    one: impl Fn(W) -> R + Sync,
    mut progress: impl FnMut(&R) + Send,
) -> anyhow::Result<Vec<R>> {
    let results =
        each(jobs, work, |item| quiet_result(|| one(item)), |done| done.iter().for_each(&mut progress));
    let failures: BTreeSet<_> = results.iter().filter_map(|done| done.as_ref().err()).collect();
    anyhow::ensure!(failures.is_empty(), "{}", list(failures, "; ", String::clone));
    Ok(results.into_iter().flatten().collect())
}

/// Asserts that a test of the unmodified engine found nothing.
pub(crate) fn control(failure: Option<impl Debug>) {
    if let Some(failure) = failure {
        panic!("the unmodified engine fails, so fix that first: {failure:?}");
    }
}

/// Searches for one bug.
#[must_use]
pub fn hunt(bug: Fault, seed: u64, limit: Duration) -> Row {
    let begun = Instant::now();
    let killed = BugSearch::new(bug, limit).search(seed);
    Row { bug: bug.name(), text: bug.text(), killed, seconds: seconds(begun, 100.0) }
}

/// Searches for a fault in three phases, each with this time limit: these sequences, some fixed ones with torn writes,
/// and these sequences with crashes during recovery.
#[must_use]
pub fn hunt_in(fault: Fault, sequences: &[Sequence], limit: Duration) -> Option<Kill> {
    let all = |nested| BugSearch::new(fault, limit).all(sequences.iter().cloned(), nested);
    all(0).or_else(|| BugSearch::new(fault, limit).torn()).or_else(|| all(1))
}

/// Searches for a fault in a mirror on which one call fails.
#[must_use]
pub fn hunt_in_mirror(fault: Fault, limit: Duration) -> Option<Kill> {
    // The control repeats the life that fails, so short lives make it cheap.
    let lives = (0..16).map(|part| mirror::single_errors(Sample::in_round(part, 16)));
    BugSearch::new(fault, limit).lives(lives)
}

/// Searches for a fault in the crash states of a resync and its rollback.
pub(crate) fn hunt_in_resync(fault: Fault, limit: Duration) -> Option<Kill> {
    BugSearch::new(fault, limit).lives(mirror::rollbacks(0))
}

/// Searches for a fault in the backup tests.
#[must_use]
pub fn hunt_in_backups(fault: Fault, cases: Vec<backup::Case>) -> Option<Kill> {
    BugSearch::new(fault, Duration::ZERO).lives(cases.into_iter().map(backup::Case::life))
}

struct BugSearch {
    fault: Fault,
    states: u64,
    end: Instant,
}

/// A run takes milliseconds, so one that takes this long is hung.
const HANG: Duration = Duration::from_secs(5);
/// The time limit for minimising a sequence.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The number of kill cycles for the renamed-directory test.
const MOVES: u64 = 20;

/// Returns the exploration bounds for the search.
fn bounds(nested_depth: u8) -> Bounds {
    Bounds { max_subset_units: 7, omissions: 1, nested_depth, ..Bounds::default() }
}

impl BugSearch {
    fn new(fault: Fault, limit: Duration) -> Self {
        Self { fault, states: 0, end: Instant::now() + limit }
    }

    fn late(&self) -> bool {
        Instant::now() > self.end
    }

    fn search(&mut self, seed: u64) -> Option<Kill> {
        match self.fault {
            Fault::Bug(bug) if OF_LIVES.contains(&bug) => return self.random_lives(seed),
            Fault::Bug(Bug::ResolvedAnew) => return self.moved(),
            Fault::Bug(Bug::GivenUpUnlocked) => return self.stalled(),
            Fault::Bug(Bug::TrailerWithTables) => return self.torn(),
            Fault::Bug(Bug::EvidenceAfterAct) => return self.all(hints(), 1),
            Fault::Bug(bug) if OF_REPLICAS.contains(&bug) => return self.replicas(),
            Fault::Once(FrameKind::Batch) => return self.gaps(),
            Fault::Bug(bug) if OF_GAPS.contains(&bug) => return self.gaps(),
            Fault::Bug(bug) if OF_REPLACEMENT.contains(&bug) => return self.replacement(),
            Fault::Bug(bug) if bug.name().starts_with("Backup") => {
                return self.lives(Preset::Backup.rounds(0, 1));
            }
            Fault::Bug(bug) if bug.name().starts_with("Merge") => {
                return self.all(sequences(hints::MERGES), 0);
            }
            Fault::Bug(bug) if bug.name().starts_with("Transfer") => return self.preset(Preset::Transfer, 0),
            Fault::Bug(bug) if OF_GROWTH.contains(&bug) => return self.all(sequences(hints::GROWTH), 0),
            Fault::Bug(bug) if OF_RECORDS.contains(&bug) => {
                return self.all(sequences(hints::RECORDS), 0);
            }
            Fault::Bug(bug) if bug.name().starts_with("Shrunk") || bug.name().starts_with("Mapped") => {
                return self.all(sequences(hints::SHRINK_OR_MAP), 0);
            }
            Fault::Bug(bug) if OF_COMPRESSION.contains(&bug) => {
                return self.all(sequences(hints::COMPRESSION), 0);
            }
            Fault::Believed => return self.misread(),
            Fault::Bug(bug) if bug.name().starts_with("Mirror") => {
                return self.lives(Preset::Mirror.rounds(0, 1));
            }
            _ => {}
        }
        let is_of_media = OF_MEDIA.split(' ').any(|part| self.fault.name().contains(part));
        if is_of_media && let Some(kill) = self.media() {
            return Some(kill);
        }
        let plan = Plan::new(seed, 2, 2);
        let short = (0..64).map(|number| plan.sequence(number));
        self.all(hints::first().chain(hints()).chain(short), 0)
            .or_else(|| self.torn())
            .or_else(|| self.all(hints(), 1))
            .or_else(|| if is_of_media { None } else { self.media() })
            .or_else(|| self.sampled(&plan))
    }

    /// Searches in the test of two replicas that repair each other.
    fn replicas(&mut self) -> Option<Kill> {
        let fault = self.fault;
        let finding = within(HANG, move || with(Some(fault), || replicas::first_finding(2))).ok()??;
        control(replicas::first_finding(2));
        Some(self.kill("P13", finding))
    }

    /// Searches in the availability test.
    fn gaps(&self) -> Option<Kill> {
        let failure = with(Some(self.fault), availability::first_failure)?;
        control(availability::first_failure());
        Some(self.kill(if failure.counter == "needless" { "P44" } else { "P13" }, failure.text))
    }

    /// Searches in the node replacement test.
    fn replacement(&self) -> Option<Kill> {
        (0..).take_while(|_| !self.late()).find_map(|seed| {
            let (_, finding) = with(Some(self.fault), || replacement::finding(seed))?;
            control(replacement::finding(seed));
            Some(self.kill("P31", finding))
        })
    }

    /// Searches in a preset's lives, from this seed on.
    fn preset(&mut self, preset: Preset, seed: u64) -> Option<Kill> {
        let end = self.end;
        self.lives((seed..).take_while(|_| Instant::now() <= end).map(|seed| preset.life(seed)))
    }

    /// Searches in the default lives and in those of single episodes, which get about the same time.
    fn random_lives(&mut self, seed: u64) -> Option<Kill> {
        const EPISODES_PER_LIFE: u64 = 8;
        let end = self.end;
        let round = |seed| {
            let episodes = round_numbers(seed, EPISODES_PER_LIFE).map(|seed| Preset::Episodes.life(seed));
            episodes.chain([Preset::All.life(seed)])
        };
        self.lives((seed..).take_while(|_| Instant::now() <= end).flat_map(round))
    }

    /// Searches in the transient read error test.
    fn misread(&self) -> Option<Kill> {
        misread::cases().find_map(|case| {
            let (_, finding) = with(Some(self.fault), || case.finding())?;
            control(case.finding());
            Some(self.kill("P30", finding))
        })
    }

    /// Searches in these lives of the simulator.
    fn lives(&mut self, lives: impl IntoIterator<Item = Life>) -> Option<Kill> {
        lives.into_iter().find_map(|life| {
            let wrong = with(Some(self.fault), || check(&life)).map(|states| self.states += states).err()?;
            control(check(&life).err());
            Some(self.kill(wrong.property, wrong.text))
        })
    }

    /// Searches in the kill test, which renames the directory of a running store.
    fn moved(&mut self) -> Option<Kill> {
        let finding = |bug| {
            let settings = kill::Settings { cycles: MOVES, dir: None, segment_bytes: 64 << 10, seed: 1, bug };
            kill::run(&settings, |_| {}).map(|tally| tally.findings.into_iter().next())
        };
        let found = finding(Some(self.fault)).ok()??;
        control(finding(None).transpose());
        Some(self.kill("P19", found))
    }

    /// Searches in the hung call test.
    fn stalled(&mut self) -> Option<Kill> {
        let find = || {
            stalls().find_map(|(nth, answer)| {
                let wrong = stall(nth, answer)?.into_iter().next()?;
                Some((wrong.property, format!("call {nth} hangs, {answer:?}: {}", wrong.text)))
            })
        };
        let (property, found) = with(Some(self.fault), find)?;
        control(find());
        Some(self.kill(property, found))
    }

    fn all(&mut self, mut sequences: impl Iterator<Item = Sequence>, nested: u8) -> Option<Kill> {
        sequences.find_map(|sequence| self.sequence(sequence, bounds(nested)))
    }

    fn sampled(&mut self, plan: &Plan) -> Option<Kill> {
        let end = self.end;
        let mut numbers = (plan.enumerated()..).take_while(|_| Instant::now() <= end);
        numbers
            .find_map(|number| self.sequence(plan.sequence(number), bounds(number.is_multiple_of(8).into())))
    }

    /// Tears every unit at every byte, also of what a recovery writes.
    fn torn(&mut self) -> Option<Kill> {
        let bounds = Bounds { tears: Tears::One, ..bounds(0) };
        sequences(hints::TORN).find_map(|sequence| self.sequence(sequence, bounds))
    }

    /// Runs a sequence with the bug. If it fails, minimises it and confirms that the correct engine passes.
    fn sequence(&mut self, sequence: Sequence, bounds: Bounds) -> Option<Kill> {
        if self.late() {
            return None;
        }
        let whole = Sequence { prefix_known: false, ..sequence };
        let (fault, steps) = (self.fault, whole.clone());
        let Ok(run) = within(HANG, move || with(Some(fault), || execute(&steps))) else {
            let text = format!("{}, which hangs", sequence_text(&whole));
            control_sequence(&whole, &bounds);
            return Some(Kill { operations: whole.steps.len(), ..self.kill("P22", text) });
        };
        let (found, states) = with(Some(fault), || first_failure(&run, &bounds))?;
        self.states += states;
        let property = found.violation.property;
        let small = within(TIMEOUT, move || with(Some(fault), || minimise(found, &bounds)).sequence);
        let small = small.unwrap_or(whole);
        control_sequence(&small, &bounds);
        let weaker = self.weaker(&small, bounds);
        Some(Kill { operations: small.steps.len(), weaker, ..self.kill(property, sequence_text(&small)) })
    }

    /// The weaker methods that find the bug too, with this sequence.
    fn weaker(&self, sequence: &Sequence, bounds: Bounds) -> Vec<Method> {
        let (fault, sequence) = (self.fault, sequence.clone());
        let finds = move || {
            let run = execute(&sequence);
            let found =
                |method: &Method| first_failure(&run, &Bounds { method: *method, ..bounds }).is_some();
            WEAKER.into_iter().filter(found).collect()
        };
        within(TIMEOUT, move || with(Some(fault), finds)).unwrap_or_default()
    }

    /// Corrupts stores that the buggy engine wrote, and recovers them with that engine.
    fn media(&mut self) -> Option<Kill> {
        let stores = || [Known::unclean(), Known::clean(), Known::merged()];
        let (faulty, sound) = (with(Some(self.fault), || quiet_result(stores)).ok()?, stores());
        // Cheapest first. Flipping every 67th bit quickly reaches every part of a frame.
        let searches: [Search; 4] = [
            |me, known, sound| me.coarse(known, sound, whole_files),
            |me, known, sound| me.flips(known, sound, 67),
            |me, known, sound| me.coarse(known, sound, |known| damaged_sectors(known, 4)),
            |me, known, sound| me.flips(known, sound, 1),
        ];
        searches.iter().find_map(|search| {
            faulty.iter().zip(&sound).find_map(|(known, sound)| search(self, known, sound))
        })
    }

    fn coarse(&mut self, known: &Known, sound: &Known, damage: fn(&Known) -> Damaged) -> Option<Kill> {
        let damages = with(Some(self.fault), || damage(known));
        // Apply the same corruption to the correct engine's store.
        let same: BTreeMap<String, Image> = damage(sound).into_iter().collect();
        for (what, image) in damages {
            if self.late() {
                return None;
            }
            if self.shows(known, &image, sound, same.get(&what)) {
                return Some(self.kill("P13", format!("{what}, in the store {}", known.name)));
            }
        }
        None
    }

    fn flips(&mut self, known: &Known, sound: &Known, stride: usize) -> Option<Kill> {
        for (file, content) in &known.image.files {
            for (page, _) in content.pages.from(0) {
                let first = page as u64 * 4096;
                let bits = (first..first + 4096).filter(|bit| bit / 8 < content.len);
                for bit in bits.skip(page % stride).step_by(stride) {
                    if self.late() {
                        return None;
                    }
                    let there = sound.image.files.get(file).is_some_and(|c| c.len > bit / 8);
                    let same = there.then(|| flip(&sound.image, file, bit));
                    if self.shows(known, &flip(&known.image, file, bit), sound, same.as_ref()) {
                        let by = format!("bit {bit} of {file} flipped, in the store {}", known.name);
                        return Some(self.kill("P13", by));
                    }
                }
            }
        }
        None
    }

    /// Returns whether a corruption reveals the bug: the buggy engine mishandles it or fails to notice it, and the
    /// correct engine does not. `same` is the correct engine's store with the same corruption, if that location exists
    /// in it.
    fn shows(&mut self, known: &Known, image: &Image, sound: &Known, same: Option<&Image>) -> bool {
        self.states += 1;
        let found = with(Some(self.fault), || known.probe(image.clone()));
        if found.is_wrong() {
            let failure = same.map(|image| sound.probe(image.clone())).filter(Outcome::is_wrong);
            control(failure.map(|outcome| (&sound.name, outcome)));
            return true;
        }
        found == Outcome::Exact
            && with(Some(self.fault), || !known.is_noticed(image))
            && same.is_none_or(|image| sound.is_noticed(image))
    }

    fn kill(&self, property: &'static str, by: String) -> Kill {
        Kill { property, by, operations: 1, states: self.states, weaker: Vec::new() }
    }
}

/// A search that corrupts the stores of the buggy and the correct engine in the same way.
type Search = fn(&mut BugSearch, &Known, &Known) -> Option<Kill>;

/// Corrupted images with their descriptions.
type Damaged = Vec<(String, Image)>;

fn whole_files(known: &Known) -> Damaged {
    damaged_files(known).into_iter().map(|damage| (damage.what.clone(), damage.on(&known.image))).collect()
}

/// Asserts that the unmodified engine passes a sequence.
fn control_sequence(sequence: &Sequence, bounds: &Bounds) {
    let failure = first_failure(&execute(sequence), bounds);
    control(failure.map(|(found, _)| (sequence_text(sequence), found.violation)));
}

#[test]
fn a_failure_of_the_unmodified_engine_fails_the_run() {
    for bug in [Bug::AckWithoutSync, Bug::RecoveringVotes].map(Fault::Bug) {
        // With the bug enabled around the search, the control has it too.
        let search = |bug| with(Some(bug), || hunt(bug, 1, Duration::from_secs(120)));
        let error = try_each(1, [bug].into_iter(), search, |_| ()).unwrap_err().to_string();
        assert!(error.starts_with("the unmodified engine fails"), "{error}");
    }
}
