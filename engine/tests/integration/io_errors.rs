//! Read errors, truncated files and a full disk under a running engine. The caller gets an error, no signal is raised, and
//! the handle is not poisoned needlessly.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use seawall::backup::{Backup, Purpose};
use seawall::vfs::Vfs;
use seawall::vfs::mem::{CallKind, Fault, MemVfs};
use seawall::vfs::os::OsVfs;
use seawall::{
    CreateOptions, Driver, Engine, Entry, Error, Index, LogId, Options, OverloadReason, Salvage,
    SnapshotFault, Store,
};
use seawall_testkit::faults::{EIO, EMFILE, ENOSPC, Inject};
use seawall_testkit::fixtures::{G, Log, corrupt, locate, names_ending, segments_of, staged};

const LAST: u64 = 60;
/// Unlike `EIO`, this is never taken for a bad sector.
const EACCES: Fault = Fault::Errno(13);

fn options(driver: Driver) -> Options {
    Options { driver, zstd_level: None, chunk_bytes: 4096, ..Options::default() }
}

const LOG: Log = Log::text(1000);

/// A store of several sealed segments and one snapshot, closed and opened again.
fn reopened<V: Vfs>(vfs: &V, driver: Driver) -> Engine<V> {
    let create = CreateOptions { seed: Some([6; 16]), ..segments_of(16 << 10) };
    Engine::create_in(vfs, &create).unwrap();
    let (engine, _) = Engine::open_in(vfs.clone(), options(driver)).unwrap();
    engine.create_group(G).unwrap();
    LOG.append(&engine, 1..=LAST);
    staged(&engine, G, LogId::new(1, 1), b"", &[9; 10_000]).publish().unwrap();
    engine.close().unwrap();
    Engine::open_in(vfs.clone(), options(driver)).unwrap().0
}

#[test]
fn reading_a_truncated_file_returns_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let vfs = OsVfs::at(dir.path().join("store"));
    let engine = reopened(&vfs, Driver::Caller);
    let read = |index| engine.read(G, Index(index)..Index(index + 1), u64::MAX);
    assert_eq!(read(1).unwrap(), [LOG.entry(1)]);
    let mut reader = engine.snapshot_reader(G).unwrap();
    let mut byte = [0];
    reader.read_exact(&mut byte).unwrap();
    let names = vfs.list("").unwrap().into_iter().filter(|name| name.ends_with(".seg"));
    let chunks = vfs.list("snapshots").unwrap().into_iter().filter(|name| name.ends_with(".chunk"));
    for name in names.chain(chunks.map(|name| format!("snapshots/{name}"))) {
        let path = dir.path().join("store").join(name);
        OpenOptions::new().write(true).open(path).unwrap().set_len(512).unwrap();
    }
    for index in 1..LAST - 15 {
        assert!(matches!(read(index), Err(Error::Damaged { .. })), "{index}");
    }
    let error = io::copy(&mut reader, &mut io::sink()).unwrap_err();
    let fault = error.get_ref().and_then(|e| e.downcast_ref::<SnapshotFault>());
    assert!(matches!(fault, Some(SnapshotFault::Corrupt { .. })), "{error:?}");
}

#[test]
fn a_read_error_is_not_reported_as_corruption() {
    let vfs = MemVfs::new();
    let engine = reopened(&vfs, Driver::Caller);
    let read = |index| engine.read(G, Index(index)..Index(index + 1), u64::MAX);
    vfs.fail(EIO, |call| call.kind == CallKind::Read);
    for index in 1..=LAST {
        assert!(matches!(read(index), Err(Error::Io { .. })), "{index}");
    }
    let error = engine.snapshot_reader(G).map(drop).unwrap_err();
    assert!(matches!(error, Error::Snapshot { fault: SnapshotFault::Unreadable { .. } }), "{error:?}");
    assert!(error.to_string().ends_with("fix the cause, then try again"), "{error}");
    vfs.set_faults(None);
    assert_eq!(engine.lost(), []);
    engine.append(G, &[LOG.entry(LAST + 1)]).unwrap();
    let files = vfs.list("snapshots").unwrap();
    let manifest = files.iter().find(|name| name.ends_with(".manifest")).unwrap();
    vfs.remove(&format!("snapshots/{manifest}")).unwrap();
    let error = engine.snapshot_reader(G).map(drop).unwrap_err();
    assert!(error.to_string().ends_with("fetch the snapshot from a peer"), "{error}");
    assert_eq!(read(1).unwrap(), [LOG.entry(1)]);
    assert!(matches!(engine.append(G, &[LOG.entry(LAST + 2)]), Err(Error::Blocked { .. })));
}

