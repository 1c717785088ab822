//! One plan for each way in which a supervisor has lost data or service. The group must serve afterwards, with no excuse.

mod platform;
mod seeds;

use clap::ValueEnum;
use seawall_cluster::{
    Change, Config, Damage, Encoding, Event, Excuse, Exit, Framework, Home, MessageFaults, Plan, Report,
    SnapshotSource, SpaceCheck, Step, Target, When, Who, run,
};

use crate::assert_passed;

const WRITE: Step = Step::Write { count: 3, bytes: 500 };
const OPENRAFT: &[Framework] = &[Framework::Openraft09, Framework::Openraft010];
const PAUSE: Step = Step::Wait(4000);

fn stop(who: Who, down_ms: u64) -> Step {
    Step::Stop { who, exit: Exit::Clean, when: When::Now, down_ms }
}

fn scrub_late(config: &mut Config) {
    config.scrubs_late = true;
}

fn keep_raft(config: &mut Config) {
    config.nodes.iter_mut().for_each(|habits| habits.keeps_raft = true);
}

/// Runs the steps on each framework. `effect` shows that they have reached the case.
fn check(voters: u64, configure: impl Fn(&mut Config), steps: &[Step], effect: Event) {
    check_on(Framework::value_variants(), voters, configure, steps, effect);
}

fn check_on(
    frameworks: &[Framework],
    voters: u64,
    configure: impl Fn(&mut Config),
    steps: &[Step],
    effect: Event,
) {
    for framework in frameworks {
        let mut config = Config::plain(*framework, voters);
        configure(&mut config);
        let report = run(&Plan { config, steps: steps.into() }, true);
        assert_passed(&report, &framework.to_string());
        let Report { events, trace, .. } = report;
        let has_served = events[&Event::GroupServed] >= 2
            && trace.iter().all(|line| !line.contains("does not serve") && !line.contains("Unwitnessed"));
        assert!(has_served && events.contains_key(&effect), "{}\n{framework}: {events:?}", trace.join("\n"));
    }
}

#[test]
fn a_live_state_is_not_taken_for_a_durable_snapshot() {
    let steps = [WRITE, PAUSE, stop(Who::All, 100), PAUSE, PAUSE, stop(Who::All, 100)];
    check(3, |config| config.snapshots = SnapshotSource::Live, &steps, Event::CleanExit);
}

#[test]
fn an_acknowledged_last_write_survives_its_damage() {
    let steps = [
        PAUSE,
        stop(Who::Follower(0), 4000),
        Step::Stop { who: Who::Follower(1), exit: Exit::Kill, when: When::Acknowledged, down_ms: 1000 },
        Step::Damage(Who::Same, Target::Newest(0), Damage::Bit),
        stop(Who::Leader, 24_000),
        Step::Wait(12_000),
    ];
    check(3, |_| (), &steps, Event::DurableTailLost);
    // The store no longer has the membership.
    let purged = [&[WRITE, PAUSE, Step::Snapshot(Who::All)][..], &steps].concat();
    check_on(
        OPENRAFT,
        3,
        |config| config.snapshots = SnapshotSource::LogOnly,
        &purged,
        Event::DurableTailLost,
    );
}

#[test]
fn copies_that_encode_differently_repair_a_cluster_without_an_intact_node() {
    let steps = [
        PAUSE,
        WRITE,
        PAUSE,
        stop(Who::All, 1000),
        Step::Damage(Who::Nodes(vec![1, 2]), Target::Committed(2), Damage::Bit),
        Step::Damage(Who::Others, Target::Committed(1), Damage::Bit),
    ];
    check(3, |config| config.encoding = Encoding::RandomNonce, &steps, Event::BitFlipped);
}

#[test]
fn a_leaders_state_machine_replaces_an_entry_that_no_running_peer_has() {
    let steps = [
        stop(Who::Follower(0), 60_000),
        WRITE,
        PAUSE,
        Step::Retire(Who::Follower(1)),
        Step::Damage(Who::Leader, Target::Committed(1), Damage::Bit),
        Step::Start(Who::Follower(0)),
    ];
    check(3, |_| (), &steps, Event::SnapshotSaved);
}

