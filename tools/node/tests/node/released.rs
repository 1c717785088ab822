//! The flags and the data of release ea81978, and clusters that mix it with this build.
//!
//! The archive was written by that release's own build, and never changes. It holds the output of `--help`, the store and
//! guard file of a node that was killed, and messages between nodes, which a unit test reads.

use std::fs;
use std::process::Command;

use crate::cluster::{CURRENT_BUILD, Cluster, eventually};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/ea81978.tar.gz");

fn unpacked() -> Cluster {
    assert_eq!(blake3::hash(&fs::read(ARCHIVE).unwrap()).to_hex()[..16], *"c6c89021841c817e");
    let cluster = Cluster::new(1);
    assert!(
        Command::new("tar").args(["-xzf", ARCHIVE, "-C"]).arg(cluster.dir.path()).status().unwrap().success()
    );
    cluster
}

/// The flags, defaults and possible values in a help text.
fn interface(help: &str) -> Vec<&str> {
    let flags =
        help.lines().filter_map(|line| line.trim().split("  ").next().filter(|s| s.starts_with("--")));
    let values = help.lines().filter_map(|line| line.trim().strip_prefix("- ")?.split(':').next());
    let defaults =
        help.split('[').filter_map(|rest| rest.split(']').next().filter(|s| s.starts_with("default")));
    flags.chain(values).chain(defaults).collect()
}

#[test]
fn every_released_flag_remains() {
    let cluster = unpacked();
    for (name, program, arguments) in [
        ("serve", CURRENT_BUILD, &["serve"][..]),
        ("dev", CURRENT_BUILD, &["dev"]),
        ("chaos", env!("CARGO_BIN_EXE_seawall-chaos"), &[]),
        ("load", env!("CARGO_BIN_EXE_seawall-load"), &[]),
    ] {
        let released = fs::read_to_string(cluster.dir.path().join(format!("help/{name}.txt"))).unwrap();
        let help = Command::new(program).args(arguments).arg("--help").output().unwrap().stdout;
        let (released, current) = (interface(&released), interface(str::from_utf8(&help).unwrap()));
        assert!(released.len() > 2, "{name}");
        released.iter().for_each(|item| assert!(current.contains(item), "{name} has lost {item}"));
    }
}

#[tokio::test]
async fn a_released_store_opens_and_its_guard_still_counts() {
    let mut cluster = unpacked();
    let refused = cluster.refusal(1, "--dir lost --guard-file 1.guard --intent new-cluster").await;
    assert!(refused.contains("has run before"), "{refused}");
    cluster.start(1, "");
    cluster.put(1, "new", "value").await;
    // The snapshot has the first keys, and the log the rest.
    for n in 0..25 {
        assert_eq!(cluster.get(1, &format!("key{n}")).await, format!("value{n}").as_bytes());
    }
    assert_eq!(cluster.get(1, "deleted").await, b"");
}

#[tokio::test]
#[ignore = "needs a release's build, which test-rolling-upgrade provides"]
async fn each_build_catches_up_from_the_other_and_takes_over() {
    let released = std::env::var("RELEASED_NODE").unwrap();
    for (majority, other) in [(&*released, CURRENT_BUILD), (CURRENT_BUILD, &released)] {
        let mut cluster = Cluster::new(3);
        (1..=2).for_each(|n| cluster.start_build(majority, n, "--intent new-cluster --snapshot-entries 10"));
        // First it fetches a snapshot and entries. After the second round, the leader sends it a snapshot.
        for intent in ["replacement", "restart"] {
            cluster.kill(3);
            for n in 0..35 {
                cluster.put(1, &n.to_string(), intent).await;
            }
            cluster.start_build(other, 3, &format!("--intent {intent}"));
            assert_eq!(cluster.get(3, "0").await, intent.as_bytes());
        }
        // A leader that is removed transfers its leadership. The outcome of the request may be unknown.
        let leader = cluster.leader(3).await;
        drop(cluster.client(3).await.member_remove(leader as u64).await);
        let remaining = leader % 3 + 1;
        eventually("another node leads", async || (cluster.leader(remaining).await != leader).then_some(()))
            .await;
        cluster.put(remaining, "after", "the transfer").await;
    }
}