#[test]
fn enospc_fails_the_snapshot_but_not_the_log() {
    for driver in [Driver::Caller, Driver::Threads] {
        let vfs = MemVfs::new();
        let engine = reopened(&vfs, driver);
        vfs.fail(ENOSPC, |call| call.path.starts_with("snapshots/") && call.kind == CallKind::Write);
        // `BufWriter` flushes on drop, which writes to the failed snapshot writer again.
        let mut writer = BufWriter::new(engine.snapshot_writer(G, LogId::new(2, 1), b"").unwrap());
        let failed = (0..100_000_u32).find_map(|n| writer.write_all(&n.to_le_bytes()).err());
        assert_eq!(failed.expect("the disk is full").kind(), io::ErrorKind::StorageFull);
        drop(writer);
        let mut writer = engine.snapshot_writer(G, LogId::new(2, 1), b"").unwrap();
        while writer.write(&[3; 4096]).is_ok() {}
        assert!(writer.write(&[3]).is_err(), "a failed writer stays failed");
        assert!(writer.publish().is_err());
        engine.append(G, &[LOG.entry(LAST + 1)]).unwrap();
    }
}

#[test]
fn too_many_chunks_fail_the_snapshot_but_not_the_log() {
    let vfs = MemVfs::new();
    drop(reopened(&vfs, Driver::Caller));
    let small = Options { chunk_bytes: 512, ..options(Driver::Caller) };
    let (engine, _) = Engine::open_in(vfs, small).unwrap();
    let mut writer = engine.snapshot_writer(G, LogId::new(2, 1), b"").unwrap();
    let error = io::copy(&mut io::repeat(7), &mut writer).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    assert!(writer.install().is_err());
    engine.append(G, &[LOG.entry(LAST + 1)]).unwrap();
}

fn threads() -> usize {
    std::fs::read_dir("/proc/self/task").map_or(0, |tasks| {
        let named = |task: io::Result<std::fs::DirEntry>| std::fs::read_to_string(task?.path().join("comm"));
        tasks.map(named).filter(|name| name.as_ref().is_ok_and(|n| n == "seawall-snapsho\n")).count()
    })
}

#[test]
fn unfinished_snapshots_are_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let engine = reopened(&OsVfs::at(dir.path().join("store")), Driver::Threads);
    let mut writers = Vec::new();
    let error = loop {
        match engine.snapshot_writer(G, LogId::new(2, 1), b"") {
            Ok(mut writer) => {
                writer.write_all(&vec![u8::try_from(writers.len()).unwrap(); 3 * 4096]).unwrap();
                writers.push(writer);
            }
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Overloaded { reason: OverloadReason::Snapshots, .. }), "{error:?}");
    assert_eq!(writers.len(), 64);
    // Other tests of this process have engines of their own.
    assert!(threads() <= 100, "{} threads", threads());
    writers.pop();
    engine.snapshot_writer(G, LogId::new(2, 1), b"").unwrap().publish().unwrap();
    drop(writers);
    engine.append(G, &[LOG.entry(LAST + 1)]).unwrap();
}

#[test]
fn empty_entries_count_in_a_read_with_a_limit() {
    let vfs = MemVfs::new();
    let engine = reopened(&vfs, Driver::Caller);
    let empty: Vec<_> = (LAST + 1..LAST + 101).map(|index| Entry::command(index, 1, vec![])).collect();
    empty.chunks(20).for_each(|batch| engine.append(G, batch).unwrap());
    let read = engine.read(G, Index(LAST + 1)..Index(LAST + 101), 10 * Entry::OVERHEAD).unwrap();
    assert_eq!(read.len(), 10);
}

#[test]
fn an_open_needs_no_entropy_from_the_file_system() {
    let vfs = MemVfs::new();
    reopened(&vfs, Driver::Caller).close().unwrap();
    let (engine, _) = Engine::open_in(WithoutEntropy(vfs), options(Driver::Caller)).unwrap();
    assert_eq!(engine.group(G).unwrap().last.index, Index(LAST));
}

#[derive(Clone)]
struct WithoutEntropy(MemVfs);

