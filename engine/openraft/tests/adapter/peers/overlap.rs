//! Catch-ups and transfers over generated links, which reorder and lose calls, and limit how many run at once.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind};
use std::time::Duration;

use seawall::vfs::mem::MemVfs;
use seawall_openraft::v0_10::Snapshots;
use seawall_openraft::{Concurrent, Intent};
use seawall_testkit::fixtures::noise;
use tokio::sync::Semaphore;

use super::{OURS, Store, Types};

struct Link {
    random: RefCell<fastrand::Rng>,
    connections: Semaphore,
    /// The number of the large message that is lost.
    lost: usize,
    large_messages: Cell<usize>,
    has_overlapped: Cell<bool>,
    limit: usize,
}

impl Link {
    fn new(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let limit = [64, 1, 3][seed as usize % 3];
        Self {
            connections: Semaphore::new(limit),
            lost: random.usize(3..7),
            random: random.into(),
            large_messages: 0.into(),
            has_overlapped: false.into(),
            limit,
        }
    }

    async fn carry(&self, message: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.connections.available_permits() < self.limit {
            self.has_overlapped.set(true);
        }
        let _connection = self.connections.try_acquire().map_err(io::Error::other)?;
        let delay = self.random.borrow_mut().u64(1..80);
        tokio::time::sleep(Duration::from_millis(delay)).await;
        let is_lost =
            message.len() > 4096 && self.large_messages.replace(self.large_messages.get() + 1) == self.lost;
        if is_lost { Err(ErrorKind::TimedOut.into()) } else { Ok(message) }
    }
}

#[tokio::test(start_paused = true)]
async fn chunks_overlap_only_on_request_and_only_a_lost_one_travels_twice() {
    let state = noise(1, 8 << 20);
    let source = &Store::filled(OURS, None, 0).await.compacted_to(2, &state).await;
    let (_, parcel) =
        Snapshots::<Types, _>::open(&source.node, 1).unwrap().transfer().current().unwrap().unwrap();
    let chunks = source.vfs.image().files.keys().filter(|name| name.contains(".chunk")).count();
    for seed in 0..8 {
        println!("seed {seed}");
        let intent = if seed % 2 == 0 { Intent::Replacement } else { Intent::NewCluster };
        let is_concurrent = seed < 6;
        let target = Store::open_as(2, MemVfs::new(), intent, OURS, None);
        let snapshots = Snapshots::<Types, _>::open(&target.node, 1).unwrap();
        let follower = &snapshots.transfer();
        let link = &Link::new(seed);
        let fetch = |request| async move { link.carry(source.serve(request).await?).await };
        let install = |(), _, parcel| follower.install(parcel);
        let push = |request| async move { follower.serve(link.carry(request).await?, install).await };
        let attempt = async || match (intent, is_concurrent) {
            (Intent::Replacement, true) => target.log.rejoin(Concurrent::new(fetch)).await,
            (Intent::Replacement, false) => target.log.rejoin(fetch).await,
            (_, true) => parcel.send((), Concurrent::new(push)).await,
            (_, false) => parcel.send((), push).await,
        };
        if let Err(error) = attempt().await {
            assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
            assert!(follower.current().unwrap().is_none());
            attempt().await.unwrap();
        }
        assert!(snapshots.load().unwrap().unwrap().1 == state);
        assert_eq!(link.large_messages.get(), chunks + 1);
        assert_eq!(link.has_overlapped.get(), is_concurrent);
    }
}

#[tokio::test(start_paused = true)]
async fn entries_of_changing_sizes_overlap_and_arrive_in_order() {
    for seed in 0..4 {
        println!("seed {seed}");
        let source = &Store::filled(OURS, None, 0).await;
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..10 {
            let bytes = random.choice([3_000, 15_000, 30_000, 50_000]).unwrap();
            for _ in 0..500_000 / bytes {
                source.commit(random.alphabetic().to_string().repeat(bytes), 0).await.unwrap();
            }
        }
        let target = Store::open_as(2, MemVfs::new(), Intent::Replacement, OURS, None);
        let link = &Link::new(seed);
        let peer = Concurrent::new(|request| async move { link.carry(source.serve(request).await?).await });
        if let Err(error) = target.log.rejoin(peer.clone()).await {
            assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
            target.log.rejoin(peer).await.unwrap();
        }
        assert!(target.entries().await == source.entries().await);
        assert!(link.has_overlapped.get());
    }
}