#[test]
fn an_uncommitted_corrupt_entry_does_not_block_two_voters() {
    let steps = [
        PAUSE,
        Step::Partition(Who::Leader),
        WRITE,
        Step::Wait(200),
        stop(Who::Same, 1000),
        Step::Damage(Who::Same, Target::Newest(0), Damage::Bit),
    ];
    check(2, |_| (), &steps, Event::BitFlipped);
    check(2, keep_raft, &steps, Event::BitFlipped);
    let compaction = [WRITE, PAUSE, Step::Snapshot(Who::All)];
    check(2, |_| (), &[&compaction[..], &compaction, &steps].concat(), Event::BitFlipped);
}

#[test]
fn two_voters_wait_for_a_founding_if_one_may_have_committed_a_corrupt_entry_alone() {
    let steps = vec![
        Step::Change(Who::Nodes(vec![2]), Change::MakeVoter),
        PAUSE,
        WRITE,
        PAUSE,
        Step::Snapshot(Who::All),
        Step::Partition(Who::Leader),
        WRITE,
        Step::Wait(200),
        stop(Who::Same, 1000),
        Step::Damage(Who::Same, Target::Newest(0), Damage::Bit),
        Step::Reconnect,
    ];
    let mut plan = Plan { config: Config { voters: 1, ..Config::plain(Framework::RaftRs, 2) }, steps };
    assert!(run(&plan, false).excuses.contains_key(&Excuse::MayBeCommitted));
    plan.steps.extend([Step::Wait(20_000), Step::Found(Who::Others)]);
    check_on(&[Framework::RaftRs], 2, |config| config.voters = 1, &plan.steps, Event::Founded);
}

#[test]
fn a_backup_that_is_older_than_the_corrupt_snapshots_repairs_them() {
    let mut steps = vec![
        WRITE,
        PAUSE,
        Step::Snapshot(Who::All),
        PAUSE,
        WRITE,
        PAUSE,
        WRITE,
        PAUSE,
        Step::BackUp(Who::All),
    ];
    steps.extend([WRITE, PAUSE, Step::Snapshot(Who::All), PAUSE, WRITE, PAUSE, stop(Who::All, 1000)]);
    steps.extend(std::iter::repeat_n(Step::Damage(Who::All, Target::Snapshot, Damage::Bit), 12));
    steps.push(Step::Restore(Who::Nodes(vec![3])));
    for habit in [|_: &mut Config| (), keep_raft] {
        let configure = |config: &mut Config| {
            config.kept_entries = 7;
            habit(config);
        };
        check(3, configure, &steps, Event::CaughtUp);
    }
}

#[test]
fn peers_without_a_supervisor_count_for_a_removal() {
    let unsupervised =
        |config: &mut Config| config.nodes[1..].iter_mut().for_each(|it| it.starts_unsupervised = true);
    let steps = [PAUSE, PAUSE, Step::Change(Who::Follower(1), Change::MakeLearner), PAUSE];
    check(3, unsupervised, &steps, Event::MembershipChanged);
}

#[test]
fn a_replacement_catches_up_over_slow_calls_of_limited_size() {
    let steps = [
        Step::Write { count: 1, bytes: 1200 << 10 },
        PAUSE,
        Step::Messages(MessageFaults { slow: 100, ..MessageFaults::default() }),
        Step::LoseDisk(Who::Follower(0)),
    ];
    check(3, |config| config.segment_bytes = 8 << 20, &steps, Event::CaughtUp);
}

#[test]
fn no_member_takes_a_part_of_a_corrupt_founders_old_log() {
    let steps =
        [WRITE, PAUSE, Step::Found(Who::Leader), Step::Damage(Who::All, Target::Committed(0), Damage::Bit)];
    for framework in Framework::value_variants() {
        let report = run(&Plan { config: Config::plain(*framework, 3), steps: steps.to_vec() }, true);
        assert_passed(&report, &framework.to_string());
        assert!(
            report.events.contains_key(&Event::Founded) && report.events.contains_key(&Event::BitFlipped)
        );
    }
}

