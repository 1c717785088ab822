//! Every pair of features works together, through the public API and on real directories.
//!
//! A node uses two features for three rounds: one after the other in each order, and then concurrently. A writer and
//! a reader run throughout, and the node restarts between rounds. In the end the store and each mirror member,
//! checkpoint and archived point must hold everything that was acknowledged when it was made.
#![cfg(feature = "archive")]

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use seawall::backup::{Backup, Purpose};
use seawall::{
    CreateOptions, Engine, Entry, GroupId, Index, LogId, MergePolicy, Mirror, MirrorMode, Options, Position,
    Side, Store, Vote, WriteBatch,
};
use seawall_archive::Archive;
use seawall_monitor::Monitor;
use seawall_testkit::fixtures::{Log, durably, receive, snapshot_content, staged};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Feature {
    Mirror,
    Checkpoint,
    Archive,
    Monitor,
    Rewrite,
    Transfer,
    Replacement,
}

type Step = fn(&Node<'_>);

/// Each feature, and how one round uses it.
const FEATURES: [(Feature, Step); 7] = [
    (Feature::Mirror, Node::resync),
    (Feature::Checkpoint, Node::checkpoint),
    (Feature::Archive, Node::archive),
    (Feature::Monitor, Node::ask_monitor),
    (Feature::Rewrite, Node::rewrite),
    (Feature::Transfer, Node::transfer),
    (Feature::Replacement, Node::rejoin),
];

/// Only grows, with entries that depend on their index alone.
const LOG: GroupId = GroupId(1);
/// Has a snapshot whose content depends on its index alone.
const SNAPSHOT: GroupId = GroupId(2);
/// Takes part in consensus, so a replacement must rejoin it.
const VOTER: GroupId = GroupId(3);
/// Fills segments, and is then removed.
const FILLER: GroupId = GroupId(4);

const ENTRIES: Log = Log::text(260);

/// Successive snapshots share their first chunks.
fn state(index: u64) -> Vec<u8> {
    (0..1_500)
        .chain(index * 10_000..index * 10_000 + 1_500)
        .flat_map(|n| format!("{n} ").into_bytes())
        .collect()
}

fn create(dir: &Path, node: u64, replacement: bool) {
    let usual = CreateOptions { segment_bytes: 64 << 10, unit: 512, ..CreateOptions::new(1, node) };
    Engine::create(dir, &CreateOptions { replacement, ..usual }).unwrap();
}

fn options() -> Options {
    Options { merge: None, chunk_bytes: 2_048, ..Options::default() }
}

fn install_state(engine: &Engine, index: u64) {
    staged(engine, SNAPSHOT, LogId::new(index, 1), b"members", &state(index)).install().unwrap();
}

fn send_snapshot(from: &Engine, to: &Engine) {
    let received = receive(to, SNAPSHOT, &from.snapshot_sender(SNAPSHOT).unwrap()).unwrap();
    to.snapshot_receiver(SNAPSHOT).install(received).unwrap();
}

/// The last entry of `LOG` and the snapshot index that were acknowledged at some moment.
#[derive(Clone, Copy, Debug)]
struct Acknowledged(u64, u64);

/// Checks that the directory is an intact store that holds everything acknowledged.
fn check(dir: &Path, Acknowledged(last, snapshot): Acknowledged) {
    let (store, report) = Store::open_read_only(dir).unwrap();
    assert!(!report.is_alarm(), "{}: {report}", dir.display());
    assert_eq!(store.verify().unwrap().damage, [], "{}", dir.display());
    let found = store.read(LOG, Index(1)..store.group(LOG).unwrap().last.index.next(), u64::MAX).unwrap();
    assert!(found.len() as u64 >= last, "{}: {} of {last} entries", dir.display(), found.len());
    assert!(found.iter().zip(1..).all(|(found, index)| *found == ENTRIES.entry(index)), "{}", dir.display());
    let (index, mut content) = (store.group(SNAPSHOT).unwrap().snapshot.unwrap().id.index.0, Vec::new());
    store.snapshot_reader(SNAPSHOT).unwrap().read_to_end(&mut content).unwrap();
    assert!(index >= snapshot && content == state(index), "{}: snapshot {index}", dir.display());
}

/// A backup, and where it is.
enum Saved {
    Checkpoint(PathBuf),
    Archived(PathBuf, Position),
}

impl Saved {
    fn restore(&self, to: &Path, purpose: Purpose) {
        match self {
            Self::Checkpoint(dir) => Backup::of(dir).unwrap().write_to(to, purpose, &|_, _| ()).unwrap(),
            Self::Archived(dir, at) => Archive::open(dir).unwrap().restore(Some(*at), to, purpose).unwrap(),
        };
    }
}

/// The state that survives a restart of the node.
struct Machine {
    home: tempfile::TempDir,
    pair: [Feature; 2],
    last: AtomicU64,
    snapshot: AtomicU64,
    saved: Mutex<Vec<(Saved, Acknowledged)>>,
    /// The entries of `VOTER` that the other nodes have committed.
    committed: Mutex<Vec<Entry>>,
}

impl Machine {
    fn has(&self, feature: Feature) -> bool {
        self.pair.contains(&feature)
    }

    fn at(&self, name: impl AsRef<Path>) -> PathBuf {
        self.home.path().join(name)
    }

    fn acknowledged(&self) -> Acknowledged {
        Acknowledged(self.last.load(SeqCst), self.snapshot.load(SeqCst))
    }

    fn empty(&self, name: &str) {
        fs::remove_dir_all(self.at(name)).unwrap();
        fs::create_dir(self.at(name)).unwrap();
    }

    fn start(&self, round: usize, go_on_with: Option<Side>) -> Node<'_> {
        let mode = [MirrorMode::Standby, MirrorMode::Both, MirrorMode::Either][round];
        let mirror =
            Mirror { go_on_with, patience: Duration::from_secs(600), ..Mirror::new(self.at("second"), mode) };
        let options = Options {
            mirror: self.has(Feature::Mirror).then_some(mirror),
            unarchived_segments: if self.has(Feature::Archive) { 2 } else { 0 },
            ..options()
        };
        let (engine, report) = Engine::open(self.at("first"), options).unwrap();
        assert_eq!(report.is_alarm(), go_on_with.is_some(), "{report}");
        let engine = Arc::new(engine);
        let monitor =
            self.has(Feature::Monitor).then(|| Monitor::start(engine.clone(), self.at("first")).unwrap());
        Node { monitor, engine, machine: self, round }
    }

    /// Loses both disks, and makes a replacement from the newest backup.
    fn replace(&self, node: Node<'_>) {
        let restored = self.at("restored");
        match self.saved.lock().unwrap().last() {
            Some((saved, Acknowledged(last, snapshot))) => {
                saved.restore(&restored, Purpose::Replacement);
                self.last.store(*last, SeqCst);
                self.snapshot.store(*snapshot, SeqCst);
            }
            None => {
                let backup = node.engine.backup().unwrap();
                backup.write_to(&restored, Purpose::Replacement, &|_, _| ()).unwrap();
            }
        }
        drop(node);
        ["first", "second"].into_iter().for_each(|name| self.empty(name));
        fs::rename(restored, self.at("first")).unwrap();
    }

    /// Restarts the node: without a close, on a new first disk, or as a replacement.
    fn restart<'a>(&'a self, node: Node<'a>) -> Node<'a> {
        let round = node.round + 1;
        if self.has(Feature::Replacement) && round == 2 {
            self.replace(node);
        } else if self.has(Feature::Mirror) && round == 1 {
            node.close();
            self.empty("first");
            return self.start(round, Some(Side::Second));
        } else {
            drop(node);
        }
        self.start(round, None)
    }
}

