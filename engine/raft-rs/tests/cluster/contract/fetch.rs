//! Asynchronous entry fetch, on a leader with the entries 2 to 300.

use seawall_raft::{Fetch, engine_error};

use super::faults::{deny_descriptors, elect, large, long_log, message, probe};
use super::*;

struct Leader {
    vfs: MemVfs,
    raw: Raw,
    fetches: mpsc::Receiver<Fetch<MemVfs>>,
}

impl Leader {
    fn new(commit: u64) -> Self {
        let (vfs, (sender, fetches)) = (long_log(commit), mpsc::channel());
        let engine = open_with(&vfs, without_threads());
        let group =
            Group::open(&engine, 1).unwrap().with_async_fetch(10, move |fetch| drop(sender.send(fetch)));
        let config = Config { id: 1, applied: commit, max_size_per_msg: 3500, ..Config::default() };
        let mut raw = RawNode::new(&config, group, &slog::Logger::root(slog::Discard, slog::o!())).unwrap();
        elect(&mut raw);
        Self { vfs, raw, fetches }
    }

    fn only_fetch(&self) -> Fetch<MemVfs> {
        let fetch = self.fetches.try_recv().expect("no fetch was scheduled");
        assert!(self.fetches.try_recv().is_err(), "a second fetch was scheduled");
        fetch
    }

    /// Runs and delivers a fetch, and returns the messages that raft then sends.
    fn complete(&mut self, fetch: Fetch<MemVfs>) -> Vec<Message> {
        fetch.run().deliver(|context| self.raw.on_entries_fetched(context));
        std::mem::take(&mut self.raw.raft.msgs)
    }

    fn heartbeat(&mut self, peer: u64) {
        self.raw.step(message(MessageType::MsgHeartbeatResponse, peer, self.raw.raft.term)).unwrap();
    }

    fn read(&self, low: u64, high: u64) -> raft::Result<Vec<Entry>> {
        self.raw.store().entries(low, high, None, GetEntriesContext::empty(true))
    }
}

const WAIT: raft::Result<Vec<Entry>> = Err(Error::Store(StorageError::LogTemporarilyUnavailable));

#[test]
fn followers_share_one_fetch_and_the_raft_thread_does_not_read_the_disk() {
    let mut leader = Leader::new(299);
    let raft_thread = std::thread::current().id();
    leader.vfs.watch(move |call| {
        let reads = matches!(call.kind, CallKind::Open | CallKind::Read);
        assert!(!reads || std::thread::current().id() != raft_thread, "raft's thread read {}", call.path);
    });
    for peer in [2, 3] {
        assert_eq!(probe(&mut leader.raw, peer, 1), []);
        (0..5).for_each(|_| leader.heartbeat(peer));
    }
    let fetch = leader.only_fetch();
    let fetched = std::thread::spawn(|| fetch.run()).join().unwrap();
    assert_eq!(fetched.group(), 1);
    let mut calls = 0;
    fetched.deliver(|context| {
        calls += 1;
        leader.raw.on_entries_fetched(context);
    });
    let sent: Vec<_> = leader.raw.raft.msgs.iter().map(|sent| (sent.to, sent.entries.to_vec())).collect();
    assert_eq!((calls, sent), (2, vec![(2, large(3, 2..5)), (3, large(3, 2..5))]));
    assert_eq!(leader.read(2, 5), WAIT, "the entries were kept after the delivery");
    leader.vfs.set_faults(None);
}

#[test]
fn recent_entries_invalid_ranges_and_callers_that_cannot_wait_are_answered_at_once() {
    let leader = Leader::new(299);
    assert_eq!(leader.read(291, 293).unwrap(), large(3, 291..293));
    assert_eq!(leader.read(1, 5), Err(Error::Store(StorageError::Compacted)));
    assert_eq!(leader.read(5, 400), Err(Error::Store(StorageError::Unavailable)));
    assert_eq!(read(leader.raw.store(), 2, 4).unwrap(), large(3, 2..4));
    assert!(leader.fetches.try_recv().is_err());
    assert_eq!(leader.read(290, 293), WAIT);
}

#[test]
fn a_dropped_or_failed_fetch_is_repeated_after_the_next_heartbeat() {
    let mut leader = Leader::new(299);
    assert_eq!(probe(&mut leader.raw, 3, 1), []);
    drop(leader.only_fetch());
    leader.heartbeat(3);
    deny_descriptors(&leader.vfs);
    assert_eq!(leader.complete(leader.only_fetch()), []);
    assert!(leader.fetches.try_recv().is_err(), "a failed fetch must not spin");
    let error = leader.raw.store().take_read_error().unwrap();
    assert!(matches!(engine_error(&error), Some(seawall::Error::OutOfDescriptors { .. })), "{error}");
    leader.vfs.set_faults(None);
    leader.heartbeat(3);
    assert_eq!(leader.complete(leader.only_fetch())[0].entries.to_vec(), large(3, 2..5));
}

#[test]
fn a_compaction_during_a_fetch_makes_raft_send_the_snapshot() {
    let mut leader = Leader::new(299);
    assert_eq!(probe(&mut leader.raw, 3, 1), []);
    leader.raw.store().save_snapshot(200, &voters(), b"up to 200").unwrap();
    leader.raw.store().compact(200).unwrap();
    assert_eq!(leader.complete(leader.only_fetch())[0].get_snapshot().get_metadata().index, 200);
}

#[test]
fn entries_that_were_replaced_after_they_were_read_are_fetched_again() {
    let leader = Leader::new(1);
    assert_eq!(leader.read(2, 6), WAIT);
    let stale = leader.only_fetch().run();
    submit_entries(leader.raw.store(), &large(5, 4..30)).unwrap().wait().unwrap();
    let mut answers = Vec::new();
    stale.deliver(|_| answers.extend([leader.read(2, 4), leader.read(2, 6)]));
    leader.only_fetch().run().deliver(|_| answers.push(leader.read(2, 6)));
    assert_eq!(answers, [Ok(large(3, 2..4)), WAIT, Ok([large(3, 2..4), large(5, 4..6)].concat())]);
}
