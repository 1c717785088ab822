//! The flags and the data of each release since ea81978, and clusters that mix a release with this build.
//!
//! Each archive was written by its release's own build, and never changes. It holds the output of `--help`, the store and
//! guard file of a node that was killed, and messages between nodes, which a unit test reads. From 8781872 on it also
//! holds the store of a cluster that was founded from that node.

use std::fs;
use std::process::Command;

use crate::cluster::{CURRENT_BUILD, Cluster, eventually};

#[derive(Clone, Copy)]
struct Release {
    name: &'static str,
    archive_hash: &'static str,
    has_found: bool,
}

const RELEASES: [Release; 3] = [
    Release { name: "ea81978", archive_hash: "c6c89021841c817e", has_found: false },
    Release { name: "8781872", archive_hash: "8ef6b571d0459956", has_found: true },
    Release { name: "61b2db1", archive_hash: "e875e72951141fbe", has_found: true },
];

fn unpacked(release: Release) -> Cluster {
    let archive = format!("{}/tests/released/{}.tar.gz", env!("CARGO_MANIFEST_DIR"), release.name);
    assert_eq!(blake3::hash(&fs::read(&archive).unwrap()).to_hex()[..16], *release.archive_hash);
    let cluster = Cluster::new(1);
    assert!(
        Command::new("tar")
            .args(["-xzf", &archive, "-C"])
            .arg(cluster.dir.path())
            .status()
            .unwrap()
            .success()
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
    RELEASES.into_iter().for_each(check_flags);
}

fn check_flags(release: Release) {
    let cluster = unpacked(release);
    for (name, program, arguments) in [
        ("serve", CURRENT_BUILD, &["serve"][..]),
        ("dev", CURRENT_BUILD, &["dev"]),
        ("found", CURRENT_BUILD, &["found"]),
        ("chaos", env!("CARGO_BIN_EXE_seawall-chaos"), &[]),
        ("load", env!("CARGO_BIN_EXE_seawall-load"), &[]),
    ] {
        if name == "found" && !release.has_found {
            continue;
        }
        let released = fs::read_to_string(cluster.dir.path().join(format!("help/{name}.txt"))).unwrap();
        let help = Command::new(program).args(arguments).arg("--help").output().unwrap().stdout;
        let (released, current) = (interface(&released), interface(str::from_utf8(&help).unwrap()));
        assert!(released.len() > 2, "{name}");
        released.iter().for_each(|item| assert!(current.contains(item), "{name} has lost {item}"));
    }
}

#[tokio::test]
async fn a_released_store_opens_and_its_guard_still_counts() {
    for release in RELEASES {
        let mut cluster = unpacked(release);
        let refused = cluster.refusal(1, "--dir lost --guard-file 1.guard --intent new-cluster").await;
        assert!(refused.contains("has run before"), "{refused}");
        cluster.start(1, "");
        check_keys(&cluster).await;
    }
}

#[tokio::test]
async fn a_store_that_a_release_founded_starts() {
    for release in RELEASES.into_iter().filter(|release| release.has_found) {
        let mut cluster = unpacked(release);
        cluster.start(1, "--dir founded --cluster 2");
        check_keys(&cluster).await;
    }
}

async fn check_keys(cluster: &Cluster) {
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
        let (current, peers) = if other == CURRENT_BUILD { (3, 2.0) } else { (1, 1.0) };
        let is_counted = async || (cluster.metric(current, "unprotected_peers") == Some(peers)).then_some(());
        eventually("the release's nodes are unprotected", is_counted).await;
        // A leader that is removed transfers its leadership. The outcome of the request may be unknown.
        let leader = cluster.leader(3).await;
        drop(cluster.client(3).await.member_remove(leader as u64).await);
        let remaining = leader % 3 + 1;
        eventually("another node leads", async || (cluster.leader(remaining).await != leader).then_some(()))
            .await;
        cluster.put(remaining, "after", "the transfer").await;
    }
}

#[tokio::test]
#[ignore = "needs a release's build, which test-rolling-upgrade provides"]
async fn an_upgrade_brings_the_protection_even_after_replacements_during_a_rollback() {
    let released = std::env::var("RELEASED_NODE").unwrap();
    let mut cluster = Cluster::new(3);
    (1..=3).for_each(|n| cluster.start_build(&released, n, "--intent new-cluster"));
    cluster.put(1, "first", "yes").await;
    for (build, intent, nodes) in [
        (CURRENT_BUILD, "auto", &[1, 2, 3][..]),
        (&released, "restart", &[1, 2, 3]),
        (&released, "replacement", &[2, 3]),
        (CURRENT_BUILD, "auto", &[2, 3, 1]),
        (CURRENT_BUILD, "new-cluster", &[3]),
    ] {
        for &n in nodes {
            cluster.put(n, "key", intent).await;
            cluster.kill(n);
            if ["replacement", "new-cluster"].contains(&intent) {
                fs::remove_dir_all(cluster.store(n)).unwrap();
                fs::remove_file(cluster.store(n).with_extension("guard")).unwrap();
            }
            cluster.start_build(build, n, &format!("--intent {intent}"));
            assert_eq!(cluster.get(n, "first").await, b"yes");
        }
    }
    assert_eq!([1, 2, 3].map(|n| cluster.log(n).contains("with another store")), [false, false, true]);
}

#[tokio::test]
#[ignore = "needs a release's build, which test-rolling-upgrade provides"]
async fn a_release_refuses_a_stale_store_until_it_has_caught_up() {
    let released = std::env::var("RELEASED_NODE").unwrap();
    let mut cluster = Cluster::running(3, "").await;
    cluster.get(3, "started").await;
    cluster.kill(3);
    let image = cluster.dir.path().join("image");
    assert!(Command::new("cp").arg("-a").args([&cluster.store(3), &image]).status().unwrap().success());
    cluster.kill(1);
    cluster.start(3, "");
    cluster.put(3, "later", "yes").await;
    cluster.kill(3);

    cluster.start(3, "--dir image");
    let is_marked = async || (fs::read(image.join("IDENTITY")).unwrap()[20] != 0).then_some(());
    eventually("the store is marked", is_marked).await;
    cluster.kill(3);
    cluster.start_build(&released, 3, "--dir image");
    assert!(cluster.failure(3).await.contains("use a newer release"));

    cluster.start(1, "");
    for build in [CURRENT_BUILD, &released] {
        cluster.start_build(build, 3, "--dir image");
        assert_eq!(cluster.get(3, "later").await, b"yes");
        cluster.kill(3);
    }
}
