//! What the builder's users get without a call of their own.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use seawall::replica::Fault;
use seawall::vfs::mem::MemVfs;
use seawall_openraft::Intent;
use seawall_testkit::faults::Inject;
use seawall_testkit::state_machine::StateMachine;
use tokio::time::{sleep, timeout};

use super::nodes::{
    ALL, Lines, Link, Member, PATIENCE, config, eventually, long_line, members, open_store, write,
};
use super::{Builder, Types, confirm_leadership};

#[tokio::test(start_paused = true)]
async fn snapshots_are_stored_loaded_and_sent_to_a_replacement() {
    let link = Link::default();
    let cluster = link.start_cluster(&ALL).await;
    write(&cluster, "first").await;
    for member in &cluster {
        eventually("the line is applied", || member.lines.has("first")).await;
        member.compact().await;
    }
    let mut disks = Vec::new();
    for member in cluster {
        disks.push(link.kill(member).await);
    }
    disks[2] = MemVfs::new();
    let cluster =
        try_join_all(ALL.into_iter().zip(disks).map(|(id, disk)| link.start(id, disk, &ALL))).await.unwrap();
    assert!(cluster.iter().all(|member| member.lines.has("first")));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_from_the_leader_is_stored() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    let follower = cluster.remove((write(&cluster, "first").await + 1) % 3);
    let (id, disk) = (follower.id, link.kill(follower).await);
    write(&cluster, "missed").await;
    for member in &cluster {
        eventually("the line is applied", || member.lines.has("missed")).await;
        member.compact().await;
    }
    let follower = link.start(id, disk, &ALL).await.unwrap();
    eventually("the snapshot arrives", || follower.lines.has("missed")).await;
    let alone = Link::default().start_unsupervised(id, link.kill(follower).await, Intent::Restart).await;
    assert!(alone.unwrap().lines.has("missed"));
}

