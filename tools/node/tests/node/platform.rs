//! Nodes whose command lines never change, on a platform that wipes, reverts and clones their volumes.

use std::fs;
use std::process::Command;

use seawall_openraft::seawall::{GroupId, Store};

use crate::cluster::{Cluster, eventually};

const AUTO: &str = "--intent auto";

/// The arguments of the systemd unit or, for node 2, of the StatefulSet, with this test's addresses and paths.
fn deployed(cluster: &Cluster, id: usize, machine: usize) -> String {
    let unit = include_str!("../../deploy/seawall-node.service").split_once("seawall-node serve ").unwrap().1;
    let set = include_str!("../../deploy/statefulset.yaml").lines();
    let set = set.filter_map(|line| line.trim().strip_prefix("- ")).filter(|word| word.starts_with("--"));
    let mut line = if id == 2 { Vec::from_iter(set).join(" ") } else { unit.lines().next().unwrap().into() };
    for n in 1..=3 {
        line = line.replace(&format!("seawall-{n}.seawall:2380"), &cluster.address(n, 2380));
    }
    line.replace("${ID}", &id.to_string())
        .replace("$(ID)", &id.to_string())
        .replace("${MEMBERS}", &[1, 2, 3].map(|n| cluster.address(n, 2380)).join(","))
        .replace("/var/lib/seawall-node", &machine.to_string())
        .replace("/var/lib/seawall-guard/node", &format!("{machine}.guard"))
        .replace("/etc/seawall-node/", "")
        .replace("0.0.0.0:2379", &cluster.address(machine, 2379))
        .replace("0.0.0.0:2380", &cluster.address(machine, 2380))
}

fn shell(cluster: &Cluster, line: &str) {
    assert!(
        Command::new("sh").args(["-c", line]).current_dir(cluster.dir.path()).status().unwrap().success()
    );
}

async fn logged(cluster: &Cluster, n: usize, text: &str) {
    eventually(text, async || cluster.log(n).contains(text).then_some(())).await;
}

async fn check_keys(cluster: &Cluster, keys: &[&str]) {
    for n in 1..=3 {
        for key in keys {
            assert_eq!(cluster.get(n, key).await, b"yes", "{key} on node {n}");
        }
    }
}

async fn begun(id: u64) -> Cluster {
    let mut cluster = Cluster::new(3);
    (1..=3).for_each(|n| cluster.start(n, &format!("{AUTO} --cluster {id}")));
    cluster.put(1, "first", "yes").await;
    check_keys(&cluster, &["first"]).await;
    // In its first moments a cluster has no history id, without which a node cannot give up a fork.
    for n in 1..=3 {
        let history =
            || Store::open_read_only(cluster.store(n)).ok()?.0.record(GroupId(1), "seawall/history").ok()?;
        eventually("the history id is stored", async || history()).await;
    }
    cluster
}

#[tokio::test]
async fn one_command_line_serves_a_first_start_a_blackout_a_wipe_a_revert_and_a_clone() {
    let mut cluster = Cluster::new(3);
    fs::write(cluster.dir.path().join("secret"), "sixteen bytes or more").unwrap();
    let start = |cluster: &mut Cluster, n| cluster.start(n, &deployed(cluster, n, n));
    (1..=2).for_each(|n| start(&mut cluster, n));
    logged(&cluster, 1, &format!("waiting for {}", cluster.address(3, 2380))).await;
    start(&mut cluster, 3);
    cluster.put(1, "first", "yes").await;
    check_keys(&cluster, &["first"]).await;

    (1..=3).for_each(|n| cluster.kill(n));
    shell(&cluster, "mkdir image && cp -a 2 2.guard image");
    (1..=2).for_each(|n| start(&mut cluster, n));
    cluster.put(1, "blackout", "yes").await;
    start(&mut cluster, 3);

    // Only node 1 and the forgetful node have the key, and node 1 starts last.
    for (key, fault) in [("revert", "rm -r 2 && cp -a image/. ."), ("wipe", "rm -r 2 2.guard")] {
        check_keys(&cluster, &["blackout"]).await;
        cluster.kill(3);
        cluster.put(1, key, "yes").await;
        (1..=2).for_each(|n| cluster.kill(n));
        shell(&cluster, fault);
        (2..=3).for_each(|n| start(&mut cluster, n));
        logged(&cluster, 2, "nodes [3] have one").await;
        start(&mut cluster, 1);
    }

    check_keys(&cluster, &["wipe"]).await;
    let leader = cluster.leader(1).await;
    cluster.kill(leader);
    shell(&cluster, &format!("cp -a {leader} 4 && cp {leader}.guard 4.guard"));
    cluster.start(4, &deployed(&cluster, leader, 4));
    start(&mut cluster, leader);
    logged(&cluster, 4, "reaches another process").await;
    assert!(cluster.client(4).await.put("refused", "yes", None).await.is_err());
    cluster.put(leader, "clone", "yes").await;
    check_keys(&cluster, &["first", "blackout", "revert", "wipe", "clone"]).await;
}

