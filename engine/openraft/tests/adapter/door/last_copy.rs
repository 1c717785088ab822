//! A state machine that is the last intact copy is saved, or its loss is reported.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall::replica::Fault;
use seawall::vfs::mem::MemVfs;
use seawall_openraft::Intent;
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::{corrupt, flip, names_ending};

use super::nodes::{
    ALL, FAIL_ALWAYS, FAIL_ONCE, Lines, Link, Member, PANIC, PATIENCE, eventually, long_line, members,
    open_store, write,
};
use super::read_snapshot;

fn corrupt_snapshot(disk: &MemVfs) {
    let names = names_ending(&disk.image(), ".chunk");
    assert!(!names.is_empty());
    names.iter().for_each(|name| flip(disk, name, 20));
}

/// A single node whose log is purged.
async fn compacted(link: &Link) -> Member {
    let mut cluster = link.start_cluster(&[1]).await;
    write(&cluster, "a line in the snapshot").await;
    cluster[0].compact().await;
    write(&cluster, "a line in the log").await;
    cluster.remove(0)
}

async fn assert_restarts_whole(link: &Link, disk: MemVfs) {
    let member = link.start(1, disk, &[1]).await.unwrap();
    eventually("the last line is applied", || member.lines.has("a line in the log")).await;
    assert!(member.lines.has("a line in the snapshot"));
}

#[tokio::test(start_paused = true)]
async fn raft_shutdown_saves_a_state_machine_that_is_the_last_copy() {
    for damage in [corrupt_snapshot, |disk: &MemVfs| corrupt(disk, b"a line in the log")] {
        let link = Link::default();
        let mut member = compacted(&link).await;
        damage(&member.disk);
        member.raft.shutdown().await.unwrap();
        member.end().await.unwrap();
        assert_restarts_whole(&link, member.disk.copy()).await;
    }
}

/// A single node whose state machine is the last copy, and fails to build a snapshot as `fault` says.
async fn failing_last_copy(link: &Link, fault: &str) -> Member {
    let member = compacted(link).await;
    member.raft.client_write(fault.into()).await.unwrap();
    corrupt_snapshot(&member.disk);
    member
}

