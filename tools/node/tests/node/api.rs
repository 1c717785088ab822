//! The node answers as etcd does.

use std::process::{Command, Stdio};

use etcd_client::proto::*;
use etcd_client::{Client, Compare, CompareOp, DeleteOptions, GetOptions, PutOptions, SortOrder, SortTarget};
use etcd_client::{Txn, TxnOp};
use fastrand::Rng;
use prost::Message;
use tonic::Code;

use crate::cluster::{Cluster, eventually, status};

fn key(random: &mut Rng) -> String {
    random.choice(["a", "b", "b/1", "b/2", "c"]).unwrap().into()
}

fn comparison(random: &mut Rng, revision: i64) -> Compare {
    let order =
        random.choice([CompareOp::Equal, CompareOp::NotEqual, CompareOp::Less, CompareOp::Greater]).unwrap();
    let revision = random.choice([0, revision - 3, revision]).unwrap();
    let compare = match random.u8(..4) {
        0 => Compare::value(key(random), order, [random.u8(..3)]),
        1 => Compare::version(key(random), order, random.i64(0..3)),
        2 => Compare::create_revision(key(random), order, revision),
        _ => Compare::mod_revision(key(random), order, revision),
    };
    if random.u8(..4) == 0 { compare.with_prefix() } else { compare }
}

fn get(random: &mut Rng) -> TxnOp {
    let options = GetOptions::new().with_limit(random.i64(0..3));
    let options = match random.u8(..6) {
        0 => options,
        1 => options.with_prefix().with_keys_only(),
        2 => options.with_from_key(),
        3 => GetOptions::new().with_from_key().with_count_only(),
        4 => options.with_from_key().with_sort(SortTarget::Key, SortOrder::Descend),
        _ => options.with_range(key(random)),
    };
    TxnOp::get(key(random), Some(options))
}

fn branch(random: &mut Rng) -> Vec<TxnOp> {
    let write = match random.u8(..6) {
        0 => get(random),
        1 => TxnOp::delete(key(random), Some(DeleteOptions::new().with_prefix().with_prev_key())),
        2 => TxnOp::put(key(random), [random.u8(..3)], None),
        _ => TxnOp::put(key(random), [random.u8(..3)], Some(PutOptions::new().with_prev_key())),
    };
    vec![get(random), write, get(random)]
}

/// The revision after a transaction, and its response without the headers.
async fn execute(client: &mut Client, txn: Txn) -> (i64, PbTxnResponse) {
    let mut response = client.txn(txn).await.unwrap().0;
    for operation in &mut response.responses {
        match operation.response.as_mut().unwrap() {
            PbTxnOpResponse::ResponseRange(it) => it.header = None,
            PbTxnOpResponse::ResponsePut(it) => it.header = None,
            PbTxnOpResponse::ResponseDeleteRange(it) => it.header = None,
            PbTxnOpResponse::ResponseTxn(_) => unreachable!(),
        }
    }
    (response.header.take().unwrap().revision, response)
}

