//! Causes each situation of the manual's runbook, and runs the commands of its section as they are written.
//!
//! They need `etcdctl` and `seawall` on the `PATH`.

use std::fs::{self, File};
use std::process::{Command, Output};
use std::time::Instant;

use crate::cluster::{CURRENT_BUILD, Cluster, eventually};

const RUNBOOK: &str = include_str!("../../../../docs/operations/runbook.md");
const KEYS: usize = 30;

fn shell(cluster: &Cluster, line: &str) -> Command {
    let programs = std::path::Path::new(CURRENT_BUILD).parent().unwrap().display();
    let mut command = Command::new("bash");
    command.args(["-c", &format!("exec {line}")]).current_dir(cluster.dir.path());
    command
        .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()))
        .env("MEMBERS", &cluster.members);
    command
        .env("ETCDCTL_ENDPOINTS", [1, 2, 3].map(|n| cluster.address(n, 2379)).join(","))
        .env("NO_PROXY", "*");
    for n in 1..=3 {
        let (client, peer, members) = (cluster.address(n, 2379), cluster.address(n, 2380), &cluster.members);
        let flags = format!(
            "--intent auto --id {n} --members {members} --listen-client {client} --listen-peer {peer} --stall-timeout 60s"
        );
        command.env(format!("NODE{n}"), flags);
    }
    command
}

#[track_caller]
fn succeeded(line: &str, output: Output) -> String {
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn run(cluster: &Cluster, line: &str) -> String {
    succeeded(line, shell(cluster, line).output().unwrap())
}

/// Three nodes in the runbook's directories, which have all applied the keys. `None` if a program is missing.
async fn prepared() -> Option<Cluster> {
    if ["etcdctl", "seawall"].iter().any(|program| Command::new(program).arg("--help").output().is_err()) {
        println!("SKIPPED 1 test: the runbook needs etcdctl and seawall on the PATH");
        return None;
    }
    let mut cluster = Cluster::new(3);
    (1..=3).for_each(|n| cluster.start(n, &format!("--dir n{n} --intent auto --snapshot-entries 25")));
    for key in 0..KEYS {
        cluster.put(1, &format!("key{key}"), format!("value of key {key};")).await;
    }
    for n in 1..=3 {
        cluster.get(n, "key0").await;
    }
    Some(cluster)
}

/// Runs a section, and requires that all nodes then have all keys and a new one.
async fn follow(cluster: &mut Cluster, heading: &str) {
    let section = RUNBOOK.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let block = section.split_once("```sh runbook\n").unwrap().1.split_once("```").unwrap().0;
    assert!(block.lines().filter(|line| !line.ends_with('&')).count() <= 3, "more than three commands");
    let (began, mut resumed) = (Instant::now(), None);
    for line in block.lines() {
        if let Some(start) = line.strip_suffix(" &") {
            let n = start.split_once("$NODE").unwrap().1[..1].parse().unwrap();
            let log = File::create(cluster.store(n).with_extension("log")).unwrap();
            cluster.adopt(n, shell(cluster, start).stderr(log).spawn().unwrap());
        } else if line.starts_with("etcdctl") {
            let succeeds = |line| shell(cluster, line).output().unwrap().status.success().then_some(());
            eventually("a write succeeds", async || succeeds("etcdctl put key-after recovery")).await;
            resumed = Some(began.elapsed());
            eventually(line, async || succeeds(line)).await;
        } else {
            print!("$ {line}\n{}", run(cluster, line));
        }
    }
    println!(
        "{heading}: writes resumed after {:.1?}, and all nodes were healthy after {:.1?}",
        resumed.unwrap(),
        began.elapsed()
    );
    let mut contents = Vec::new();
    for n in 1..=3 {
        let read = format!("env ETCDCTL_ENDPOINTS={} etcdctl get --prefix key", cluster.address(n, 2379));
        let served =
            async || Some(shell(cluster, &read).output().unwrap()).filter(|output| output.status.success());
        contents.push(succeeded(&read, eventually("the node serves", served).await));
    }
    assert_eq!(contents[0].lines().count(), 2 * (KEYS + 1), "{}", contents[0]);
    assert!(contents.iter().all(|other| *other == contents[0]), "{contents:?}");
}

fn lose_disk(cluster: &mut Cluster, n: usize) {
    cluster.kill(n);
    fs::remove_dir_all(cluster.dir.path().join(format!("n{n}"))).unwrap();
}

#[tokio::test]
async fn one_bad_sector() {
    let Some(mut cluster) = prepared().await else { return };
    crate::faults::zero_sector(
        &cluster.dir.path().join("n3"),
        format!("value of key {};", KEYS - 3).as_bytes(),
    );
    let damaged = Instant::now();
    cluster.counted(3, "completed_repairs").await;
    println!("the sector was found and repaired after {:.1?}", damaged.elapsed());
    follow(&mut cluster, "One bad sector").await;
}

#[tokio::test]
async fn one_lost_disk() {
    let Some(mut cluster) = prepared().await else { return };
    lose_disk(&mut cluster, 3);
    follow(&mut cluster, "One lost disk").await;
}

#[tokio::test]
async fn a_lost_majority() {
    let Some(mut cluster) = prepared().await else { return };
    cluster.kill(1);
    (2..=3).for_each(|n| lose_disk(&mut cluster, n));
    follow(&mut cluster, "A lost majority").await;
    assert!(run(&cluster, "seawall history new1").contains("founded cluster 2"));
}

#[tokio::test]
async fn everything_lost() {
    let Some(mut cluster) = prepared().await else { return };
    cluster.kill(2);
    run(&cluster, "seawall archive push n2 vault");
    (1..=3).for_each(|n| lose_disk(&mut cluster, n));
    follow(&mut cluster, "Everything lost").await;
}