#[tokio::test]
async fn unmounted_volumes_begin_no_cluster_and_are_accepted_once_they_are_back() {
    let mut cluster = begun(2).await;
    // With all three, only the guard files show that the nodes have run.
    for unmounted in [2..=3, 1..=3] {
        for n in unmounted.clone() {
            cluster.kill(n);
            shell(&cluster, &format!("mv {n} volume{n}"));
        }
        unmounted.clone().for_each(|n| cluster.start(n, AUTO));
        for n in unmounted.clone() {
            logged(&cluster, n, "its own volume mounted").await;
        }
        for n in unmounted.clone() {
            cluster.kill(n);
            shell(&cluster, &format!("rm -rf {n} && mv volume{n} {n}"));
        }
        unmounted.for_each(|n| cluster.start(n, AUTO));
        check_keys(&cluster, &["first"]).await;
    }
}

#[tokio::test]
async fn empty_nodes_with_different_lists_wait_until_one_is_corrected() {
    let mut cluster = Cluster::new(3);
    let short = cluster.members.rsplit_once(',').unwrap().0.to_owned();
    cluster.start(1, &format!("{AUTO} --members {short}"));
    (2..=3).for_each(|n| cluster.start(n, AUTO));
    for n in 1..=3 {
        logged(&cluster, n, "other first members").await;
    }
    cluster.kill(1);
    cluster.start(1, AUTO);
    cluster.put(1, "first", "yes").await;
    check_keys(&cluster, &["first"]).await;
}

#[tokio::test]
async fn a_joiner_learns_the_cluster_id_unless_its_seeds_disagree() {
    let mut cluster = Cluster::new(1);
    let [own, other] = [1, 2].map(|n| cluster.address(n, 2380));
    cluster.start(1, &format!("{AUTO} --cluster 7"));
    cluster.start(2, &format!("{AUTO} --cluster 8 --members {other}"));
    cluster.put(1, "first", "yes").await;
    cluster.put(2, "first", "no").await;
    let url = format!("http://{}", cluster.address(3, 2380));
    let id = cluster.client(1).await.member_add([url], None).await.unwrap().member().unwrap().id();
    let flags = format!("{AUTO} --id {id:x} --members {own}");
    assert!(cluster.refusal(3, &format!("{flags},{other}")).await.contains("different clusters"));
    assert!(!cluster.store(3).exists());
    cluster.start(3, &flags);
    assert_eq!(cluster.get(3, "first").await, b"yes");

    // The first member has only itself as a seed.
    let votes = async || cluster.client(3).await.status().await.ok().filter(|status| !status.is_learner());
    eventually("the joiner votes", votes).await;
    for _ in 0..3 {
        cluster.put(3, "second", "yes").await;
    }
    cluster.get(3, "second").await;
    cluster.kill(1);
    shell(&cluster, "rm -r 1");
    cluster.start(1, AUTO);
    assert_eq!(cluster.get(1, "first").await, b"yes");
}

