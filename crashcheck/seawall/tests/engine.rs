//! Tests the explorer: the mix of generated steps, reproducible findings, and the detection of injected bugs.

use std::collections::BTreeMap;
use std::time::Duration;

use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::replay::replay;
use seawall_check::campaign::{crash_failure, first_failure};
use seawall_check::certificate::{parse_replay, sequence_text};
use seawall_check::execute::{CORRUPTIONS, Corruption, CorruptionTarget, Run, execute};
use seawall_check::generate::Plan;
use seawall_check::images::flip;
use seawall_check::inject::{Bug, Fault, Unchecked, with};
use seawall_check::mutants::{hints, hunt};
use seawall_check::op::Group::{A, B};
use seawall_check::op::{Action, Compaction, EIO, Leader, Op, sequence};
use seawall_check::sequence::Sequence;
use seawall_check::step::{self, Kind};
use seawall_check::subject::EngineSubject;
use seawall_check::sweeps::media::{FileDamage, Known, Outcome, damaged_files};
use seawall_check::sweeps::replicas;
use seawall_check::tally::Piece;

#[test]
fn every_step_kind_is_generated_and_30_percent_are_structural() {
    let plan = Plan::new(3, 2, 2);
    let steps = (plan.enumerated()..plan.enumerated() + 4000).flat_map(|n| plan.sequence(n).steps);
    let mut counts: BTreeMap<Kind, u64> = BTreeMap::new();
    steps.for_each(|s| *counts.entry(s.kind).or_default() += 1);
    let all: u64 = counts.values().sum();
    for (kind, count) in &counts {
        println!("{:14} {:5.1} %", kind.name(), *count as f64 * 100.0 / all as f64);
    }
    assert!(Kind::ALL.iter().all(|k| counts.contains_key(k)), "some kind is never produced");
    let structural: u64 = counts.iter().filter(|(k, _)| k.is_structural()).map(|(_, n)| n).sum();
    println!("structural     {:5.1} %", structural as f64 * 100.0 / all as f64);
    assert!(structural * 100 >= all * 30);
}

/// With 4,096-byte alignment the second frame does not fit in the segment, and is written after the first.
#[test]
fn an_overlap_leaves_nothing_queued() {
    let run = execute(&parse_replay("4096:stall.182,overlap.160,reopen.31").unwrap().0);
    assert!(run.wrong.is_empty(), "{:?}", run.wrong);
}