struct Node<'a> {
    monitor: Option<Monitor>,
    engine: Arc<Engine>,
    machine: &'a Machine,
    round: usize,
}

impl Node<'_> {
    fn close(self) {
        drop(self.monitor);
        Arc::into_inner(self.engine).unwrap().close().unwrap();
    }

    /// Appends and commits one entry, and reads all of them back.
    fn write_and_read(&self) {
        let (next, mut batch) = (self.engine.group(LOG).unwrap().last.index.next(), WriteBatch::new());
        batch.append(LOG, ENTRIES.entry(next.0)).commit(LOG, next);
        durably(&self.engine, &batch);
        self.machine.last.store(next.0, SeqCst);
        let found = self.engine.read(LOG, Index(1)..next.next(), u64::MAX).unwrap();
        assert!(found == ENTRIES.entries(1..=next.0));
    }

    /// Runs the steps at the same time, with a writer and a reader.
    fn run(&self, steps: &[Step]) {
        thread::scope(|scope| {
            let threads: Vec<_> = steps.iter().map(|step| scope.spawn(move || step(self))).collect();
            (0..3).for_each(|_| self.write_and_read());
            for _ in (0..100).take_while(|_| !threads.iter().all(|thread| thread.is_finished())) {
                self.write_and_read();
            }
        });
        assert_eq!(self.engine.scrub(u64::MAX).unwrap().lost, []);
        assert_eq!(self.engine.lost(), []);
    }

    fn resync(node: &Node<'_>) {
        node.engine.resync_new_disk().unwrap();
        assert_eq!(node.engine.status().mirror.unwrap().out, None);
    }

    fn checkpoint(node: &Node<'_>) {
        let (dir, before) =
            (node.machine.at(format!("checkpoint-{}", node.round)), node.machine.acknowledged());
        node.engine.checkpoint(&dir).unwrap();
        node.machine.saved.lock().unwrap().push((Saved::Checkpoint(dir), before));
    }

    /// An archive belongs to one store, so a replacement gets a new one.
    fn archive(node: &Node<'_>) {
        let dir = node.machine.at(format!("archive-{:x}", u128::from_be_bytes(node.engine.identity().store)));
        let (archive, before) = (Archive::create(&dir).unwrap(), node.machine.acknowledged());
        let point = archive.push(&node.engine).unwrap().point;
        assert!(archive.verify().unwrap().whole.contains(&point.number));
        node.machine.saved.lock().unwrap().push((Saved::Archived(dir, point.position), before));
    }

    fn ask_monitor(node: &Node<'_>) {
        for _ in 0..5 {
            let reading = seawall_monitor::ask(node.machine.at("first")).unwrap();
            assert_eq!((reading.node, reading.epoch, reading.poison), (1, node.engine.epoch().0, None));
            assert!(reading.groups.iter().any(|group| group.group == LOG.0));
        }
    }

    /// Leaves segments with few live entries, until one of them has been rewritten.
    fn rewrite(node: &Node<'_>) {
        let (engine, before) = (&node.engine, node.engine.status().merge.moved_bytes);
        let is_rewritten = (0..50).any(|_| {
            engine.create_new_group(FILLER).unwrap();
            engine.append(FILLER, &ENTRIES.entries(1..=40)).unwrap();
            engine.seal_now().unwrap();
            engine.remove_group(FILLER).unwrap();
            engine.merge(&MergePolicy::EAGER).unwrap();
            engine.status().merge.moved_bytes > before
        });
        assert!(is_rewritten, "{:?}", engine.status().merge);
    }

    /// Receives a newer snapshot from one peer, and sends it on to another.
    fn transfer(node: &Node<'_>) {
        let [leader, follower] = [2, 3].map(|peer| {
            let dir = node.machine.at(format!("peer-{peer}-{}", node.round));
            create(&dir, peer, false);
            let (engine, _) = Engine::open(dir, options()).unwrap();
            engine.create_group(SNAPSHOT).unwrap();
            engine
        });
        let index = 10 + node.round as u64;
        install_state(&leader, index);
        send_snapshot(&leader, &node.engine);
        node.machine.snapshot.store(index, SeqCst);
        send_snapshot(&node.engine, &follower);
        assert!(snapshot_content(&follower, SNAPSHOT) == state(index));
    }

    /// Catches up with the other nodes, and votes again. The store is a new replacement in the first and the last round.
    fn rejoin(node: &Node<'_>) {
        let (engine, mut committed) = (&node.engine, node.machine.committed.lock().unwrap());
        let vote = || engine.save_vote(VOTER, Vote::new(2 + node.round as u64, 0, []));
        assert_eq!(vote().is_ok(), node.round == 1);
        while let Some(token) = engine.rejoin_token(VOTER).unwrap() {
            let index = committed.len() as u64 + 1;
            committed.push(Entry::command(index, 1, token.into_bytes()));
            engine.catch_up(VOTER, &committed, |_| Vote::new(1, 0, [])).unwrap();
        }
        vote().unwrap();
        assert_eq!(engine.read_present(VOTER, Index(1)..Index(99), u64::MAX).unwrap(), *committed);
    }
}

