//! One plan for each way in which a supervisor has lost data or service. The group must serve afterwards, with no excuse.

use clap::ValueEnum;
use seawall_cluster::{
    Change, Config, Damage, Encoding, Event, Exit, Framework, MessageFaults, Plan, Report, SnapshotSource,
    SpaceCheck, Step, Target, When, Who, run,
};

use crate::assert_passed;

const WRITE: Step = Step::Write { count: 3, bytes: 500 };
const PAUSE: Step = Step::Wait(4000);

fn stop(who: Who, down_ms: u64) -> Step {
    Step::Stop { who, exit: Exit::Clean, when: When::Now, down_ms }
}

fn keep_raft(config: &mut Config) {
    config.nodes.iter_mut().for_each(|habits| habits.keeps_raft = true);
}

/// Runs the steps on each framework. `effect` shows that they have reached the case.
fn check(voters: u64, configure: impl Fn(&mut Config), steps: &[Step], effect: Event) {
    for framework in Framework::value_variants() {
        let mut config = Config::plain(*framework, voters);
        configure(&mut config);
        let report = run(&Plan { config, steps: steps.into() }, true);
        assert_passed(&report, &framework.to_string());
        let Report { events, trace, .. } = report;
        let has_served =
            events[&Event::GroupServed] == 2 && trace.iter().all(|line| !line.contains("does not serve"));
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
    for check in [SpaceCheck::OwnData, SpaceCheck::FullLeader] {
        let mut config = Config::plain(Framework::Openraft09, 3);
        config.space_check = Some(check);
        keep_raft(&mut config);
        assert_passed(&run(&Plan { config, steps: vec![WRITE] }, true), &format!("{check:?}"));
    }
}

/// A snapshot is damaged just after it was saved, twice, and a manifest cannot be opened during a repair.
#[test]
fn faults_in_the_middle_of_a_repair_do_not_end_it() {
    for (framework, seed) in
        [(Framework::Openraft010, 21569), (Framework::Openraft010, 50182), (Framework::RaftRs, 50247)]
    {
        let plan = Plan::draw(framework, seed);
        assert_passed(&run(&plan, false), &plan.replay_command());
    }
}