#[tokio::test]
async fn random_transactions_have_the_same_results_as_on_etcd() {
    let mut cluster = Cluster::new(1);
    let [client, peer] = [2379, 2380].map(|port| format!("http://{}", cluster.address(2, port)));
    let mut etcd = Command::new("etcd");
    etcd.args([
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        &peer,
    ]);
    etcd.args(["--initial-advertise-peer-urls", &peer, "--initial-cluster", &format!("default={peer}")]);
    let Ok(etcd) = etcd.current_dir(cluster.dir.path()).stderr(Stdio::null()).spawn() else {
        return println!("SKIPPED 1 test: etcd is not installed");
    };
    cluster.adopt(2, etcd);
    cluster.start(1, "--intent new-cluster");
    assert_eq!(cluster.get(1, "a").await, cluster.get(2, "a").await);
    let seed = std::env::var("SEAWALL_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut random, mut revision) = (Rng::with_seed(seed), 1);
    let (mut ours, mut theirs) = (cluster.client(1).await, cluster.client(2).await);
    for _ in 0..500 {
        let when: Vec<_> = (0..random.u8(..3)).map(|_| comparison(&mut random, revision)).collect();
        let txn = Txn::new().when(when).and_then(branch(&mut random)).or_else(branch(&mut random));
        let expected = execute(&mut theirs, txn.clone()).await;
        assert_eq!(
            execute(&mut ours, txn.clone()).await,
            expected,
            "replay with SEAWALL_SEED={seed}: {txn:?}"
        );
        revision = expected.0;
    }
    assert!(revision > 100);
}

#[tokio::test]
async fn everything_else_is_unimplemented() {
    let cluster = Cluster::running(1, "").await;
    let mut client = cluster.client(1).await;
    let errors = [
        client.lease_grant(10, None).await.err(),
        client.compact(1, None).await.err(),
        client.put("a", "b", Some(PutOptions::new().with_lease(7))).await.err(),
        client.get("a", Some(GetOptions::new().with_revision(1))).await.err(),
        client.txn(Txn::new().and_then([TxnOp::txn(Txn::new())])).await.err(),
    ];
    assert_eq!(errors.map(|error| status(error.unwrap()).code()), [Code::Unimplemented; 5]);
    assert_eq!(cluster.get(1, "a").await, b"");
}

#[tokio::test]
async fn unusual_transactions_are_judged_as_etcd_does() {
    let cluster = Cluster::running(1, "").await;
    let mut client = cluster.client(1).await;
    let without_key = Txn::new().when([Compare::version("", CompareOp::Equal, 0)]);
    let put_and_deleted = Txn::new().and_then([TxnOp::put("k", "v", None), TxnOp::delete("k", None)]);
    for txn in [without_key, put_and_deleted] {
        assert_eq!(status(client.txn(txn).await.unwrap_err()).code(), Code::InvalidArgument);
    }
    // The key's version is 1, but the target selects its revision, which is compared with zero.
    let (key, target_union) = ("started".into(), Some(PbTargetUnion::Version(1)));
    let compare =
        vec![PbCompare { key, target: PbCompareTarget::Mod.into(), target_union, ..PbCompare::default() }];
    let txn = PbTxnRequest { compare, ..PbTxnRequest::default() };
    let response = crate::bad_input::call(&cluster, "Txn", &txn.encode_to_vec()).await;
    assert!(!PbTxnResponse::decode(response).unwrap().succeeded);
}

#[tokio::test]
async fn the_documented_metrics_exist() {
    let cluster = Cluster::running(1, "").await;
    cluster.counted(1, "raft_commit_index").await;
    let readme = include_str!("../../README.md").split("## Health and metrics").nth(1).unwrap();
    let always = readme.lines().filter(|line| line.starts_with("| `") && !line.contains("first event"));
    let names: Vec<_> =
        always.flat_map(|line| line.split('|').nth(1).unwrap().split('`').skip(1).step_by(2)).collect();
    assert!(names.len() >= 10, "{names:?}");
    names.iter().for_each(|name| assert!(cluster.metric(1, name).is_some(), "{name}"));
}

#[tokio::test]
async fn a_new_member_gets_a_snapshot_and_takes_over_from_a_removed_one() {
    let mut cluster = Cluster::running(1, "--snapshot-entries 10").await;
    for n in 0..30 {
        cluster.put(1, &n.to_string(), "old").await;
    }
    // Until the leader has compacted its log, it would send the entries instead.
    cluster.counted(1, "raft_snapshot_index").await;
    let (mut client, url) = (cluster.client(1).await, format!("http://{}", cluster.address(2, 2380)));
    let id = client.member_add([url.clone()], None).await.unwrap().member().unwrap().id();
    assert_eq!(status(client.member_add([url], None).await.unwrap_err()).code(), Code::FailedPrecondition);
    cluster.start(2, &format!("--id {id:x} --intent new-cluster --join"));
    let all_vote = async || {
        client.member_list().await.ok().filter(|list| list.members().iter().all(|it| !it.is_learner()))
    };
    assert_eq!(eventually("the learner is promoted", all_vote).await.members().len(), 2);
    cluster.counted(2, "seawall_installed_bytes").await;
    eventually("the first node is removed", async || client.member_remove(1).await.ok()).await;
    eventually("the second node leads", async || (cluster.leader(2).await as u64 == id).then_some(())).await;
    cluster.kill(1);
    cluster.put(2, "new", "value").await;
    assert_eq!(cluster.get(2, "0").await, b"old");
}
