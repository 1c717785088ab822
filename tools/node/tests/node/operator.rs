//! An operator's changes and slips: removed and moved members, deleted directories, foundings, and monitoring.

use std::fs;
use std::process::Command;

use crate::cluster::{CURRENT_BUILD, Cluster, eventually, status};

/// Runs `seawall-node found`, and returns whether it succeeded and all that it printed.
pub fn found(cluster: &Cluster, flags: &str) -> (bool, String) {
    let mut command = Command::new(CURRENT_BUILD);
    command.args(["found", "--members", &cluster.members]).args(flags.split(' '));
    let output = command.current_dir(cluster.dir.path()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test]
async fn only_the_dead_member_can_be_removed_and_it_exits_when_it_returns() {
    let mut cluster = Cluster::running(3, "").await;
    cluster.kill(3);
    cluster.put(1, "key", "value").await;
    let leader = cluster.leader(1).await;
    let mut client = cluster.client(leader).await;
    let refused = status(client.member_remove(3 - leader as u64).await.unwrap_err());
    assert!(refused.message().contains("unhealthy cluster"), "{refused}");
    let refused =
        status(client.member_update(3 - leader as u64, ["http://127.0.0.1:9".to_owned()]).await.unwrap_err());
    assert!(refused.message().contains("unhealthy cluster"), "{refused}");
    eventually("it is removed", async || client.member_remove(3).await.ok()).await;
    assert!(cluster.refusal(3, "").await.contains("was removed"));
    cluster.put(1, "key", "again").await;
}

#[tokio::test]
async fn a_moved_member_exits_until_its_address_is_updated() {
    let mut cluster = Cluster::running(3, "").await;
    cluster.kill(3);
    let (old, new) = (cluster.address(3, 2380), cluster.address(4, 2380));
    let flags = format!("--listen-peer {new} --members {}", cluster.members.replace(&old, &new));
    assert!(cluster.refusal(3, &flags).await.contains("update the member's address"));
    let update = async || cluster.client(1).await.member_update(3, [format!("http://{new}")]).await.ok();
    eventually("it is updated", update).await;
    cluster.start(3, &flags);
    cluster.put(1, "key", "value").await;
    assert_eq!(cluster.get(3, "key").await, b"value");
}

#[tokio::test]
async fn a_node_whose_directory_is_deleted_exits() {
    let mut cluster = Cluster::running(1, "").await;
    eventually("it is deleted", async || fs::remove_dir_all(cluster.store(1)).ok()).await;
    assert!(cluster.failure(1).await.contains("were deleted"));
}

#[tokio::test]
async fn a_founding_takes_the_best_store_and_refuses_the_old_cluster_and_a_second_founding() {
    let mut cluster = Cluster::running(3, "").await;
    assert!(found(&cluster, "--from 3 --dry-run").1.contains("locked"));
    cluster.kill(3);
    cluster.put(1, "late", "value").await;
    (1..=2).for_each(|n| cluster.kill(n));
    assert!(found(&cluster, "--from 3,2 --dry-run").1.contains("most advanced: 2"));
    for (slip, advice) in
        [("--cluster 1 --id 1", "must differ"), ("--cluster 2 --id 7", "one of the members")]
    {
        let (succeeded, output) = found(&cluster, &format!("--from 2 --dir new1 {slip}"));
        assert!(!succeeded && output.contains(advice), "{output}");
    }
    assert!(found(&cluster, "--from 3,2 --cluster 2 --id 1 --dir new1").0);
    assert!(found(&cluster, "--from 3 --cluster 2 --id 3 --dir new3").0);
    assert!(found(&cluster, "--from new1,new3 --dry-run").1.contains("different foundings"));

    cluster.start(1, "--cluster 2 --dir new1");
    cluster.start(2, "--cluster 2 --dir new2 --intent new-cluster --join");
    assert_eq!(cluster.get(2, "late").await, b"value");
    assert!(cluster.refusal(3, "--cluster 2 --dir new3").await.contains("different histories"));
    cluster.start(3, "");
    cluster.counted(1, "refused_peers{reason=\"wrong_cluster\"}").await;
    cluster.put(1, "new", "value").await;
    assert!(cluster.client(3).await.get("started", None).await.is_err());
}

#[tokio::test]
async fn a_founder_keeps_its_data_if_the_others_start_without_join() {
    let mut cluster = Cluster::running(3, "").await;
    (1..=3).for_each(|n| cluster.kill(n));
    assert!(found(&cluster, "--from 1 --cluster 2 --id 1 --dir new1").0);
    (2..=3).for_each(|n| cluster.start(n, &format!("--cluster 2 --dir wrong{n} --intent new-cluster")));
    cluster.put(2, "key", "of an empty cluster").await;
    assert!(cluster.refusal(1, "--cluster 2 --dir new1").await.contains("keep all directories"));
    assert_eq!(cluster.get(3, "key").await, b"of an empty cluster");
    (2..=3).for_each(|n| cluster.kill(n));
    (2..=3).for_each(|n| cluster.start(n, &format!("--cluster 2 --dir new{n} --intent new-cluster --join")));
    cluster.start(1, "--cluster 2 --dir new1");
    assert_eq!(cluster.get(3, "started").await, b"yes");
}

#[tokio::test]
async fn a_founding_checks_its_members_and_can_be_repeated_in_one_directory() {
    let mut cluster = Cluster::running(1, "").await;
    cluster.kill(1);
    for (member, advice) in [("2=host", "HOST:PORT"), ("2=http://host:1", "HOST:PORT"), ("1=host:1", "twice")]
    {
        let (succeeded, output) =
            found(&cluster, &format!("--from 1 --cluster 2 --id 1 --dir new --members {member}"));
        assert!(!succeeded && output.contains(advice), "{output}");
    }
    for _ in 0..2 {
        drop(fs::remove_dir_all(cluster.dir.path().join("new")));
        assert!(found(&cluster, "--from 1 --cluster 2 --id 1 --dir new").0);
        cluster.start(1, "--cluster 2 --dir new");
        assert_eq!(cluster.get(1, "started").await, b"yes");
        cluster.kill(1);
    }
}

#[tokio::test]
async fn every_member_has_a_client_url_and_every_alert_rule_a_series() {
    let cluster = Cluster::running(3, "").await;
    let listed = async || {
        let list = cluster.client(2).await.member_list().await.ok()?;
        let urls: Vec<_> = list.members().iter().flat_map(|member| member.client_urls().to_vec()).collect();
        (urls == [1, 2, 3].map(|n| format!("http://{}", cluster.address(n, 2379)))).then_some(())
    };
    eventually("all client URLs are listed", listed).await;
    let rules =
        include_str!("../../../../engine/monitor/alerts.yml").lines().filter_map(|it| it.split_once("expr:"));
    for (_, rule) in rules {
        let mut words = rule.split(|c: char| !c.is_ascii_lowercase() && c != '_');
        let name = words.find(|word| word.contains('_') && !rule.contains(&format!("{word}("))).unwrap();
        eventually(name, async || cluster.metric(1, name)).await;
    }
    let reading = seawall_monitor::ask(cluster.store(1)).unwrap();
    assert!(reading.distributions["seawall_sync_seconds"].count() > 0);
}
