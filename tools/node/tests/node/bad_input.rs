//! Bad clients, bad peers and bad starts. Each is refused with its reason, and the data stays intact.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use etcd_client::GetOptions;
use etcd_client::proto::PbRangeRequest;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, Status};

use crate::cluster::{Cluster, eventually, status};

fn rejected(reason: &str) -> String {
    format!("rejected_requests_due_to_admission_control{{reason=\"{reason}\"}}")
}

fn framed(message: &[u8]) -> Bytes {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat().into()
}

async fn connect(cluster: &Cluster) -> h2::client::SendRequest<Bytes> {
    let stream = TcpStream::connect(cluster.address(1, 2379)).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn send(
    sender: &h2::client::SendRequest<Bytes>,
    method: &str,
    body: Bytes,
) -> h2::client::ResponseFuture {
    let request = hyper::Request::post(format!("http://node/etcdserverpb.KV/{method}"));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    let (response, mut stream) = sender.clone().ready().await.unwrap().send_request(request, false).unwrap();
    stream.send_data(body, true).unwrap();
    response
}

/// Sends an encoded request to the first node, and returns the encoded response.
pub async fn call(cluster: &Cluster, method: &str, request: &[u8]) -> Bytes {
    let response = send(&connect(cluster).await, method, framed(request)).await.await.unwrap();
    response.into_body().data().await.unwrap().unwrap().slice(5..)
}

#[tokio::test]
async fn malformed_and_oversized_requests() {
    let cluster = Cluster::running(1, "--quota-bytes 9000000").await;
    let sender = connect(&cluster).await;
    let bodies =
        [framed(&[0xff; 40]), framed(b""), Bytes::new(), Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 1])];
    for body in bodies {
        let response = send(&sender, "Put", body).await.await.unwrap();
        assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), Code::InvalidArgument);
    }
    assert_eq!(cluster.metric(1, &rejected("malformed")), Some(4.0));
    let mut client = cluster.client(1).await;
    let error = status(client.put("large", vec![7; 2 << 20], None).await.unwrap_err());
    assert_eq!(error.message(), "etcdserver: request is too large");
    for n in 0..9 {
        cluster.put(1, &format!("large {n}"), vec![7; 1 << 20]).await;
    }
    let error = status(client.get("large", Some(GetOptions::new().with_prefix())).await.unwrap_err());
    assert_eq!(error.message(), "the response is too large: set a limit");
    assert_eq!(status(client.put("one", "more", None).await.unwrap_err()).code(), Code::ResourceExhausted);
    for reason in ["request_too_large", "response_too_large", "quota"] {
        assert_eq!(cluster.metric(1, &rejected(reason)), Some(1.0), "{reason}");
    }
    client.delete("large 0", None).await.unwrap();
    cluster.put(1, "one", "more").await;
    assert_eq!(cluster.get(1, "started").await, b"yes");
}

#[tokio::test]
async fn a_client_that_never_reads() {
    let cluster = Cluster::running(1, "").await;
    cluster.put(1, "large", vec![7; 1 << 20]).await;
    let (sender, mut unread) = (connect(&cluster).await, Vec::new());
    let get = framed(&PbRangeRequest { key: "large".into(), ..PbRangeRequest::default() }.encode_to_vec());
    for _ in 0..1000 {
        unread.push(send(&sender, "Range", get.clone()).await);
    }
    cluster.counted(1, &rejected("unread_responses")).await;
    assert_eq!(cluster.get(1, "large").await.len(), 1 << 20);
    cluster.counted(1, "closed_slow_clients").await;
    assert!(cluster.peak_memory_mib(1) < 200, "{} MiB", cluster.peak_memory_mib(1));
}

#[tokio::test]
async fn a_peer_with_the_wrong_secret_or_cluster() {
    let mut cluster = Cluster::new(3);
    for name in ["right", "wrong"] {
        fs::write(cluster.dir.path().join(name), name.repeat(4)).unwrap();
    }
    (1..=2).for_each(|n| cluster.start(n, "--intent new-cluster --secret-file right"));
    cluster.put(1, "key", "value").await;
    let strangers = [
        ("--secret-file wrong", "wrong_secret", "check --secret-file"),
        ("--secret-file right --cluster 2 --dir other", "wrong_cluster", "check --cluster"),
    ];
    for (flags, reason, advice) in strangers {
        cluster.start(3, &format!("--intent new-cluster {flags}"));
        cluster.counted(1, &format!("refused_peers{{reason=\"{reason}\"}}")).await;
        eventually(advice, async || cluster.log(3).contains(advice).then_some(())).await;
        let status = eventually("it runs", async || cluster.client(3).await.status().await.ok()).await;
        assert_eq!(status.raft_applied_index(), 0);
        cluster.kill(3);
    }
    TcpStream::connect(cluster.address(1, 2380))
        .await
        .unwrap()
        .write_all(b"GET / HTTP/1.0\r\n\r\n")
        .await
        .unwrap();
    cluster.counted(1, "refused_peers{reason=\"malformed\"}").await;
    assert_eq!(cluster.get(2, "key").await, b"value");
}