#[test]
fn an_application_that_keeps_its_raft_serves_on_full_disks() {
    for check in [SpaceCheck::OwnData, SpaceCheck::PausingClients, SpaceCheck::FullLeader] {
        let mut config = Config::plain(Framework::Openraft09, 3);
        config.space_check = Some(check);
        keep_raft(&mut config);
        assert_passed(&run(&Plan { config, steps: vec![WRITE] }, true), &format!("{check:?}"));
    }
}

#[test]
fn a_disk_that_fills_while_a_step_waits_for_a_peer_is_compacted() {
    for seed in 0..8 {
        let mut config = Config::plain(Framework::Openraft09, 2);
        config.seed = seed;
        config.heeds_low_space = false;
        config.space_check = Some(SpaceCheck::OwnData);
        keep_raft(&mut config);
        let steps = vec![
            WRITE,
            Step::Messages(MessageFaults { slow: 100, lost: 30, ..MessageFaults::default() }),
            Step::Wait(4400),
            Step::Change(Who::Follower(0), Change::Remove),
            Step::Change(Who::Same, Change::Remove),
        ];
        assert_passed(&run(&Plan { config, steps }, true), &format!("seed {seed}"));
    }
}

#[test]
fn a_restored_founder_keeps_the_new_configuration() {
    const HOMES: [Home; 5] =
        [Home::Snapshot, Home::Durable, Home::Records, Home::External, Home::ExternalLive];
    // One of these backups has the founding entry, and no snapshot after it.
    for (wait_ms, home) in (1000..2500).step_by(250).flat_map(|ms| HOMES.map(|home| (ms, home))) {
        let mut config = Config::plain(Framework::RaftRs, 2);
        config.nodes[0].home = home;
        config.nodes.push(config.nodes[1]);
        let founder = || Who::Nodes(vec![1]);
        let steps = vec![
            WRITE,
            PAUSE,
            Step::Found(founder()),
            Step::Wait(wait_ms),
            Step::BackUp(founder()),
            PAUSE,
            Step::Restore(founder()),
        ];
        assert_passed(&run(&Plan { config, steps }, true), &format!("{home:?}, after {wait_ms} ms"));
    }
}

#[test]
fn a_whole_log_replaces_the_only_snapshot() {
    let damage = Step::Damage(Who::All, Target::Snapshot, Damage::Bit);
    let steps = [WRITE, PAUSE, Step::Snapshot(Who::All), PAUSE, stop(Who::All, 1000), damage];
    check_on(OPENRAFT, 1, |config| config.kept_entries = 1000, &steps, Event::BitFlipped);
}

#[test]
fn a_snapshot_that_raft_finds_corrupt_does_not_cost_the_state_machine() {
    let steps = [
        stop(Who::Follower(0), 600_000),
        WRITE,
        Step::Wait(20_000),
        Step::Snapshot(Who::Leader),
        PAUSE,
        Step::Retire(Who::Follower(1)),
        Step::Damage(Who::Leader, Target::Snapshot, Damage::Bit),
    ];
    check_on(OPENRAFT, 3, scrub_late, &steps, Event::SnapshotInstalled);
}

#[test]
fn a_busy_state_machine_is_saved_although_its_metrics_lag() {
    let burst = Step::Write { count: 60, bytes: 30 };
    let steps = [burst, Step::Wait(300), Step::Damage(Who::All, Target::Committed(1), Damage::Bit)];
    check_on(&[Framework::Openraft09], 1, |_| (), &steps, Event::SnapshotSaved);
}

#[test]
fn a_slow_peer_restores_a_last_write_that_has_left_no_trace() {
    let steps = [
        PAUSE,
        Step::Messages(MessageFaults { slow: 100, ..MessageFaults::default() }),
        Step::Stop { who: Who::Follower(0), exit: Exit::Kill, when: When::Acknowledged, down_ms: 200 },
        Step::Damage(Who::Same, Target::Newest(0), Damage::Zeroed),
    ];
    let large_sectors = |config: &mut Config| {
        config.unit = 4096;
        config.segment_bytes = 256 << 10;
    };
    check(2, large_sectors, &steps, Event::DurableTailLost);
}

