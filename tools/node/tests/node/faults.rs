//! Single faults. `seawall-chaos` combines them, and adds power loss and partitions.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use tonic::Code;

use crate::cluster::{CURRENT_BUILD, Cluster, eventually, status};

/// Zeroes the 4 KiB of a store's log that hold these bytes.
pub fn zero_sector(store: &Path, held: &[u8]) {
    let paths = fs::read_dir(store).unwrap().map(|file| file.unwrap().path());
    let find =
        |path| Some((fs::read(&path).ok()?.windows(held.len()).position(|bytes| bytes == held)?, path));
    let (at, path) =
        paths.filter(|path| path.extension().is_some_and(|end| end == "seg")).find_map(find).unwrap();
    fs::File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(&[0; 4096], at as u64 / 4096 * 4096)
        .unwrap();
}

#[tokio::test]
async fn a_write_survives_its_leader_and_a_restart_of_all() {
    let mut cluster = Cluster::running(3, "").await;
    let leader = cluster.leader(1).await;
    cluster.put(leader, "key", "value").await;
    cluster.kill(leader);
    assert_eq!(cluster.get(leader % 3 + 1, "key").await, b"value");
    (1..=3).for_each(|n| cluster.kill(n));
    (1..=3).for_each(|n| cluster.start(n, ""));
    assert_eq!(cluster.get(leader, "key").await, b"value");
}

#[tokio::test]
async fn a_write_without_a_quorum_is_unknown_and_a_refused_one_has_no_effect() {
    // The leader's lease is long enough for the first put to be appended.
    let mut cluster = Cluster::running(2, "--heartbeat-ms 300").await;
    let leader = cluster.leader(1).await;
    let mut client = cluster.client(leader).await;
    cluster.put(leader, "started", "again").await;
    cluster.kill(3 - leader);
    let mut codes = Vec::new();
    while codes.last() != Some(&Code::Unavailable) {
        codes.push(status(client.put(codes.len().to_string(), "value", None).await.unwrap_err()).code());
    }
    assert_eq!(codes[0], Code::DeadlineExceeded);
    cluster.start(3 - leader, "--heartbeat-ms 300");
    // Only the leader's log can win the election, so the unknown write takes effect after all.
    cluster.put(leader, "started", "a third time").await;
    assert_eq!(cluster.get(leader, "0").await, b"value");
    assert_eq!(cluster.get(leader, &(codes.len() - 1).to_string()).await, b"");
}

#[tokio::test]
async fn a_lost_store_is_replaced_and_votes_again() {
    let mut cluster = Cluster::running(3, "--snapshot-entries 10").await;
    for n in 0..30 {
        cluster.put(1, &n.to_string(), "value").await;
    }
    cluster.kill(1);
    fs::remove_dir_all(cluster.store(1)).unwrap();
    assert!(cluster.refusal(1, "").await.contains("replacement"));
    cluster.start(1, "--intent replacement");
    cluster.counted(1, "completed_replacements").await;
    cluster.kill(2);
    cluster.put(1, "new", "value").await;
    assert_eq!(cluster.get(1, "0").await, b"value");
}

#[tokio::test]
async fn a_corrupt_entry_is_repaired_from_a_peer_while_the_node_runs() {
    const VALUE: &[u8] = b"these bytes get corrupted";
    let mut cluster = Cluster::running(3, "").await;
    cluster.put(1, "key", VALUE).await;
    let paths = fs::read_dir(cluster.store(1)).unwrap().map(|file| file.unwrap().path());
    let paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|end| end == "seg")).collect();
    let find =
        |path| Some((path, fs::read(path).ok()?.windows(VALUE.len()).position(|bytes| bytes == VALUE)?));
    let (path, at) = eventually("the entry is stored", async || paths.iter().find_map(find)).await;
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"?", at as u64).unwrap();
    cluster.counted(1, "completed_repairs").await;
    // The restart rebuilds the map from the repaired log.
    cluster.kill(1);
    cluster.start(1, "");
    assert_eq!(cluster.get(1, "key").await, VALUE);
}

#[tokio::test]
async fn a_replacement_with_few_descriptors_fetches_a_large_snapshot() {
    let mut cluster = Cluster::running(3, "--snapshot-entries 40").await;
    cluster.kill(3);
    fs::remove_dir_all(cluster.store(3)).unwrap();
    let mut value = vec![0; 600_000];
    for key in 0..45 {
        fastrand::Rng::with_seed(key).fill(&mut value);
        cluster.put(1, &key.to_string(), &value).await;
    }
    cluster.counted(cluster.leader(1).await, "raft_snapshot_index").await;
    let limited = cluster.dir.path().join("limited");
    // A child writes the script: a file that this process has had open for writing may be busy when it is executed.
    let script = format!("#!/bin/sh\nulimit -n 48 && exec '{CURRENT_BUILD}' \"$@\"");
    let mut write = Command::new("sh");
    write.args(["-c", r#"echo "$0" > "$1" && chmod +x "$1""#, &script]).arg(&limited);
    assert!(write.status().unwrap().success());
    cluster.start_build(limited.to_str().unwrap(), 3, "--intent replacement");
    assert!(cluster.get(3, "44").await == value);
    assert!(cluster.log(3).contains("48 file descriptors may be too few"));
}
