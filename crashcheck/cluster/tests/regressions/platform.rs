//! Nodes that always start in the same way, on volumes that are wiped, reverted and cloned.

use seawall_cluster::{Change, Config, Event, Exit, Fork, Framework, Launch, Step, When, Who};

use super::{OPENRAFT, PAUSE, WRITE, check, check_on, stop};

const FRAMEWORKS: &[Framework] = &[Framework::RaftRs, Framework::Openraft010];

fn launch(launch: Launch) -> impl Fn(&mut Config) {
    move |config| {
        config.launch = launch;
        config.checks_peers = true;
        config.nodes.iter_mut().for_each(|habits| habits.always_bootstraps = true);
    }
}

fn node(id: u64) -> Who {
    Who::Nodes(vec![id])
}

/// All peers see that the image is old before these steps.
fn after_image(steps: &[Step]) -> Vec<Step> {
    [&[Step::Image(Who::All), stop(Who::All, 100), PAUSE, WRITE, PAUSE], steps].concat()
}

/// One follower misses a write, the other forgets it, and the leader is down.
fn forget_a_write(forget: Step) -> Vec<Step> {
    let crash = Step::Stop { who: Who::Leader, exit: Exit::Kill, when: When::Now, down_ms: 20_000 };
    vec![
        Step::Partition(Who::Follower(0)),
        WRITE,
        Step::Wait(300),
        forget,
        crash,
        Step::Reconnect,
        PAUSE,
        PAUSE,
    ]
}

#[test]
fn a_node_that_has_forgotten_a_write_does_not_elect_one_that_missed_it() {
    for (how, forget, effect) in [
        (Launch::Auto, Step::Revert(Who::Follower(1)), Event::VolumeReverted),
        (Launch::NewIfEmpty, Step::LoseDisk(Who::Follower(1)), Event::DiskLost),
        (Launch::Auto, Step::LoseDiskAndVouch(Who::Follower(1)), Event::DiskLost),
        (Launch::Auto, Step::DeleteReplica(Who::Follower(1)), Event::ReplicaRecreated),
        (Launch::NewIfEmpty, Step::DeleteReplica(Who::Follower(1)), Event::ReplicaRecreated),
    ] {
        check_on(FRAMEWORKS, 3, launch(how), &after_image(&forget_a_write(forget)), effect);
    }
}

/// The seed decides whether the application declares the new replica new.
#[test]
fn a_replica_that_has_met_a_witness_of_an_earlier_one_does_not_start_alone() {
    let steps = [
        PAUSE,
        WRITE,
        PAUSE,
        PAUSE,
        Step::DeleteReplica(Who::Follower(1)),
        stop(Who::Leader, 16_000),
        PAUSE,
        Step::Partition(node(1)),
        Step::Partition(node(2)),
        stop(Who::All, 200),
        PAUSE,
        PAUSE,
        Step::Reconnect,
    ];
    for seed in 0..6 {
        let configure = |config: &mut Config| {
            launch(Launch::Auto)(config);
            config.seed = seed;
        };
        check_on(FRAMEWORKS, 3, configure, &steps, Event::ReplicaRecreated);
    }
}

#[test]
fn a_young_group_that_is_declared_new_again_catches_up() {
    let steps = forget_a_write(Step::LoseDiskAndVouch(Who::Follower(1)));
    check_on(FRAMEWORKS, 3, launch(Launch::Auto), &steps, Event::DiskLost);
}

#[test]
fn a_restored_one_of_two_voters_recovers_from_the_other() {
    for snapshot in [Step::Wait(0), Step::Snapshot(Who::All)] {
        let steps =
            [WRITE, PAUSE, Step::BackUp(node(2)), WRITE, PAUSE, snapshot, PAUSE, Step::Restore(node(2))];
        check(2, launch(Launch::Auto), &steps, Event::BackupRestored);
    }
}

#[test]
fn one_of_two_voters_recovers_from_the_other() {
    let steps = after_image(&[Step::Revert(node(2)), PAUSE, PAUSE, WRITE, PAUSE, Step::LoseDisk(node(1))]);
    check_on(FRAMEWORKS, 2, launch(Launch::Auto), &steps, Event::VolumeReverted);
}

#[test]
fn a_peer_that_has_missed_a_catch_up_causes_no_second_one() {
    let steps = [Step::Retire(node(5)), Step::Revert(node(1)), Step::Wait(12_000), Step::Start(node(5))];
    check_on(FRAMEWORKS, 5, launch(Launch::Auto), &after_image(&steps), Event::VolumeReverted);
}