/// Skips crash exploration, which leaves time for many more sequences and so for rare combinations of steps.
#[test]
fn sampled_sequences_pass_without_crash_exploration() {
    let plan = Plan::new(1, 1, 2);
    let default = if cfg!(debug_assertions) { 100 } else { 500 };
    let count = std::env::var("SEAWALL_SEQUENCES").map_or(default, |count| count.parse().unwrap());
    let sampled = (plan.enumerated()..).take(count).map(|number| plan.sequence(number));
    let once_failed = [
        "4096:grow.42",
        "rot.169,rot.28",
        "grow.52,stall.27,rotate.93,interrupt.49,read-error.18,crowd.188,overwrite.101,truncate.51,rotate.113",
        "grow.39,restarts.133",
        "fail-merge.131,compact-owned.69,rot.224,compact-owned.238,compact.108,fail.237",
        "rot.137,publish.55,merge.102,fail.133",
        "compact.156,rot.174,publish.23,no-space.28",
        "grow.62,storm.49,maintain.229,rotate.253,overlap.208,restarts.20,commit.189,merge.144",
        "4096:rot.137,fail-sync.243",
        "fail.244,rotate.161,fail.214,overlap.8,group.75,short-write.233",
        "rotate.64,rot.187,rotate.52,rotate.12,truncate.136,no-space.49",
    ];
    let once_failed = once_failed.map(|text| parse_replay(text).unwrap().0);
    let runs = once_failed.into_iter().chain(sampled).map(|sequence| execute(&sequence));
    let told = |run: Run| Some(format!("{}: {}", sequence_text(&run.sequence), run.wrong.first()?.text));
    assert_eq!(runs.filter_map(told).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn reporting_a_corrupt_frame_is_no_false_alarm_after_its_entry_was_truncated() {
    check(&parse_replay("reopen.0,rot.184,maintain.175").unwrap().0, &Bounds::default());
}

/// The disk stays full through every restart of the step.
#[test]
fn a_corrupt_store_opens_on_a_full_disk() {
    for corrupt in CORRUPTIONS.iter().map(|&(file, how)| Op::Corrupt(file, how)) {
        for ops in [0, 2, 9].map(|free_blocks| [corrupt, Op::FillDisk { free_blocks }, Op::Close]) {
            let run = execute(&sequence(&ops));
            assert!(run.wrong.is_empty(), "{ops:?}: {:?}", run.wrong);
        }
    }
    let identity = Op::Corrupt(CorruptionTarget::First("IDENTITY"), Corruption::Flips(40));
    for ops in
        [&[Op::CorruptHeaderOnFullDisk { segment: 0 }][..], &[identity, Op::FillDisk { free_blocks: 0 }]]
    {
        let run = with(Some(Fault::Bug(Bug::DamageNeedsRoom)), || execute(&sequence(ops)));
        assert!(!run.wrong.is_empty(), "{ops:?}: an open that was refused went unnoticed");
    }
}

#[test]
fn sequences_have_a_text_form() {
    let others = ["4096:append.0", "4096:3:!vote.1"].map(str::to_owned);
    for text in hints().map(|hint| sequence_text(&hint)).chain(others) {
        let (sequence, id) = parse_replay(&text).unwrap();
        assert_eq!((sequence_text(&sequence), id), (text, None));
    }
    assert!(step::parse("append.0,fly.1").is_err());
    assert!(parse_replay("append.0@nonsense").is_err());
}

#[test]
fn typed_operations_have_a_replay_form() {
    let text = |ops: &[Op]| sequence_text(&sequence(ops));
    let fail = Op::Fail { during: Action::Rotate, call: 3, error: EIO };
    let fail_from = Op::FailFrom { during: Action::Open, call: 42, error: EIO };
    assert_eq!(text(&[Op::Rotate(A), fail]), "rotate.0,fail.26");
    assert_eq!(text(&[fail_from, fail_from, fail]), "errno.24,fail.81,fail.81,errno.0,fail.26");
}

#[test]
fn a_run_repeats_byte_for_byte() {
    let plan = Plan::new(8, 2, 4);
    for number in plan.enumerated()..plan.enumerated() + 30 {
        let sequence = plan.sequence(number);
        let (first, second) = (execute(&sequence), execute(&sequence));
        assert_eq!(first.image, second.image, "{}", sequence_text(&sequence));
        assert_eq!(first.trace, second.trace, "{}", sequence_text(&sequence));
    }
}

#[track_caller]
fn check(sequence: &Sequence, bounds: &Bounds) {
    let failure = first_failure(&execute(sequence), bounds);
    assert!(failure.is_none(), "{:?}: {failure:?}", sequence_text(sequence));
}

#[test]
fn the_engine_passes_short_sequences() {
    let bounds = Bounds { max_subset_units: 6, omissions: 1, ..Bounds::default() };
    for sequence in [
        sequence(&[]),
        sequence(&[Op::Append { group: A, entries: 1 }]),
        sequence(&[Op::Batch, Op::Vote(B)]),
        sequence(&[Op::Overwrite]),
        sequence(&[Op::Publish { group: A, bytes: 200 }]),
        sequence(&[Op::Compact(A, Compaction::TwoBatches)]),
        sequence(&[Op::Install(B, Leader::Ahead)]),
        sequence(&[Op::Overlap(&[])]),
        sequence(&[Op::Stall]),
        sequence(&[Op::Crowd { batches: 2 }]),
        sequence(&[Op::CorruptHeaderOnFullDisk { segment: 0 }]),
        sequence(&[Op::CreateGuest, Op::End]),
        Sequence { unit: 4096, ..sequence(&[Op::Rotate(A)]) },
    ] {
        check(&sequence, &bounds);
    }
}

/// Regression: a crash tore the footer that a recovery wrote, leaving a valid trailer over an incomplete table.
#[test]
#[cfg_attr(debug_assertions, ignore = "takes minutes unoptimised; the gate runs it with --release")]
fn a_torn_footer_is_never_trusted() {
    let bounds = Bounds { nested_depth: 1, tears: Tears::One, ..Bounds::default() };
    check(&Sequence { from_nothing: true, ..sequence(&[]) }, &bounds);
    check(&sequence(&[Op::Reopen]), &bounds);
}

/// Findings in the form in which they were printed for replay, each with the bug that it exposed.
#[test]
fn regression_sequences_pass() {
    let bounds = Bounds { max_subset_units: 5, omissions: 1, ..Bounds::default() };
    for (text, wrong) in [
        ("errno.8,fail.24", "a preallocated segment was used before its length was durable"),
        ("record.193,record.2", "a record relied on a feature whose directory sync had failed"),
        ("errno.16,fail.81", "a segment with no valid start was trusted for where another one ends"),
        ("vote.57,install.62,read-error.144", "one failed read made a manifest count as missing"),
        ("rot.131,fail.116", "a new high-water file named a segment with an unsynced state header"),
        ("end.108,compress.71", "the model of a restore kept a commit index below the snapshot"),
    ] {
        let (sequence, _) = parse_replay(text).unwrap();
        let failure = first_failure(&execute(&sequence), &bounds);
        assert!(failure.is_none(), "{text}: {wrong}: {failure:?}");
    }
    for (text, wrong) in [
        ("rot.191,large.28@0.0.15.k1", "the checker missed the sync of a recreated audit log"),
        ("vote.0@0.0.16.k2", "verify reported corruption when a crash lost a frame's first copy"),
        (
            "vote.0@0.0.16.k3/9.k8/2.k1/9.kf",
            "verify missed the records that a later recovery had copied forward",
        ),
    ] {
        let (sequence, id) = parse_replay(text).unwrap();
        let run = execute(&sequence);
        let bounds = Bounds::default();
        let found = replay(&EngineSubject::REPLAYED, &run, &bounds, &id.unwrap()).unwrap();
        assert!(found.violations.is_empty(), "{text}: {wrong}: {:?}", found.violations);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "takes minutes unoptimised; the gate runs it with --release")]
fn a_failed_open_of_a_corrupt_store_leaves_nothing_that_a_crash_exposes() {
    let bounds = Bounds { max_subset_units: 4, omissions: 1, nested_depth: 0, ..Bounds::default() };
    for (&(file, how), call) in CORRUPTIONS.iter().flat_map(|it| (0..64).map(move |call| (it, call))) {
        let (during, error) = (Action::Open, EIO);
        for fail in [Op::Fail { during, call, error }, Op::FailFrom { during, call, error }] {
            check(&sequence(&[Op::Corrupt(file, how), fail]), &bounds);
        }
    }
}

/// Corrupts the high-water file together with each other file.
#[test]
#[cfg_attr(debug_assertions, ignore = "takes minutes unoptimised; the gate runs it with --release")]
fn corruption_of_two_files_is_never_silent() {
    for known in [Known::clean(), Known::unclean()] {
        let damages = damaged_files(&known);
        let of_high = |d: &&FileDamage| d.what.starts_with("HIGHWATER");
        for high in damages.iter().filter(of_high) {
            for other in damages.iter().filter(|d| !d.meets(high)) {
                let both = high.with(other);
                let outcome = known.probe(both.on(&known.image));
                assert!(!outcome.is_wrong(), "{} in the store {}: {outcome:?}", both.what, known.name);
            }
        }
    }
}

#[test]
fn a_finding_is_replayed_by_its_id() {
    is_replayed(Bug::AckWithoutSync, Op::Append { group: A, entries: 1 });
    // This bug shows only in the trace of a recovery.
    is_replayed(Bug::EvidenceAfterAct, Op::AppendLarge { bytes: 1900 });
}

fn is_replayed(bug: Bug, op: Op) {
    let sequence = sequence(&[op]);
    let bounds = Bounds { nested_depth: 1, ..Bounds::default() };
    with(Some(Fault::Bug(bug)), || {
        let run = execute(&sequence);
        let (id, violation, _) = crash_failure(&run, &bounds, None).expect("the injected bug is found");
        let text = format!("{}@{id}", sequence_text(&sequence));
        let (again, id) = parse_replay(&text).unwrap();
        let run = execute(&again);
        let replayed = replay(&EngineSubject::REPLAYED, &run, &bounds, &id.unwrap()).unwrap();
        assert!(replayed.violations.iter().any(|v| v.property == violation.property), "{}", replayed.text);
    });
}

#[test]
fn injected_bugs_are_found_quickly() {
    for bug in [
        Fault::Bug(Bug::AckWithoutSync),
        Fault::Bug(Bug::AckBeforeSync),
        Fault::Bug(Bug::CarryForgetsRecords),
        Fault::Unchecked(Unchecked::Payload),
    ] {
        let row = hunt(bug, 1, Duration::from_secs(60));
        let kill = row.killed.unwrap_or_else(|| panic!("{} survived", row.bug));
        assert!(kill.operations <= 10, "{}: {} operations", row.bug, kill.operations);
    }
}

#[test]
fn corruption_outcomes_are_classified() {
    let known = Known::unclean();
    assert_eq!(known.probe(known.image.clone()), Outcome::Exact);
    let bit = |n| known.probe(flip(&known.image, "IDENTITY", n));
    assert!(!bit(100).is_wrong(), "{:?}", bit(100));
    // A store that lost batches without reporting it must be classified as silent.
    let other = Known::unclean();
    let mut shorter = execute(&sequence(&[Op::Batch])).image;
    shorter.files.retain(|_, c| c.len > 0);
    assert!(matches!(other.probe(shorter), Outcome::Silent(_)));
}

/// Two replicas must repair every entry of which one has an intact copy.
#[test]
fn replicas_repair_each_other() {
    let run = |first| replicas::run(2, 256, 1, &Piece { jobs: 2, first, limit: None }, |_| {});
    let whole = run(0);
    assert_eq!(whole.findings, Vec::<String>::new());
    // Each of an entry's two copies is intact or corrupt, so three of the four combinations are repairable.
    assert_eq!((whole["cases"], whole["healed"], whole["unavailable"]), (256, 81, 175));
    let part = run(200);
    assert_eq!((part["cases"], part["next"]), (56, 256), "a run must resume at the given case");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow unoptimised; the gate runs it with --release")]
fn a_run_corrupts_only_what_must_be_repairable() {
    for text in ["rot.240,no-space.25", "install.113,large.235,rot.142,reopen.0"] {
        check(&parse_replay(text).unwrap().0, &Bounds::default());
    }
}

#[test]
#[expect(deprecated, reason = "these are the names of release 7ededbd")]
fn released_names_still_work() {
    use seawall_check::planted::{Anew, Fault, PlantedVfs};
    #[expect(unused_imports, reason = "the paths only have to resolve")]
    use seawall_check::{amnesia::finding, kept::Kept, planted::PlantedFile, swept::Swept, truth::Marks};

    let _: PlantedVfs = PlantedVfs(seawall::vfs::mem::MemVfs::new().anew());
    assert!(Fault::planted().eq(Fault::named()));
}

#[test]
fn destroyed_sectors_cost_no_more_than_they_held() {
    assert!(
        seawall_check::sweeps::availability::first_failure()
            .inspect(|failure| println!("{failure:?}"))
            .is_none()
    );
}

#[test]
fn all_readers_agree_about_a_flipped_bit_in_a_footer() {
    let known = Known::clean();
    for (name, content) in known.image.files.iter().filter(|(name, _)| name.ends_with(".seg")) {
        for bit in (8 * (content.len - 512)..8 * content.len).step_by(61) {
            let outcome = known.probe_all_readers(flip(&known.image, name, bit));
            assert!(!outcome.is_wrong(), "bit {bit} of {name}: {outcome:?}");
        }
    }
}