#[tokio::test]
async fn a_wiped_member_whose_seeds_have_all_left_catches_up_from_its_callers() {
    let mut cluster = begun(7).await;
    let gone = [8, 9].map(|n| cluster.address(n, 2380)).join(",");
    cluster.kill(3);
    shell(&cluster, "rm -r 3 3.guard");
    cluster.start(3, &format!("{AUTO} --members {},{gone}", cluster.address(3, 2380)));
    check_keys(&cluster, &["first"]).await;
    cluster.kill(1);
    cluster.put(3, "second", "yes").await;
}

#[tokio::test]
async fn empty_nodes_follow_a_founding_and_never_return_to_the_old_cluster() {
    let mut cluster = Cluster::new(2);
    let flags = format!("{AUTO} --members {},{}", cluster.address(1, 2380), cluster.address(2, 2380));
    (1..=2).for_each(|n| cluster.start(n, &flags));
    cluster.put(1, "first", "yes").await;

    // Node 2 loses its volume, and creates an empty store of the old cluster before the founding. Node 1 would fill it.
    (1..=2).for_each(|n| cluster.kill(n));
    shell(&cluster, "mv 2 old2");
    cluster.start(2, &format!("{flags} --cluster 1"));
    eventually("an empty store", async || cluster.store(2).join("IDENTITY").exists().then_some(())).await;
    cluster.kill(2);
    shell(&cluster, "mv 1 old1");
    let (succeeded, output) = crate::operator::found(&cluster, "--from old1 --cluster 2 --id 1 --dir 1");
    assert!(succeeded, "{output}");
    (1..=2).for_each(|n| cluster.start(n, &flags));
    cluster.put(1, "second", "yes").await;
    let is_recorded = async || {
        fs::read_to_string(cluster.store(1).with_extension("guard")).ok().filter(|it| it.contains("[2,1]"))
    };
    eventually("the guard file has the new cluster", is_recorded).await;

    // The founder is wiped while the old volume of node 2 is mounted.
    (1..=2).for_each(|n| cluster.kill(n));
    shell(&cluster, "rm -r 1 && mv 2 new2 && mv old2 2");
    (1..=2).for_each(|n| cluster.start(n, &flags));
    logged(&cluster, 1, "has run in a later one").await;
    cluster.kill(2);
    shell(&cluster, "rm -r 2 && mv new2 2");
    cluster.start(2, &flags);
    assert_eq!(cluster.get(1, "second").await, b"yes");
}

#[tokio::test]
async fn a_second_cluster_of_wiped_nodes_stops_when_the_member_with_the_data_returns() {
    let mut cluster = begun(1).await;
    // A start records the peers at once.
    cluster.kill(1);
    cluster.start(1, AUTO);
    check_keys(&cluster, &["first"]).await;
    (1..=3).for_each(|n| cluster.kill(n));
    shell(&cluster, "rm -r 2 3 2.guard 3.guard");
    (2..=3).for_each(|n| cluster.start(n, "--intent new-cluster"));
    cluster.put(2, "second", "yes").await;
    // A follower that knows of no commit has no history yet, and would catch up instead.
    for n in 2..=3 {
        cluster.get(n, "second").await;
    }
    cluster.start(1, AUTO);
    for n in 2..=3 {
        eventually("it stops serving", async || cluster.client(n).await.get("second", None).await.err())
            .await;
        logged(&cluster, n, "keep all directories").await;
    }
    (1..=3).for_each(|n| cluster.kill(n));
    let (succeeded, output) = crate::operator::found(&cluster, "--from 1 --cluster 2 --id 1 --dir new1");
    assert!(succeeded, "{output}");
    (1..=3).for_each(|n| cluster.start(n, &format!("{AUTO} --cluster 2 --dir new{n}")));
    check_keys(&cluster, &["first"]).await;
}

