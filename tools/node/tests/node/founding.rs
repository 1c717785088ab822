//! What `found` takes from damaged stores, what it asks the old cluster, and the revisions of the new one.

use std::fs;

use crate::cluster::{Cluster, eventually};
use crate::operator::found;

const FROM_FIRST: &str = "--from 1 --cluster 2 --id 1 --dir new";

fn corrupt(cluster: &Cluster, n: usize, value: &str) {
    let paths = fs::read_dir(cluster.store(n)).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.extension().is_some_and(|it| it == "seg")) {
        let mut bytes = fs::read(&path).unwrap();
        while let Some(at) = bytes.windows(value.len()).position(|window| window == value.as_bytes()) {
            bytes[at] ^= 1;
        }
        fs::write(path, bytes).unwrap();
    }
}

#[track_caller]
fn check_refused(cluster: &Cluster, flags: &str, reason: &str) {
    let (succeeded, output) = found(cluster, flags);
    assert!(!succeeded && output.contains(reason), "{output}");
    assert!(!cluster.dir.path().join("new").exists());
}

#[track_caller]
fn check_founded(cluster: &Cluster, flags: &str) -> String {
    let (succeeded, output) = found(cluster, flags);
    assert!(succeeded, "{output}");
    output
}

async fn revision(cluster: &Cluster, n: usize, key: &str) -> i64 {
    let read = eventually("a get succeeds", async || cluster.client(n).await.get(key, None).await.ok()).await;
    read.kvs()[0].mod_revision()
}

#[tokio::test]
async fn two_stores_that_are_damaged_in_different_places_lose_nothing() {
    let mut cluster = Cluster::running(2, "").await;
    let keys = ["the first key", "the second key", "the third key", "the last key"];
    for key in keys {
        cluster.put(1, key, "value").await;
    }
    (1..=2).for_each(|n| cluster.kill(n));
    (1..=2).for_each(|n| corrupt(&cluster, n, keys[n - 1]));
    check_refused(&cluster, FROM_FIRST, "LOST: entries");
    check_founded(&cluster, &format!("{FROM_FIRST} --from 2"));
    cluster.start(1, "--cluster 2 --dir new");
    cluster.start(2, "--cluster 2 --dir new2 --intent new-cluster --join");
    for key in keys {
        assert_eq!(cluster.get(2, key).await, b"value");
    }
}

#[tokio::test]
async fn a_founding_is_refused_while_the_old_cluster_may_serve() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, "a secret that is long enough\n").unwrap();
    let secret = format!("--secret-file {}", secret.path().display());
    let mut cluster = Cluster::running(3, &secret).await;
    cluster.kill(1);
    check_refused(&cluster, FROM_FIRST, "which is a majority");
    assert!(check_founded(&cluster, "--from 1 --dry-run").contains("still runs"));
    check_founded(&cluster, "--from 1 --cluster 2 --id 1 --dir copy --ignore-old-members");
    cluster.kill(2);
    check_refused(&cluster, FROM_FIRST, "--secret-file");
    assert!(check_founded(&cluster, &format!("{FROM_FIRST} {secret}")).contains("still runs"));
}

#[tokio::test]
async fn a_minority_of_the_sources_members_may_serve_under_a_later_membership() {
    let mut cluster = Cluster::running(3, "--snapshot-entries 2").await;
    cluster.kill(1);
    for id in [1, 2] {
        let remove = async || {
            let mut client = cluster.client(3).await;
            drop(client.member_remove(id).await);
            client.member_list().await.ok().filter(|list| list.members().iter().all(|it| it.id() != id))
        };
        eventually("it is removed", remove).await;
    }
    cluster.kill(2);
    cluster.put(3, "key", "value").await;
    check_refused(&cluster, FROM_FIRST, "and serves");
}

#[tokio::test]
async fn revisions_grow_across_foundings_from_one_old_store_and_all_members_agree() {
    let mut cluster = Cluster::running(3, "").await;
    cluster.kill(1);
    cluster.put(2, "lock", "old").await;
    let started = revision(&cluster, 2, "started").await;
    let mut last = revision(&cluster, 2, "lock").await;
    // The last founding is from a founded store.
    for (id, source) in [(2, "1"), (3, "1"), (4, "founder2")] {
        (1..=3).for_each(|n| cluster.kill(n));
        let flags = format!("--cluster {id} --dir founder{id}");
        assert!(check_founded(&cluster, &format!("--from {source} --id 1 {flags}")).contains("no member"));
        cluster.start(1, &flags);
        cluster.start(2, &format!("--cluster {id} --dir joiner{id} --intent new-cluster --join"));
        cluster.put(1, "lock", "new").await;
        let next = revision(&cluster, 1, "lock").await;
        assert!(next > last, "{next} after {last}");
        assert_eq!(revision(&cluster, 2, "lock").await, next);
        assert_eq!(revision(&cluster, 2, "started").await, started);
        last = next;
    }
}
