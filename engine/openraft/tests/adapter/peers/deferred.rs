//! A replacement with so many groups that the writes of its catch-up do not wait for their own fsync.

use std::time::Duration;

use seawall::GroupId;
use seawall::vfs::mem::MemVfs;
use seawall_openraft::Intent;
use seawall_testkit::faults::Inject;

use super::{OURS, Store};
use crate::contract::syncs_frames;

/// How long a call that waits for a hung fsync gets to return wrongly.
const GRACE: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_returns_once_the_entries_are_durable_even_after_a_cancelled_call() {
    let (peer, store) = (Store::filled(OURS, None, 0).await, Store::replacement(None));
    for group in 100..132 {
        store.node.engine().create_group(GroupId(group)).unwrap();
    }
    let rejoin = || store.log.rejoin(|request| peer.serve(request));
    let hang = store.vfs.hang(syncs_frames);
    let has_all_entries = async {
        while store.log.rejoin_token().unwrap().is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::time::sleep(GRACE).await;
    };
    tokio::select! {
        result = rejoin() => panic!("the first call returned {result:?} before its fsync"),
        () = has_all_entries => {}
    }
    let second = tokio::time::timeout(GRACE, rejoin()).await;
    assert!(second.is_err(), "the second call returned before the fsync of the first");

    drop(hang);
    rejoin().await.unwrap();
    let restarted = Store::open(MemVfs::from_image(store.vfs.durable_image()), Intent::Restart, OURS, None);
    assert_eq!(restarted.entries().await, peer.entries().await);
    assert_eq!(restarted.log.rejoin_token().unwrap(), None);
}