#[tokio::test(start_paused = true)]
async fn one_failed_snapshot_does_not_cost_the_last_copy() {
    let link = Link::default();
    let mut member = failing_last_copy(&link, FAIL_ONCE).await;
    member.raft.shutdown().await.unwrap();
    member.end().await.unwrap();
    assert_restarts_whole(&link, member.disk.copy()).await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_that_cannot_save_the_last_copy_fails() {
    let link = Link::default();
    let mut member = failing_last_copy(&link, FAIL_ALWAYS).await;
    member.raft.shutdown().await.unwrap();
    let error = member.end().await.unwrap_err();
    assert!(error.to_string().contains(FAIL_ALWAYS), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_repair_from_the_peers_makes_up_for_a_failed_save() {
    let link = Link::default();
    let disk = MemVfs::new();
    let store = open_store(&disk, 3, Intent::Auto);
    let start = || link.supervise_in(&store, Lines::default(), 3, disk.clone(), &ALL);
    let others = try_join_all([1, 2].map(|id| link.start(id, MemVfs::new(), &ALL)));
    let (others, member) = tokio::try_join!(others, start()).unwrap();
    let mut cluster = Vec::from_iter(others.into_iter().chain([member]));
    write(&cluster, "a line in the log").await;
    write(&cluster, FAIL_ALWAYS).await;
    let mut member = cluster.remove(2);
    eventually("the line is applied", || member.lines.has(FAIL_ALWAYS)).await;
    corrupt(&disk, b"a line in the log");
    member.raft.shutdown().await.unwrap();
    member.end().await.unwrap_err();
    link.kill(member).await;

    let mut member = start().await.unwrap();
    eventually("the line is applied", || member.lines.has("a line in the log")).await;
    member.raft.shutdown().await.unwrap();
    member.end().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_raft_that_fails_saves_a_state_machine_that_is_the_last_copy() {
    let link = Link::default();
    let mut member = failing_last_copy(&link, FAIL_ONCE).await;
    member.raft.trigger().snapshot().await.unwrap();
    member.end().await.unwrap_err();
    assert_restarts_whole(&link, member.disk.copy()).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_a_fault_stops_saves_a_state_machine_that_is_the_last_copy() {
    let link = Link::default();
    let mut cluster = link.start_cluster(&ALL).await;
    let mut removed = cluster.remove((write(&cluster, "first").await + 1) % 3);
    eventually("the line is applied", || removed.lines.has("first")).await;
    removed.compact().await;
    let voters = BTreeSet::from_iter(cluster.iter().map(|member| member.id));
    corrupt_snapshot(&removed.disk);
    cluster[write(&cluster, "second").await].raft.change_membership(voters, false).await.unwrap();
    removed.end().await.unwrap();
    let alone = Link::default().start_unsupervised(removed.id, removed.disk.copy(), Intent::Restart).await;
    assert!(alone.unwrap().lines.has("first"));
}

#[tokio::test(start_paused = true)]
async fn a_read_of_a_corrupt_snapshot_rebuilds_it() {
    let link = Link::default();
    let member = compacted(&link).await;
    corrupt_snapshot(&member.disk);
    assert!(read_snapshot(&member.raft).await);
    assert_restarts_whole(&link, link.kill(member).await).await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_state_machine_does_not_replace_a_corrupt_snapshot() {
    let link = Link::default();
    let disk = link.kill(compacted(&link).await).await;
    corrupt_snapshot(&disk);
    let chunks = names_ending(&disk.image(), ".chunk");
    let error = link.start_unsupervised(1, disk.clone(), Intent::Restart).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    assert_eq!(names_ending(&disk.image(), ".chunk"), chunks);
    let error = link.start(1, disk.copy(), &[1]).await.err().unwrap();
    assert!(matches!(error.downcast(), Ok(Fault::Unrepairable { .. })));
}

#[tokio::test]
async fn a_close_does_not_succeed_while_the_last_copy_waits_for_space() {
    let link = Link::default();
    let disk = MemVfs::new();
    let store = open_store(&disk, 1, Intent::NewCluster);
    let cluster = [link.start_in(&store, 1, disk.clone(), Lines::default()).await.unwrap()];
    cluster[0].raft.initialize(members(&[1])).await.unwrap();
    write(&cluster, "a line in the log").await;
    for seed in 0..100 {
        write(&cluster, &long_line(seed, 8000)).await;
    }
    disk.set_capacity(Some(disk.leave_free(8)));
    corrupt(&disk, b"a line in the log");
    let [member] = cluster;
    link.kill(member).await;
    // Longer than the interval at which the save is tried again.
    assert!(!store.close(Duration::from_secs(3)).await.unwrap());
    disk.set_capacity(None);
    eventually("the state machine is saved", || !names_ending(&disk.image(), ".manifest").is_empty()).await;
}

#[tokio::test]
async fn a_close_fails_if_the_last_copy_could_not_be_saved() {
    for fault in [FAIL_ALWAYS, PANIC] {
        let link = Link::default();
        let disk = MemVfs::new();
        let store = open_store(&disk, 1, Intent::NewCluster);
        let cluster = [link.start_in(&store, 1, disk.clone(), Lines::default()).await.unwrap()];
        cluster[0].raft.initialize(members(&[1])).await.unwrap();
        write(&cluster, "a line in the log").await;
        write(&cluster, fault).await;
        corrupt(&disk, b"a line in the log");
        let [member] = cluster;
        link.kill(member).await;
        let closed = store.close(PATIENCE).await;
        assert!(matches!(closed, Err(seawall::Error::Io { .. })), "{fault}: {closed:?}");
    }
}