#[tokio::test]
async fn a_foreign_guard_file_changes_no_store() {
    let mut cluster = Cluster::running(1, "").await;
    cluster.kill(1);
    let other = Cluster::running(1, "").await;
    fs::copy(other.store(1).with_extension("guard"), cluster.store(1).with_extension("guard")).unwrap();
    cluster.start(1, AUTO);
    logged(&cluster, 1, "Raft is not running").await;
    cluster.kill(1);
    shell(&cluster, "rm 1.guard");
    cluster.start(1, AUTO);
    assert_eq!(cluster.get(1, "started").await, b"yes");
}

#[tokio::test]
async fn without_a_quorum_a_node_is_not_ready_and_reports_no_leader() {
    for keeps_leader in [false, true] {
        let mut cluster = begun(1).await;
        let leader = cluster.leader(1).await;
        let survivor = if keeps_leader { leader } else { leader % 3 + 1 };
        let codes = |cluster: &Cluster| {
            ["/health", "/readyz", "/livez", "/other"]
                .map(|path| cluster.http(survivor, path).unwrap()[9..12].to_owned())
        };
        eventually("it is ready", async || (codes(&cluster) == ["200", "200", "200", "404"]).then_some(()))
            .await;
        (1..=3).filter(|n| *n != survivor).for_each(|n| cluster.kill(n));
        eventually("it has no leader", async || {
            cluster.metric(survivor, "raft_has_leader").filter(|it| *it == 0.0)
        })
        .await;
        assert_eq!(codes(&cluster), ["503", "503", "200", "404"]);
        assert_eq!(cluster.client(survivor).await.status().await.unwrap().leader(), 0);
    }
}

#[tokio::test]
async fn a_new_member_joins_with_the_id_of_its_pod() {
    let mut cluster = begun(1).await;
    let mut client = cluster.client(1).await;
    client.member_add([format!("http://{}", cluster.address(4, 2380))], None).await.unwrap();
    cluster.start(4, AUTO);
    let all_vote = async || {
        let list = client.member_list().await.ok()?;
        list.members().iter().map(|it| (!it.is_learner()).then_some(it.id())).collect::<Option<Vec<_>>>()
    };
    assert_eq!(eventually("the pod votes", all_vote).await, [1, 2, 3, 4]);
    assert_eq!(cluster.get(4, "first").await, b"yes");
}

#[tokio::test]
async fn a_cluster_is_founded_in_a_directory_that_cannot_be_moved() {
    let mut cluster = begun(1).await;
    (1..=3).for_each(|n| cluster.kill(n));
    shell(&cluster, "cp -a 1 saved && find 1 2 3 -mindepth 1 -delete && mkdir 1/lost+found");
    let (succeeded, output) = crate::operator::found(&cluster, "--from saved --cluster 2 --id 1 --dir 1");
    assert!(succeeded, "{output}");
    (1..=3).for_each(|n| cluster.start(n, AUTO));
    check_keys(&cluster, &["first"]).await;
}

#[tokio::test]
async fn a_wiped_node_that_has_begun_alone_and_taken_no_write_rejoins() {
    let mut cluster = begun(1).await;
    // A node that has started again has stored the marks of its peers.
    (1..=3).for_each(|n| cluster.kill(n));
    (1..=3).for_each(|n| cluster.start(n, AUTO));
    check_keys(&cluster, &["first"]).await;
    (1..=3).for_each(|n| cluster.kill(n));
    shell(&cluster, "rm -r 1 1.guard");
    cluster.start(1, &format!("{AUTO} --members 1={}", cluster.address(1, 2380)));
    logged(&cluster, 1, "node 1 leads").await;
    let members = cluster.client(1).await.member_list().await.unwrap();
    assert_eq!(members.members()[0].client_urls(), [format!("http://{}", cluster.address(1, 2379))]);
    (2..=3).for_each(|n| cluster.start(n, AUTO));
    let has_restarted = || cluster.log(1).matches("serves clients").count() > 1;
    eventually("the catch-up", async || has_restarted().then_some(())).await;
    check_keys(&cluster, &["first"]).await;
}