macro_rules! forward {
    ($($name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {$(
        fn $name(&self, $($arg: $type),*) -> io::Result<$result> {
            Vfs::$name(&self.0, $($arg),*)
        }
    )*};
}

impl Vfs for WithoutEntropy {
    type File = <MemVfs as Vfs>::File;
    const PIECE: usize = MemVfs::PIECE;
    const OPEN_FILES: usize = MemVfs::OPEN_FILES;

    forward! {
        create_root() -> ();
        create_dir(path: &str) -> ();
        create(path: &str) -> Self::File;
        open(path: &str, access: seawall::vfs::Access) -> Self::File;
        list(dir: &str) -> Vec<String>;
        rename(from: &str, to: &str) -> ();
        remove(path: &str) -> ();
        sync_dir(dir: &str) -> ();
        available_space() -> u64;
    }

    fn entropy(&self) -> io::Result<[u8; 16]> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// What a new store holds.
fn contents(vfs: MemVfs) -> String {
    let (store, report) = Store::open_read_only_in(vfs).unwrap();
    let group = store.group(G).unwrap();
    format!(
        "{:?} {:?} {:?} {:?}",
        group.last,
        group.snapshot.map(|it| it.id),
        report.lost,
        store.verify().unwrap().damage
    )
}

/// Runs a task once for each of its opens and listings, with that call failing.
#[test]
fn a_failed_open_changes_no_verdict() {
    type Task = fn(&MemVfs) -> seawall::Result<String>;
    let tasks: [(&str, Task); 8] = [
        ("verify", |vfs| {
            let (store, report) = Store::open_read_only_in(vfs.clone())?;
            Ok(format!("{report:?} {:?}", store.verify()?))
        }),
        ("records", |vfs| {
            let records = Store::open_read_only_in(vfs.clone())?.0.records()?;
            Ok(format!("{:?}", records.collect::<seawall::Result<Vec<_>>>()?))
        }),
        ("memberships", |vfs| Ok(format!("{:?}", Store::memberships_in(vfs)?))),
        ("open and scrub", |vfs| {
            let (engine, report) = Engine::open_in(vfs.clone(), options(Driver::Caller))?;
            Ok(format!("{:?} {:?} {:?}", report.lost, report.repaired, engine.scrub(u64::MAX)?))
        }),
        ("salvage", |vfs| {
            let new = MemVfs::new();
            let report =
                Salvage::of_vfs(vfs.clone())?.new_cluster(2).accept_loss().write_in(&new, &|_, _| ())?;
            Ok(format!("{:?} {}", report.groups, contents(new)))
        }),
        ("checkpoint", |vfs| {
            let new = MemVfs::new();
            Backup::of_vfs(vfs.clone())?.write_in(&new, Purpose::Checkpoint, &|_, _| ())?;
            Ok(contents(new))
        }),
        ("restore", |vfs| {
            let new = MemVfs::new();
            Backup::of_vfs(vfs.clone())?.write_in(&new, Purpose::Replacement, &|_, _| ())?;
            Ok(contents(new))
        }),
        ("online backup", |vfs| {
            let new = MemVfs::new();
            let (engine, _) = Engine::open_in(vfs.clone(), options(Driver::Caller))?;
            engine.backup()?.write_in(&new, Purpose::Checkpoint, &|_, _| ())?;
            Ok(contents(new))
        }),
    ];
    let healthy = MemVfs::new();
    reopened(&healthy, Driver::Caller).close().unwrap();
    let damaged = healthy.copy();
    Vfs::remove(&damaged, &names_ending(&damaged.image(), ".chunk")[0]).unwrap();
    let mut wrong = Vec::new();
    for ((name, task), store) in tasks.into_iter().flat_map(|task| [(task, &healthy), (task, &damaged)]) {
        let expected = task(&store.copy()).unwrap();
        // An inspection repeats what it finds, so the failure also has to last.
        for (fault, is_lasting) in [(EMFILE, false), (EMFILE, true), (EACCES, true)] {
            // That list is documented to skip what cannot be read.
            if (name, fault) == ("memberships", EACCES) {
                continue;
            }
            for nth in 0.. {
                let (vfs, calls) = (store.copy(), Arc::new(AtomicU64::new(0)));
                let (counted, failing) = (calls.clone(), OnceLock::new());
                vfs.fail(fault, move |call| {
                    if !matches!(call.kind, CallKind::Open | CallKind::List) {
                        return false;
                    }
                    let is_nth = counted.fetch_add(1, Ordering::SeqCst) == nth;
                    let is_first = is_nth && failing.set(call.path.clone()).is_ok();
                    is_first || (is_lasting && failing.get() == Some(&call.path))
                });
                match task(&vfs) {
                    Ok(found) if found == expected => {}
                    Err(Error::Io { .. } | Error::OutOfDescriptors { .. } | Error::Poisoned { .. }) => {}
                    Err(Error::Snapshot { fault: SnapshotFault::Unreadable { .. } }) => {}
                    other => {
                        wrong.push(format!("{name}, call {nth}, {fault:?}, lasting {is_lasting}: {other:?}"))
                    }
                }
                if calls.load(Ordering::SeqCst) <= nth {
                    break;
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_scrub_returns_to_a_snapshot_that_it_could_not_open() {
    let vfs = MemVfs::new();
    let engine = reopened(&vfs, Driver::Caller);
    corrupt(&vfs, &[9; 100]);
    vfs.fail(EMFILE, |call| call.kind == CallKind::Open && call.path.ends_with(".chunk"));
    assert!(matches!(engine.scrub(u64::MAX), Err(Error::OutOfDescriptors { .. })));
    vfs.set_faults(None);
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 1);
}

#[test]
fn an_unreadable_predecessor_of_a_lost_snapshot_is_not_deleted() {
    let vfs = MemVfs::new();
    let engine = reopened(&vfs, Driver::Caller);
    let older = names_ending(&vfs.image(), ".manifest").remove(0);
    let _sender = engine.snapshot_sender(G).unwrap();
    staged(&engine, G, LogId::new(2, 1), b"", b"the newer state").publish().unwrap();
    let killed = MemVfs::from_image(vfs.image());
    Vfs::remove(&killed, &locate(&killed.image(), b"the newer state").0).unwrap();
    let unreadable = older.clone();
    killed.fail(EACCES, move |call| call.kind == CallKind::Open && call.path == unreadable);
    let chunks = names_ending(&killed.image(), ".chunk");
    Engine::open_in(killed.clone(), options(Driver::Caller)).unwrap().0.close().unwrap();
    assert!(killed.image().files.contains_key(&older));
    assert_eq!(names_ending(&killed.image(), ".chunk"), chunks);
}
