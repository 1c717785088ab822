//! Tests the commit queue under shuttle, which chooses the thread order at every lock, channel and file system call.
//!
//! Run `cargo test -p seawall --features shuttle --test schedules`. `SCHEDULES` sets the number of schedules for each
//! scenario. Two tests check the scenarios themselves: they must detect each lost wake-up, and early acknowledgements.

use std::io;
use std::panic::{AssertUnwindSafe, Location, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use seawall::internals::{enable_failpoints, wake_ups};
use seawall::vfs::mem::{CallKind, Fault, Image, MemFile, MemVfs, SyncFailure};
use seawall::vfs::{Access, Vfs};
use seawall::{
    CreateOptions, Digest, Engine, Entry, Error, GroupId, Index, LogId, Options, Outcome, Position, Ticket,
    WriteBatch,
};
use seawall_testkit::fixtures::{self, aligned_segments_of, without_threads};
use shuttle::rand::{Rng, thread_rng};
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::sync::mpsc;
use shuttle::{Config, FailurePersistence, Runner, thread};

const GROUPS: [GroupId; 3] = [GroupId(0), GroupId(1), GroupId(2)];
const SMALL: usize = 100;
/// A frame of this size is written during the fsync of the previous one.
const LARGE: usize = 64 << 10;
const FOR_EVER: Duration = Duration::MAX;
/// The fsyncs of segments.
const SYNCS: (CallKind, &str) = (CallKind::SyncData, ".seg");

/// A simulated disk that writes a large frame with one call.
#[derive(Clone)]
struct Disk(MemVfs);

macro_rules! passed_on {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        fn $name(&self, $($argument: $type),*) -> io::Result<$result> {
            self.0.$name($($argument),*)
        }
    )*};
}

impl Vfs for Disk {
    type File = MemFile;

    const PIECE: usize = 1 << 20;
    const OPEN_FILES: usize = MemVfs::OPEN_FILES;

    passed_on! {
        create_root() -> ();
        create_dir(path: &str) -> ();
        list(dir: &str) -> Vec<String>;
        create(path: &str) -> MemFile;
        open(path: &str, access: Access) -> MemFile;
        rename(from: &str, to: &str) -> ();
        remove(path: &str) -> ();
        sync_dir(dir: &str) -> ();
        available_space() -> u64;
        entropy() -> [u8; 16];
    }
}

/// The reported outcome of an entry, and what a power loss at that moment would have left on disk.
struct Heard {
    position: Position,
    group: GroupId,
    index: Index,
    outcome: Outcome,
    image: Image,
}

/// A store and the outcomes that it reported. The mutex is not shuttle's, so recording an outcome never switches threads.
#[derive(Clone)]
struct Node {
    engine: Arc<Engine<Disk>>,
    disk: MemVfs,
    heard: Arc<Mutex<Vec<Heard>>>,
}

/// The files of a store with three empty groups, and segments that a few large entries fill.
fn new_store() -> Image {
    let create = CreateOptions { first_segment_bytes: u64::MAX, ..aligned_segments_of(512 << 10) };
    let disk = fixtures::new_store(&create);
    let (engine, _) = Engine::open_in(disk.clone(), without_threads()).unwrap();
    GROUPS.into_iter().for_each(|group| engine.create_group(group).unwrap());
    engine.close().unwrap();
    disk.image()
}

impl Node {
    fn open(image: &Image, options: Options) -> Self {
        let disk = MemVfs::from_image(image.clone());
        let (engine, _) = Engine::open_in(Disk(disk.clone()), options).unwrap();
        let node = Self { engine: engine.into(), disk, heard: Arc::default() };
        node.at_each(SYNCS, || None);
        node
    }