#[test]
fn a_clone_of_an_idle_leader_does_not_take_part() {
    check_on(FRAMEWORKS, 3, launch(Launch::Auto), &[PAUSE, Step::Clone(Who::Leader)], Event::MachineCloned);
}

#[test]
fn a_majority_serves_after_a_power_loss_of_all() {
    let blackout =
        Step::Stop { who: Who::All, exit: Exit::PowerLoss, when: When::Acknowledged, down_ms: 1000 };
    check_on(FRAMEWORKS, 3, launch(Launch::Auto), &[PAUSE, blackout, Step::Retire(node(1))], Event::Retired);
}

#[test]
fn two_replacements_start_a_new_group_while_the_third_node_is_down() {
    let catch_up = Step::Wait(12_000);
    let replace = [1, 2].map(|id| [Step::LoseDisk(node(id)), catch_up.clone()]).concat();
    let split = [Step::Retire(node(3)), stop(Who::All, 100), Step::Split];
    check_on(
        FRAMEWORKS,
        3,
        launch(Launch::Auto),
        &[&[PAUSE], &replace[..], &split].concat(),
        Event::GroupSplit,
    );
}

#[test]
fn a_founded_cluster_needs_only_a_majority() {
    let steps = [WRITE, PAUSE, Step::Found(node(1)), Step::Retire(node(3))];
    check_on(FRAMEWORKS, 3, launch(Launch::Auto), &steps, Event::Founded);
}

#[test]
fn a_voter_of_a_group_whose_id_was_used_again_stops_and_the_majority_serves() {
    let configure = |config: &mut Config| {
        launch(Launch::NewIfEmpty)(config);
        config.fork = Some(Fork::ReusedGroupId);
    };
    check_on(FRAMEWORKS, 3, configure, &[WRITE], Event::HistoryForked);
}

#[test]
fn a_reverted_or_wiped_quorum_yields_to_its_witness_until_the_right_volumes_are_back() {
    for (fork, nodes, voters) in [
        (Fork::RevertedMajority, 3, 3),
        (Fork::RevertedFollower, 3, 3),
        (Fork::WipedFirstMembers, 3, 1),
        (Fork::WipedFirstMembers, 5, 3),
        (Fork::RevertedFirstMembers, 3, 1),
        (Fork::WrongList, 3, 3),
    ] {
        let configure = |config: &mut Config| {
            launch(Launch::Auto)(config);
            config.fork = Some(fork);
            config.voters = voters;
        };
        check_on(FRAMEWORKS, nodes, configure, &[WRITE], Event::VolumesReturned);
    }
}

#[test]
fn a_minority_that_has_gone_on_alone_without_a_write_catches_up_by_itself() {
    for (fork, nodes, voters) in
        [(Fork::RevertedFirstMembers, 3, 1), (Fork::WipedFirstMembers, 5, 2), (Fork::WrongList, 3, 3)]
    {
        let configure = |config: &mut Config| {
            launch(Launch::Auto)(config);
            config.fork = Some(fork);
            config.is_fork_idle = true;
            config.voters = voters;
        };
        check(nodes, configure, &[WRITE], Event::IdleForkUndone);
    }
}

#[test]
fn a_member_that_was_away_through_many_elections_and_a_compaction_is_admitted() {
    let steps = [
        PAUSE,
        Step::Retire(node(3)),
        Step::Elections(70),
        Step::Snapshot(Who::All),
        PAUSE,
        Step::Start(node(3)),
    ];
    check_on(&[Framework::RaftRs], 3, launch(Launch::Auto), &steps, Event::LeaderRestarted);
}

#[test]
fn a_node_that_was_removed_many_elections_ago_is_not_taken_for_another_history() {
    let steps = [
        PAUSE,
        Step::Retire(node(3)),
        Step::Change(node(3), Change::Remove),
        Step::Elections(20),
        Step::Snapshot(Who::All),
        PAUSE,
        Step::Start(node(3)),
        PAUSE,
        PAUSE,
    ];
    check_on(&[Framework::RaftRs], 3, launch(Launch::Auto), &steps, Event::RemovedNodeStopped);
}

#[test]
fn a_fork_that_ends_just_after_its_elections_is_noticed() {
    for seed in 0..4 {
        let configure = |config: &mut Config| {
            launch(Launch::Auto)(config);
            config.fork = Some(Fork::AfterElections);
            config.seed = seed;
        };
        check_on(OPENRAFT, 3, configure, &[WRITE], Event::HistoryForked);
    }
}