#[tokio::test(start_paused = true)]
async fn supervisors_can_be_added_node_by_node() {
    let link = Link::default();
    let starts = ALL.map(|id| link.start_unsupervised(id, MemVfs::new(), Intent::NewCluster));
    let mut cluster = try_join_all(starts).await.unwrap();
    cluster[0].raft.initialize(members(&ALL)).await.unwrap();
    write(&cluster, "before").await;
    for id in [1, 2] {
        let disk = link.kill(cluster.remove(0)).await;
        cluster.push(link.start(id, disk, &ALL).await.unwrap());
        write(&cluster, "meanwhile").await;
    }
    // Only the supervised node may lead, so it must call the one without the RPC.
    cluster[0].raft.runtime_config().elect(false);
    cluster[1..].iter().for_each(|member| member.raft.runtime_config().elect(true));
    let disk = link.kill(cluster.remove(0)).await;
    let leader = write(&cluster, "without the third").await;
    link.kill(cluster.remove(1 - leader)).await;
    let third = link.start_unsupervised(3, disk, Intent::Restart).await.unwrap();
    third.raft.runtime_config().elect(false);
    write(&cluster, "after").await;
    eventually("the third has the line", || third.lines.has("after")).await;

    let (supervisor, _) = cluster[0].supervised.as_ref().unwrap();
    eventually("the third is unprotected", || supervisor.status().unprotected_peers == [3]).await;
    let _third = link.start(3, link.kill(third).await, &ALL).await.unwrap();
    eventually("the third is protected", || supervisor.status().unprotected_peers.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_member_that_is_started_as_a_new_cluster_catches_up() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    let follower = cluster.remove((write(&cluster, "first").await + 1) % 3);
    sleep(Duration::from_secs(5)).await;
    let id = follower.id;
    link.kill(follower).await;
    let mut wiped = link.start_as(Intent::NewCluster, id, MemVfs::new(), &[]).await.unwrap();
    write(&cluster, "second").await;
    eventually("it has both lines", || wiped.lines.has("first") && wiped.lines.has("second")).await;
    assert!((&mut wiped.supervised.as_mut().unwrap().1).now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn an_empty_store_that_was_found_stale_does_not_start_without_its_peers() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    let follower = cluster.remove((write(&cluster, "first").await + 1) % 3);
    sleep(Duration::from_secs(5)).await;
    let id = follower.id;
    let disk = MemVfs::new();
    link.kill(follower).await;
    // One member is a witness, but cannot let it catch up.
    link.kill(cluster.remove(0)).await;
    let start = link.start_as(Intent::NewCluster, id, disk.clone(), &[]);
    assert!(timeout(PATIENCE / 4, start).await.is_err());
    let error = Link::default().start(id, disk.copy(), &[]).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{error}");
}

#[tokio::test(start_paused = true)]
async fn raft_sends_nothing_to_a_node_with_another_history() {
    let (link, other_link) = (Link::default(), Link::default());
    let (mut cluster, others) = (link.start_cluster(&ALL).await, other_link.start_cluster(&ALL).await);
    write(&others, "theirs").await;
    let follower = cluster.remove((write(&cluster, "ours").await + 1) % 3);
    let id = follower.id;
    link.kill(follower).await;
    sleep(Duration::from_secs(5)).await;
    let mut stranger = other_link.routes()[&id].clone();
    stranger.requests = 0;
    link.routes().insert(id, stranger);
    write(&cluster, "ours too").await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(link.routes()[&id].requests, 0);

    // A proxy may answer that the RPC does not exist.
    link.routes().get_mut(&id).unwrap().supervisor = None;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(link.routes()[&id].requests, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_at_the_address_of_another_is_not_counted_twice() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&[1, 2, 3, 4, 5]).await;
    let leader = cluster.remove(write(&cluster, "first").await);
    let follower = cluster.remove(0);
    let gone = cluster[0].id;
    for member in cluster {
        link.kill(member).await;
    }
    sleep(Duration::from_millis(300)).await;
    let route = link.routes()[&follower.id].clone();
    link.routes().insert(gone, route);
    let written = timeout(Duration::from_secs(10), leader.raft.client_write("on two of five".into())).await;
    assert!(!matches!(written, Ok(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn an_address_that_moves_without_a_failed_call_is_checked_again() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&[1, 2, 3, 4, 5]).await;
    let leader = cluster.remove(write(&cluster, "first").await);
    sleep(Duration::from_secs(5)).await;
    let follower = cluster.remove(0);
    let replaced = cluster.remove(0);
    replaced.raft.runtime_config().elect(false);
    let route = link.routes()[&follower.id].clone();
    link.routes().insert(replaced.id, route);
    sleep(Duration::from_secs(3)).await;
    for member in cluster {
        link.kill(member).await;
    }
    let written = timeout(Duration::from_secs(10), leader.raft.client_write("on two of five".into())).await;
    assert!(!matches!(written, Ok(Ok(_))));
}

/// A call fits into the heartbeat interval, within which openraft wants its answer, but a call and a check do not.
#[tokio::test(start_paused = true)]
async fn checks_do_not_fail_the_reads_of_a_slow_network() {
    let cluster = Link::slow(Duration::from_millis(60)).start_cluster(&ALL).await;
    write(&cluster, "first").await;
    sleep(Duration::from_secs(5)).await;
    assert!(confirm_leadership(&cluster[write(&cluster, "second").await].raft).await);
}

#[tokio::test(start_paused = true)]
async fn a_removal_is_a_normal_end() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    let mut removed = cluster.remove((write(&cluster, "first").await + 1) % 3);
    let voters = BTreeSet::from_iter(cluster.iter().map(|member| member.id));
    cluster[write(&cluster, "second").await].raft.change_membership(voters, false).await.unwrap();
    removed.end().await.unwrap();
    assert_eq!(removed.supervisor().status().waiting, Some(Fault::Removed.to_string()));
}

/// Fills a follower's disk, and writes until one of its appends waits. Returns the follower and the last line.
async fn fill_a_follower(cluster: &mut Vec<Member>) -> (Member, String) {
    let follower = cluster.remove((write(cluster, "first").await + 1) % 3);
    follower.disk.set_capacity(Some(follower.disk.leave_free(0)));
    let lines = Vec::from_iter((0..40).map(|seed| long_line(seed, 8000)));
    for line in &lines {
        write(cluster, line).await;
    }
    let waits = || follower.supervisor().status().waiting.is_some_and(|why| why.contains("disk is full"));
    eventually("the follower waits", waits).await;
    (follower, lines[39].clone())
}

#[tokio::test(start_paused = true)]
async fn a_follower_on_a_full_disk_waits_and_then_catches_up() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    let (mut follower, last) = fill_a_follower(&mut cluster).await;
    sleep(Duration::from_secs(5)).await;
    let requests = link.routes()[&follower.id].requests;
    sleep(PATIENCE).await;
    assert!((&mut follower.supervised.as_mut().unwrap().1).now_or_never().is_none());
    assert_eq!(link.routes()[&follower.id].requests, requests, "openraft would queue them without a limit");
    follower.disk.set_capacity(None);
    eventually("the follower catches up", || follower.lines.has(&last)).await;
    eventually("it serves again", || follower.supervisor().raft().is_some()).await;
    assert_eq!(follower.supervisor().status().starts, 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_space_can_be_shut_down_and_waits_again() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    let (mut follower, last) = fill_a_follower(&mut cluster).await;
    timeout(PATIENCE, follower.supervisor().shutdown()).await.unwrap();
    follower.end().await.unwrap();
    let disk = follower.disk.copy();
    disk.set_capacity(Some(disk.leave_free(0)));
    let mut follower = link.start(follower.id, disk, &ALL).await.unwrap();
    sleep(PATIENCE).await;
    assert!((&mut follower.supervised.as_mut().unwrap().1).now_or_never().is_none());
    follower.disk.set_capacity(None);
    eventually("the follower catches up", || follower.lines.has(&last)).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_does_not_fit_waits() {
    let link = Link::default();
    let cluster = link.start_cluster(&[1]).await;
    for seed in 0..100 {
        write(&cluster, &long_line(seed, 8000)).await;
    }
    let member = &cluster[0];
    member.disk.set_capacity(Some(member.disk.leave_free(8)));
    member.raft.trigger().snapshot().await.unwrap();
    sleep(PATIENCE).await;
    assert!(member.supervisor().status().unsaved_snapshot.is_some());
    member.disk.set_capacity(None);
    member.raft.wait(Some(PATIENCE)).metrics(|it| it.purged.is_some(), "a purge").await.unwrap();
    write(&cluster, "last").await;
}

#[tokio::test(start_paused = true)]
async fn a_replacement_refuses_a_state_machine_of_another_history() {
    let other = Link::default().start_cluster(&[1]).await;
    write(&other, "another cluster's line").await;

    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    // The first leader is replaced before any write, so the two histories have different terms.
    cluster[0].raft.wait(Some(PATIENCE)).metrics(|it| it.last_applied > None, "a leader").await.unwrap();
    let mut disks = Vec::new();
    for member in cluster.drain(..) {
        disks.push((member.id, link.kill(member).await));
    }
    cluster = try_join_all(disks.into_iter().map(|(id, disk)| link.start(id, disk, &ALL))).await.unwrap();
    write(&cluster, "first").await;
    eventually("the line is applied", || cluster[2].lines.has("first")).await;
    let own = cluster[2].lines.clone();
    link.kill(cluster.remove(2)).await;
    write(&cluster, "second").await;

    let disk = MemVfs::new();
    let refused = link.start_with(other[0].lines.clone(), Intent::Auto, 3, disk.clone(), &ALL).await;
    let error = refused.err().expect("the state machine is accepted");
    assert!(error.to_string().contains("another history"), "{error}");
    // The error advises an empty state machine.
    let emptied = link.start(3, disk.copy(), &ALL).await.unwrap();
    eventually("the line is applied", || emptied.lines.has("second")).await;
    assert!(!emptied.lines.has("another cluster's line"));
    link.kill(emptied).await;
    let replaced = link.start_with(own, Intent::Auto, 3, MemVfs::new(), &ALL).await.unwrap();
    eventually("the line is applied", || replaced.lines.has("second")).await;
}

#[tokio::test(start_paused = true)]
async fn without_a_supervisor_a_state_machine_of_a_later_term_refuses_the_store() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&[1]).await;
    write(&cluster, "first").await;
    let image = link.kill(cluster.remove(0)).await;
    cluster.push(link.start(1, image.copy(), &[1]).await.unwrap());
    write(&cluster, "second").await;
    let lines = cluster[0].lines.clone();
    let current = link.kill(cluster.remove(0)).await;
    for (disk, intent, is_refused) in [
        (image, Intent::Restart, true),
        (MemVfs::new(), Intent::NewCluster, true),
        (current, Intent::Restart, false),
    ] {
        let started = link.start_in(&open_store(&disk, 1, intent), 1, disk, lines.clone()).await;
        assert_eq!(started.err().map(|e| e.kind()), is_refused.then_some(io::ErrorKind::InvalidData));
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_cannot_be_started_twice() {
    let link = Link::default();
    let cluster = link.start_cluster(&[1]).await;
    let call = |_, _, _| std::future::pending();
    let again =
        cluster[0].supervisor().start(config(1), link.clone(), StateMachine(Lines::default()), call).await;
    assert_eq!(again.err().unwrap().kind(), io::ErrorKind::InvalidInput);
    write(&cluster, "it still runs").await;
}

#[tokio::test]
async fn without_a_supervisor_only_the_operator_creates_a_store() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("store");
    let open = |builder: Builder<Types>| builder.open(StateMachine(Lines::default()));
    let builder = || Builder::<Types>::new(&dir, 7, 1);
    let missing = open(builder()).await.unwrap_err();
    assert!(matches!(missing.downcast(), Ok(seawall::Error::NotAStore { .. })));
    for misused in
        [builder().intent(Intent::Auto), builder().intent(Intent::NewCluster).first_members(members(&ALL))]
    {
        assert_eq!(open(misused).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
    assert!(!dir.exists());
    let (log, machine) = open(builder().intent(Intent::NewCluster)).await.unwrap();
    let store = log.store();
    drop((log, machine));
    assert!(store.close(PATIENCE).await.unwrap());
    open(builder()).await.unwrap();
}