    /// Lets other threads run before every file system call. Consults `fault` for calls of `kind` on paths that contain `name`.
    fn at_each(
        &self,
        (kind, name): (CallKind, &'static str),
        fault: impl Fn() -> Option<Fault> + Send + Sync + 'static,
    ) {
        self.disk.set_faults(Some(Arc::new(move |call| {
            thread::sleep(Duration::ZERO);
            (call.kind == kind && call.path.contains(name)).then(&fault)?
        })));
    }

    /// Makes such calls hang. Each one sends a token, and continues when that token is dropped.
    fn hang(&self, calls: (CallKind, &'static str)) -> mpsc::Receiver<mpsc::Sender<()>> {
        let (tell, told) = mpsc::channel();
        self.at_each(calls, move || {
            let (end, ended) = mpsc::channel();
            drop(tell.send(end));
            ended.recv().ok().and(None)
        });
        told
    }

    /// Submits a group's next entry. Returns its ticket and a function to record its outcome, or `None` if the store is down.
    fn submit(&self, group: GroupId, bytes: usize) -> Option<(Ticket<Disk>, impl FnOnce(Outcome) + use<>)> {
        let index = self.engine.group(group).unwrap().last.index.next();
        let mut batch = WriteBatch::new();
        batch.append(group, Entry::command(index.0, 1, vec![7; bytes]));
        let ticket = match self.engine.write_timeout(batch, FOR_EVER) {
            Err(Error::Poisoned { .. } | Error::Closed) => return None,
            ticket => ticket.unwrap(),
        };
        let (position, disk, heard) = (ticket.position(), self.disk.clone(), self.heard.clone());
        let hear = move |outcome| {
            heard.lock().unwrap().push(Heard {
                position,
                group,
                index,
                outcome,
                image: disk.durable_image(),
            });
        };
        Some((ticket, hear))
    }

    /// Appends entries, and gets the outcome of each in one of four ways, chosen at random.
    fn call(&self, group: GroupId, sizes: &[usize]) {
        let (tell, told) = mpsc::channel::<()>();
        for (ticket, hear) in sizes.iter().map_while(|bytes| self.submit(group, *bytes)) {
            let tell = tell.clone();
            match thread_rng().gen_range(0..4) {
                0 => hear(ticket.wait()),
                1 => hear(ticket.wait_for(FOR_EVER).unwrap()),
                2 => ticket.on_durable(move |outcome| drop((hear(outcome), tell))),
                _ => ticket.signal(move |outcome| drop((hear(outcome), tell))),
            }
        }
        drop(tell);
        told.recv().unwrap_err();
    }

    /// Runs one writer thread for each group, and `beside` concurrently on this thread.
    fn call_all(&self, sizes: &'static [usize], beside: impl FnOnce()) {
        let callers = GROUPS.map(|group| (self.clone(), group));
        let callers = callers.map(|(node, group)| thread::spawn(move || node.call(group, sizes)));
        beside();
        callers.into_iter().for_each(|caller| caller.join().unwrap());
    }

    /// Drops the engine, then checks that the outcomes are in log order and that each was true when it was reported.
    fn judge(self) {
        let Self { engine, disk, heard } = self;
        drop(engine);
        let mut heard = std::mem::take(&mut *heard.lock().unwrap());
        let last_of = |image: &Image| {
            let options = without_threads();
            let status = Engine::open_in(MemVfs::from_image(image.clone()), options).map(|(e, _)| e.status());
            status.map(|status| status.groups)
        };
        let at_the_end = last_of(&disk.image()).unwrap();
        heard.sort_by_key(|heard| heard.position);
        let outcomes: Vec<_> = heard.iter().map(|heard| heard.outcome).collect();
        let rank = |outcome: &Outcome| {
            [Outcome::Durable, Outcome::Unknown].iter().take_while(|o| *o != outcome).count()
        };
        assert!(outcomes.is_sorted_by_key(rank), "{outcomes:?}");
        for Heard { group, index, outcome, image, .. } in heard {
            match outcome {
                Outcome::Durable => {
                    assert!(last_of(&image).unwrap()[&group].last.index >= index, "acked before durable")
                }
                Outcome::NotDurable => assert!(at_the_end[&group].last.index < index, "failed but written"),
                Outcome::Unknown => {}
            }
        }
    }
}

fn sometimes_fails() -> Option<Fault> {
    thread_rng().gen_ratio(1, 3).then_some(Fault::FailSync(SyncFailure::KeptClean))
}

/// What an application does with a store, from open to drop.
type Scenario = fn(&Image);

const SCENARIOS: &[(&str, Scenario)] = &[
    ("callers share frames", |image| {
        let node = Node::open(image, Options { mark_when_idle: Some(FOR_EVER), ..Options::default() });
        node.call_all(&[SMALL; 2], || ());
        node.judge();
    }),
    ("a deferred batch goes along with the next", |image| {
        let node = Node::open(image, Options::default());
        let (tell, syncs) = mpsc::channel();
        node.engine.maintain().unwrap();
        node.at_each(SYNCS, move || tell.send(()).ok().and(None));
        node.submit(GROUPS[0], SMALL).unwrap().0.defer();
        thread::yield_now();
        node.call(GROUPS[0], &[SMALL]);
        node.judge();
        assert_eq!(syncs.try_iter().count(), 1);
    }),
    ("a window of one entry", |image| {
        let node = Node::open(image, Options { max_in_flight_entries: 1, ..Options::default() });
        node.call_all(&[SMALL; 2], || ());
        node.judge();
    }),
    ("large frames rotate beside a seal and a compaction", |image| {
        let node = Node::open(image, Options::default());
        node.call(GROUPS[0], &[SMALL]);
        node.call_all(&[LARGE; 2], || {
            node.engine.seal_now().unwrap();
            node.engine.record_external_snapshot(GROUPS[0], LogId::new(1, 1), Digest([1; 32])).unwrap();
            node.engine.compact_prefix(GROUPS[0], Index(1)).unwrap();
        });
        node.judge();
    }),
    ("a sync fails", |image| {
        let node = Node::open(image, Options::default());
        node.at_each(SYNCS, sometimes_fails);
        node.call_all(&[LARGE], || ());
        node.judge();
    }),
    ("a frame is synced while the sync before it hangs", |image| {
        let node = Node::open(image, Options::default());
        let syncs = node.hang(SYNCS);
        let waiting = |group, bytes| {
            let (ticket, hear) = node.submit(group, bytes).unwrap();
            thread::spawn(move || hear(ticket.wait()))
        };
        let first = waiting(GROUPS[0], SMALL);
        let hangs = syncs.recv().unwrap();
        // The leader of the second frame waits for more batches, until one makes the frame large.
        let callers = [first, waiting(GROUPS[1], SMALL), waiting(GROUPS[2], LARGE)];
        drop((syncs.recv().unwrap(), hangs));
        node.at_each(SYNCS, || None);
        // This ends when the last sender is dropped.
        syncs.iter().for_each(drop);
        callers.into_iter().for_each(|caller| caller.join().unwrap());
        node.judge();
    }),
    ("segments are prepared and old snapshots removed, though nobody waits for that", |image| {
        let node = Node::open(image, Options::default());
        let (tell, told) = mpsc::channel();
        let watch = |calls, tell: mpsc::Sender<()>| node.at_each(calls, move || tell.send(()).ok().and(None));
        node.engine.maintain().unwrap();
        watch((CallKind::Create, "spare"), tell.clone());
        node.call(GROUPS[0], &[LARGE; 4]);
        told.recv().unwrap();
        watch((CallKind::Remove, ".manifest"), tell);
        while told.try_recv().is_ok() {}
        for index in [1, 2] {
            node.engine.snapshot_writer(GROUPS[0], LogId::new(index, 1), b"").unwrap().publish().unwrap();
        }
        told.recv().unwrap();
        node.judge();
    }),
    ("the host gives the store up while a segment is prepared", |image| {
        let node = Node::open(image, Options::default());
        let creations = node.hang((CallKind::Create, "spare"));
        let [engine, sealing] = [(); 2].map(|()| node.engine.clone());
        let (first, hangs) = (thread::spawn(move || drop(sealing.seal_now())), creations.recv().unwrap());
        let backup = thread::spawn(move || drop(engine.backup()));
        thread::yield_now();
        node.engine.abandon();
        [first, backup].into_iter().for_each(|caller| caller.join().unwrap());
        drop(hangs);
    }),
    ("the host gives the store up", |image| {
        let node = Node::open(image, Options::default());
        node.call_all(&[SMALL, LARGE], || node.engine.abandon());
        node.judge();
    }),
    ("callbacks are called once each and in order, though the handle is dropped", |image| {
        let (node, (tell, told)) = (Node::open(image, Options::default()), mpsc::channel());
        for n in 0..4 {
            let ((ticket, hear), tell) = (node.submit(GROUPS[0], SMALL).unwrap(), tell.clone());
            ticket.on_durable(move |outcome| {
                hear(outcome);
                tell.send(n).unwrap();
            });
        }
        let ((ticket, _), last) = (node.submit(GROUPS[0], SMALL).unwrap(), move |_| tell.send(4).unwrap());
        let late = thread::spawn(|| ticket.on_durable(last));
        node.judge();
        late.join().unwrap();
        assert_eq!(told.iter().take(5).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    }),
    ("the host syncs the first frame last", |image| {
        let node = Node::open(image, Options { max_syncs_in_flight: 3, ..without_threads() });
        node.at_each(SYNCS, sometimes_fails);
        let [first, later @ ..] = GROUPS.map(|group| {
            let (ticket, hear) = node.submit(group, SMALL).unwrap();
            ticket.signal(hear);
            let flush = node.engine.begin_flush().unwrap().unwrap();
            || drop(flush.sync().acknowledge())
        });
        later.map(thread::spawn).into_iter().for_each(|thread| thread.join().unwrap());
        let is_early = node.heard.lock().unwrap().iter().any(|heard| heard.outcome == Outcome::Durable);
        first();
        node.judge();
        assert!(!is_early, "a batch is acknowledged before an earlier one");
    }),
];

/// Runs each scenario under `schedules` schedules, half random and half PCT. Returns the first scenario that fails.
fn failing(seed: u64, schedules: usize) -> Option<&'static str> {
    static IMAGE: OnceLock<Image> = OnceLock::new();
    let mut config = Config::new();
    (config.stack_size, config.failure_persistence, config.silence_warnings) =
        (1 << 20, FailurePersistence::None, true);
    let (half, config) = (schedules.div_ceil(2), || config.clone());
    Runner::new(RandomScheduler::new_from_seed(0, 1), config()).run(|| _ = IMAGE.get_or_init(new_store));
    let fails = |host: Scenario| {
        let run = move || host(IMAGE.wait());
        let both = || {
            Runner::new(RandomScheduler::new_from_seed(seed, half), config()).run(run);
            Runner::new(PctScheduler::new_from_seed(seed, 4, half), config()).run(run);
        };
        catch_unwind(AssertUnwindSafe(both)).is_err()
    };
    SCENARIOS.iter().find(|(_, host)| fails(*host)).map(|(name, _)| *name)
}

fn variable<T: std::str::FromStr<Err: std::fmt::Debug>>(name: &str, default: T) -> T {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

#[test]
fn every_caller_gets_a_correct_outcome_under_each_schedule() {
    let (seed, schedules) = (variable("SEED", 1), variable("SCHEDULES", 400));
    println!("SEED={seed} SCHEDULES={schedules} cargo test -p seawall --features shuttle --test schedules");
    assert_eq!(failing(seed, schedules), None);
}

#[test]
fn an_early_acknowledgement_is_found() {
    for bug in ["AckOutOfOrder", "AckBeforeSync", "AckLateWriter"] {
        enable_failpoints(Some(bug));
        println!("{bug}: {}", failing(1, 100).unwrap_or_else(|| panic!("{bug} is not found")));
    }
}

/// Wake-ups that only start or shorten a timed wait. Shuttle has no timeouts, so it cannot detect their loss.
const OF_TIMERS: &[(&str, &str)] = &[
    ("commit/leader.rs defer", "a deferred batch is synced"),
    ("commit/background.rs note_quarter", "a merge begins within a second"),
];

#[test]
fn each_lost_wake_up_is_found() {
    let line = |place: &Location| {
        let source = std::fs::read_to_string(format!("../{}", place.file())).unwrap();
        let above: Vec<_> = source.lines().take(place.line() as usize).collect();
        let function = above.iter().rev().find_map(|line| line.split("fn ").nth(1)?.split(['(', '<']).next());
        format!("{} {}", place.file().trim_start_matches("engine/src/"), function.unwrap())
    };
    let mut missed = Vec::new();
    let places = wake_ups(None, || assert_eq!(failing(1, 40), None));
    for place in places.into_iter().filter(|place| !place.file().contains("snapshot")) {
        let name = line(place);
        match OF_TIMERS.iter().find(|(known, _)| *known == name) {
            Some((_, what)) => println!("{name}: not tried, for it is a clock by which {what}"),
            None => drop(wake_ups(Some(place), || match failing(1, 100) {
                Some(host) => println!("{name}: missed where {host}"),
                None => missed.push(name),
            })),
        }
    }
    assert!(missed.is_empty(), "no scenario detects the loss of these wake-ups: {missed:?}");
}
