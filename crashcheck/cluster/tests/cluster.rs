//! Runs a few seeds and a script on each framework. The `seawall-cluster` command runs more.

mod regressions;

use clap::ValueEnum;
use seawall_cluster::{
    Config, Damage, Event, Excuse, Exit, Framework, Kind, Plan, Report, Step, Target, When, Who, run,
    run_script,
};

#[track_caller]
fn assert_passed(report: &Report, replay: &str) {
    if let Some(failure) = &report.failure {
        panic!("{}\n{failure}\n{replay}", report.trace.join("\n"));
    }
}

fn check_seeds(framework: Framework, count: u64) {
    (0..count).for_each(|seed| assert_seed_passes(framework, seed));
}

fn assert_seed_passes(framework: Framework, seed: u64) {
    let plan = Plan::draw(framework, seed);
    assert_passed(&run(&plan, false), &format!("replay: {}", plan.replay_command()));
}

#[test]
fn seeds_pass_on_raft_rs() {
    check_seeds(Framework::RaftRs, 20);
}

#[test]
fn seeds_pass_on_openraft_0_9() {
    check_seeds(Framework::Openraft09, 8);
}

#[test]
fn seeds_pass_on_openraft_0_10() {
    check_seeds(Framework::Openraft010, 8);
}

#[test]
fn a_seed_replays_exactly() {
    // openraft 0.9 has a `select!` whose order cannot be seeded.
    for framework in [Framework::RaftRs, Framework::Openraft010] {
        for seed in 3..6 {
            let plan = Plan::draw(framework, seed);
            assert_eq!(run(&plan, false), run(&plan, false), "{}", plan.replay_command());
        }
    }
}

/// Runs a seed of raft-rs that must still have this event so many times.
fn check_seed(seed: u64, event: Event, times: u64) {
    let plan = Plan::draw(Framework::RaftRs, seed);
    let report = run(&plan, false);
    assert_passed(&report, &plan.replay_command());
    assert!(report.events[&event] >= times);
}

#[test]
fn nodes_that_have_cut_a_write_wait_for_a_replacement_that_has_compacted_it() {
    check_seed(3_203_976, Event::DurableTailLost, 2);
}

#[test]
fn a_state_machine_is_refused_if_its_last_entries_vanished_while_all_peers_are_down() {
    check_seed(3_302_540, Event::DurableTailLost, 1);
}

#[test]
fn a_replaced_sole_voter_does_not_begin_again_next_to_an_empty_joiner() {
    check_seed(3_304_924, Event::DiskLost, 1);
}

#[test]
fn an_old_list_of_groups_does_not_vouch_for_a_peer_that_was_replaced_since() {
    check_seed(3_400_858, Event::SectorUnreadable, 1);
}

#[test]
fn two_replacements_do_not_vouch_for_each_other() {
    check_seed(3_401_137, Event::DiskLost, 3);
}

#[test]
fn a_restored_state_that_is_ahead_of_its_log_repairs_corrupt_snapshots() {
    check_seed(4_103_126, Event::BackupRestored, 1);
}

#[test]
fn the_end_of_a_term_is_recorded_although_the_next_leader_compacts_at_once() {
    check_seed(15_000_259, Event::IdleForkUndone, 1);
}

#[test]
fn a_cluster_is_founded_from_a_store_whose_log_manifest_was_trimmed() {
    assert_seed_passes(Framework::Openraft010, 30_002_638);
}

#[test]
fn a_leader_of_openraft_0_9_that_has_undone_its_own_promotion_need_not_campaign() {
    assert_seed_passes(Framework::Openraft09, 31_001_828);
}

/// Flips a bit in a committed entry on these nodes of three, while all are down.
fn corrupt_while_down(framework: Framework, who: Who) -> Report {
    let steps = vec![
        Step::Write { count: 3, bytes: 500 },
        Step::Wait(2000),
        Step::Stop { who: Who::All, exit: Exit::Clean, when: When::Now, down_ms: 5000 },
        Step::Damage(who, Target::Committed(1), Damage::Bit),
    ];
    let report = run(&Plan { config: Config::plain(framework, 3), steps }, false);
    assert_passed(&report, &framework.to_string());
    report
}

#[test]
fn an_outage_is_excused_only_without_a_copy() {
    for framework in Framework::value_variants() {
        let repairable = corrupt_while_down(*framework, Who::Nodes(vec![1, 2]));
        assert_eq!(repairable.events[&Event::BitFlipped], 2);
        assert_eq!(repairable.events[&Event::GroupServed], 2, "before and after the fault");
        let destroyed = corrupt_while_down(*framework, Who::All);
        assert_eq!(destroyed.excuses.get(&Excuse::NoCopy), Some(&1), "{framework}");
    }
}

#[test]
fn the_oracle_reports_an_intact_quorum_that_does_not_serve() {
    let report = run_script(Config::plain(Framework::RaftRs, 2), false, async |world| {
        // The oracle assumes that no link is cut.
        world.perform(Step::Partition(Who::Leader)).await;
        world.settle().await;
    });
    assert_eq!(report.failure.map(|failure| failure.kind), Some(Kind::Unavailable));
}

#[test]
fn a_failed_assertion_of_a_script_is_reported() {
    let report = run_script(Config::plain(Framework::RaftRs, 1), false, async |world| {
        assert_eq!(world.leader(1), None);
    });
    assert_eq!(report.failure.map(|failure| failure.kind), Some(Kind::Panic));
}
