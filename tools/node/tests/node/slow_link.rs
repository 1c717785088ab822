//! A follower behind a link on which one entry takes longer than an ordinary call may.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use crate::cluster::Cluster;

/// The bytes that a link has carried. A connection holds the lock while it uses the link.
type Link = Arc<Mutex<usize>>;

/// Carries at most 330 kB/s from all callers together to `target`.
async fn relay(listener: TcpListener, target: String, link: Link) {
    while let Ok((caller, _)) = listener.accept().await {
        if let Ok(callee) = TcpStream::connect(&target).await {
            tokio::spawn(carry(caller, callee, link.clone()));
        }
    }
}

async fn carry(mut caller: TcpStream, mut callee: TcpStream, link: Link) -> io::Result<()> {
    caller.set_nodelay(true)?;
    callee.set_nodelay(true)?;
    let (mut requests, mut back) = caller.split();
    let (mut replies, mut forth) = callee.split();
    let slowly = async {
        let mut buffer = [0; 10_000];
        while let len @ 1.. = requests.read(&mut buffer).await? {
            let mut carried = link.lock().await;
            *carried += len;
            tokio::time::sleep(Duration::from_micros(3 * len as u64)).await;
            drop(carried);
            forth.write_all(&buffer[..len]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = slowly => ended,
        ended = tokio::io::copy(&mut replies, &mut back) => ended.map(drop),
    }
}

#[tokio::test]
async fn a_large_entry_crosses_a_slow_link_without_being_sent_again_and_again() {
    let mut cluster = Cluster::running(3, "").await;
    let slow = if cluster.leader(1).await == 3 { 2 } else { 3 };
    cluster.kill(slow);
    let hidden = cluster.address(slow, 2381);
    let listener = TcpListener::bind(cluster.address(slow, 2380)).await.unwrap();
    let link = Link::default();
    tokio::spawn(relay(listener, hidden.clone(), link.clone()));
    cluster.start(slow, &format!("--listen-peer {hidden}"));
    cluster.get(slow, "started").await;

    let mut value = vec![0; 1_400_000];
    fastrand::Rng::with_seed(1).fill(&mut value);
    cluster.put(1, "large", &value).await;
    cluster.put(1, "small", "after it").await;
    assert_eq!(cluster.get(slow, "small").await, b"after it");
    // An election may cause one repetition.
    let carried = *link.lock().await;
    assert!(carried < 5 * value.len() / 2, "{carried}");
}