fn try_pair([(one, first), (two, second)]: [(Feature, Step); 2]) {
    let (last, snapshot, saved, committed) = Default::default();
    let machine =
        Machine { home: tempfile::tempdir().unwrap(), pair: [one, two], last, snapshot, saved, committed };
    create(&machine.at("first"), 1, machine.has(Feature::Replacement));
    fs::create_dir(machine.at("second")).unwrap();
    let node = machine.start(0, None);
    node.engine.create_new_group(LOG).unwrap();
    [SNAPSHOT, VOTER].into_iter().for_each(|group| node.engine.create_group(group).unwrap());
    install_state(&node.engine, 1);
    node.write_and_read();
    node.engine.seal_now().unwrap();
    [first, second].into_iter().for_each(|step| node.run(&[step]));

    let node = machine.restart(node);
    [second, first].into_iter().for_each(|step| node.run(&[step]));

    let node = machine.restart(node);
    node.engine.skip_catch_up(LOG).unwrap();
    node.run(&[first, second]);
    node.close();

    check(&machine.at("first"), machine.acknowledged());
    if machine.has(Feature::Mirror) {
        check(&machine.at("second"), machine.acknowledged());
    }
    for (n, (saved, acknowledged)) in machine.saved.lock().unwrap().iter().enumerate() {
        let restored = machine.at(format!("restored-{n}"));
        saved.restore(&restored, Purpose::Original);
        check(&restored, *acknowledged);
        Engine::open(restored, options()).unwrap().0.close().unwrap();
    }
}

#[test]
fn every_pair_of_features_works_together() {
    let pairs: Vec<_> = (0..FEATURES.len())
        .flat_map(|at| FEATURES[at + 1..].iter().map(move |second| [FEATURES[at], *second]))
        .collect();
    assert_eq!(pairs.len(), 21);
    let names = |pair: [(Feature, Step); 2]| pair.map(|(feature, _)| feature);
    let fails = |pair: &[(Feature, Step); 2]| {
        println!("{:?}", names(*pair));
        std::panic::catch_unwind(|| try_pair(*pair)).is_err()
    };
    let failed: Vec<_> = pairs.into_iter().filter(fails).map(names).collect();
    assert!(failed.is_empty(), "{failed:?}");
}