/// Forwards a peer's connections. While `alters` is set, it changes one bit in each large message.
async fn proxy(listener: TcpListener, to: String, alters: Arc<AtomicBool>) {
    while let Ok((caller, _)) = listener.accept().await {
        let Ok(callee) = TcpStream::connect(&to).await else { continue };
        let ((mut requests, mut back), (mut replies, mut onward)) =
            (caller.into_split(), callee.into_split());
        let alters = alters.clone();
        tokio::spawn(async move { tokio::io::copy(&mut replies, &mut back).await });
        tokio::spawn(async move {
            while let Ok(len) = requests.read_u32().await {
                let mut message = vec![0; len as usize];
                requests.read_exact(&mut message).await?;
                if len > 100_000 && alters.load(Ordering::Relaxed) {
                    message[50_000] ^= 1;
                }
                onward.write_all(&[&len.to_be_bytes()[..], &message].concat()).await?;
            }
            std::io::Result::Ok(())
        });
    }
}

#[tokio::test]
async fn altered_snapshot_chunks() {
    let mut cluster = Cluster::running(1, "--snapshot-entries 10").await;
    let mut random = fastrand::Rng::with_seed(1);
    let value: Vec<u8> = (0..500_000).map(|_| random.u8(..)).collect();
    cluster.put(1, "large", &value).await;
    while cluster.metric(1, "raft_snapshot_index").is_none_or(|index| index < 15.0) {
        cluster.put(1, "small", "value").await;
    }
    let (alters, listener) =
        (Arc::new(AtomicBool::new(true)), TcpListener::bind(cluster.address(3, 2380)).await.unwrap());
    tokio::spawn(proxy(listener, cluster.address(2, 2380), alters.clone()));
    let added = cluster
        .client(1)
        .await
        .member_add([format!("http://{}", cluster.address(3, 2380))], None)
        .await
        .unwrap();
    cluster.start(2, &format!("--id {:x} --intent new-cluster --join", added.member().unwrap().id()));
    cluster.counted(2, "seawall_transfer_refused_chunks").await;
    eventually("it is logged", async || {
        cluster.log(2).contains("refused a part of a snapshot").then_some(())
    })
    .await;
    assert_eq!(cluster.client(2).await.status().await.unwrap().raft_applied_index(), 0);
    alters.store(false, Ordering::Relaxed);
    assert!(cluster.get(2, "large").await == value);
}

#[tokio::test]
async fn a_start_on_the_wrong_directory_or_an_old_backup() {
    let mut cluster = Cluster::running(1, "").await;
    cluster.kill(1);
    let (store, backup, current) = (cluster.store(1), cluster.store(3), cluster.store(4));
    assert!(Command::new("cp").arg("-r").args([&store, &backup]).status().unwrap().success());
    assert!(cluster.refusal(2, "--dir 1").await.contains("check --dir, --id"));
    assert!(cluster.refusal(1, "--intent new-cluster").await.contains("check --dir, --id"));
    assert!(cluster.refusal(1, "--listen-peer 0.0.0.0:2380").await.contains("pass --secret-file"));
    cluster.start(1, "");
    cluster.put(1, "after", "the backup").await;
    cluster.kill(1);
    fs::rename(&store, &current).and_then(|()| fs::rename(&backup, &store)).unwrap();
    assert!(cluster.refusal(1, "").await.contains("it is an old copy"));
    fs::remove_dir_all(&store).and_then(|()| fs::rename(&current, &store)).unwrap();
    cluster.start(1, "");
    assert_eq!(cluster.get(1, "after").await, b"the backup");
}

#[tokio::test]
async fn an_intent_that_is_left_in_the_command_line() {
    let mut cluster = Cluster::running(3, "").await;
    cluster.kill(1);
    let (store, copy) = (cluster.store(1), cluster.store(4));
    fs::remove_dir_all(&store).unwrap();
    assert!(cluster.refusal(1, "--intent new-cluster").await.contains("start with --intent replacement"));
    assert!(!store.exists(), "the refused start created a store");

    // It knows no peer and no peer reaches it, so the replacement cannot catch up.
    cluster.start(
        1,
        &format!("--intent replacement --members 1={0} --listen-peer {0}", cluster.address(4, 2380)),
    );
    eventually("it waits", async || cluster.log(1).contains("another node").then_some(())).await;
    cluster.kill(1);
    assert!(Command::new("cp").arg("-r").args([&store, &copy]).status().unwrap().success());
    cluster.start(1, "--intent replacement");
    cluster.counted(1, "completed_replacements").await;
    cluster.kill(1);
    assert!(cluster.refusal(1, "--intent replacement").await.contains("leave out --intent"));
    fs::remove_dir_all(&store).and_then(|()| fs::rename(&copy, &store)).unwrap();
    assert!(cluster.refusal(1, "--intent replacement").await.contains("it is an old copy"));

    // The guard does not keep the machine from becoming another member.
    fs::remove_dir_all(&store).unwrap();
    cluster.start(1, "--id 9 --intent new-cluster --join");
    eventually("it starts", async || cluster.log(1).contains("serves clients").then_some(())).await;
}