#[test]
fn a_replacement_catches_up_although_a_kept_raft_purges_faster() {
    let busy = |config: &mut Config| {
        keep_raft(config);
        config.write_every_ms = Some(200);
        config.nodes.iter_mut().for_each(|habits| habits.snapshot_every = Some(4));
    };
    let slow = Step::Messages(MessageFaults { slow: 100, ..MessageFaults::default() });
    check_on(OPENRAFT, 3, busy, &[slow, Step::LoseDisk(Who::Follower(0))], Event::CaughtUp);
}

#[test]
fn the_last_copy_waits_for_room_for_its_snapshot() {
    let steps = [
        WRITE,
        PAUSE,
        Step::FillDisk(Who::All, 0),
        Step::Damage(Who::All, Target::Committed(1), Damage::Bit),
        PAUSE,
        PAUSE,
    ];
    check(1, |config| config.segment_bytes = 8 << 20, &steps, Event::SnapshotSaved);
}

#[test]
fn a_learner_restores_a_last_write_that_the_voters_have_cut() {
    let steps = [
        Step::Change(Who::Nodes(vec![2]), Change::MakeLearner),
        PAUSE,
        Step::Stop { who: Who::Nodes(vec![1]), exit: Exit::Kill, when: When::Acknowledged, down_ms: 2000 },
        Step::Damage(Who::Same, Target::Newest(0), Damage::Bit),
        Step::Wait(200),
        stop(Who::Others, 20_000),
        Step::Wait(9000),
    ];
    check_on(&[Framework::RaftRs], 2, |config| config.voters = 1, &steps, Event::DurableTailLost);
}

#[test]
fn a_peers_request_for_a_snapshot_does_not_end_the_last_copy_on_a_full_disk() {
    let steps = [
        WRITE,
        PAUSE,
        stop(Who::Follower(0), 4000),
        Step::FillDisk(Who::All, 0),
        Step::Damage(Who::All, Target::Committed(1), Damage::Bit),
        PAUSE,
        PAUSE,
    ];
    check_on(OPENRAFT, 2, |_| (), &steps, Event::SnapshotSaved);
}

/// Raft meets a full disk while its state machine is the last copy, whether or not the scrub has found the damage.
fn check_last_copy_on_a_full_disk(cause: &Step) {
    let steps = [
        WRITE,
        PAUSE,
        Step::FillDisk(Who::All, 0),
        Step::Damage(Who::All, Target::Committed(1), Damage::Bit),
        cause.clone(),
        PAUSE,
        PAUSE,
    ];
    // Node 2 streams its snapshots.
    let streamed = [&[Step::Change(Who::Nodes(vec![1]), Change::Remove), PAUSE, PAUSE][..], &steps].concat();
    for habit in [|_: &mut Config| (), scrub_late, keep_raft] {
        let configure = |config: &mut Config| {
            config.heeds_low_space = false;
            habit(config);
        };
        check_on(OPENRAFT, 1, configure, &steps, Event::Repaired);
        check_on(OPENRAFT, 2, configure, &streamed, Event::Repaired);
    }
}

#[test]
fn a_snapshot_that_does_not_fit_does_not_end_the_last_copy() {
    check_last_copy_on_a_full_disk(&Step::Snapshot(Who::All));
}

#[test]
fn an_append_that_does_not_fit_does_not_end_the_last_copy() {
    check_last_copy_on_a_full_disk(&Step::Write { count: 60, bytes: 3000 });
}

#[test]
fn a_durable_state_machine_replaces_a_corrupt_entry_or_snapshot() {
    for target in [Target::Committed(1), Target::Snapshot] {
        let steps = [
            Step::Snapshot(Who::All),
            WRITE,
            PAUSE,
            stop(Who::All, 1000),
            Step::Damage(Who::All, target, Damage::Bit),
        ];
        check_on(
            &[Framework::RaftRs],
            1,
            |config| config.nodes[0].home = Home::Records,
            &steps,
            Event::BitFlipped,
        );
    }
}

#[test]
fn a_backup_that_was_taken_during_a_bootstrap_takes_a_peers_first_state() {
    let report = run(&Plan::draw(Framework::RaftRs, 23_006_196), false);
    assert_passed(&report, "seed 23006196");
    // A lost write on the other voter would excuse an outage.
    assert!(!report.excuses.contains_key(&Excuse::AboveWatermark), "{}", report.trace.join("\n"));
}
