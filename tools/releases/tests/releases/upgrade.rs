//! Stores of release 948f855: the upgrade under crashes and on a full disk, and everything that works on them afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::subject::{Checked, Subject};
use crashcheck_core::trace::{Cut, Trace};
use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{CallKind, Fault, Image, MemVfs, SyncFailure};
use seawall::{
    Engine, Entry, Error, Feature, GroupId, Index, MergePolicy, Mirror, MirrorMode, Options, Proof, Release,
    Store,
};
use seawall_archive::Archive;
use seawall_format::identity::{self, Copy, NAME, SECOND_COPY};
use seawall_releases::workload::{Describe, options};
use seawall_releases::{case, store};

use crate::{changed, copy_of, golden_dir, image_of};

const CLOSED: &str = "948f855/closed/0";
const KILLED: &str = "948f855/killed/0";

/// Opens a store that must have the content of a golden case.
#[track_caller]
fn open(vfs: &MemVfs, golden: &str) -> Engine<MemVfs> {
    let (engine, report) = Engine::open_in(vfs.clone(), options()).unwrap();
    assert!(!report.is_alarm(), "{report}");
    case::check(&golden_dir(golden), &engine.describe().unwrap()).unwrap();
    engine
}

fn needs_upgrade(vfs: &MemVfs) -> bool {
    Store::open_read_only_in(vfs.clone()).unwrap().0.needs_upgrade()
}

/// Checks the crash states of the first open of a golden case: all until the identity file is upgraded, and a sample of
/// those in the recovery that follows. The long suite sets `SEAWALL_STRIDE=1` to check them all.
struct FirstOpen {
    golden: &'static str,
    upgraded_identity: Vec<u8>,
    stride: usize,
    upgraded: AtomicUsize,
    half_upgraded: AtomicUsize,
}

impl Subject for FirstOpen {
    type Run = Trace;
    type Exposed = ();

    fn trace<'a>(&self, run: &'a Trace) -> &'a Trace {
        run
    }

    fn check(&self, run: &Trace, _: Cut, image: Image, _: Option<&()>, _: bool) -> Checked<()> {
        let passed = Checked { violations: Vec::new(), trace: None, exposed: None };
        let is_upgraded = image.read(NAME).unwrap() == self.upgraded_identity;
        if is_upgraded && !self.upgraded.fetch_add(1, Ordering::Relaxed).is_multiple_of(self.stride) {
            return passed;
        }
        let vfs = MemVfs::from_image(image.clone());
        if needs_upgrade(&vfs) {
            // Release 948f855 would still open it, so nothing else may have changed.
            let restored = changed(&image, NAME, |bytes| *bytes = run.initial.read(NAME).unwrap());
            assert!(restored.image() == run.initial, "the store was written before its identity");
            self.half_upgraded.fetch_add(usize::from(image != run.initial), Ordering::Relaxed);
        }
        drop(open(&vfs, self.golden));
        assert!(!needs_upgrade(&vfs));
        passed
    }
}

#[test]
fn every_crash_state_of_the_upgrade_opens_whole() {
    for golden in [CLOSED, KILLED] {
        let vfs = MemVfs::from_image(image_of(golden));
        vfs.record();
        open(&vfs, golden).close().unwrap();
        let upgraded_identity = vfs.image().read(NAME).unwrap();
        let stride = std::env::var("SEAWALL_STRIDE").map_or(13, |stride| stride.parse().unwrap());
        let subject =
            FirstOpen { golden, upgraded_identity, stride, upgraded: 0.into(), half_upgraded: 0.into() };
        let mut sink = Sink::new(0, 0);
        let bounds = Bounds { tears: Tears::One, max_subset_units: 4, omissions: 1, ..Bounds::default() };
        explore(&subject, &vfs.take_trace(), &bounds, &mut sink);
        println!("{golden}: {} crash states, stride {stride}", sink.counters.distinct);
        assert!(sink.findings.is_empty() && sink.counters.panics == 0, "{:?}", sink.findings);
        assert!(subject.half_upgraded.into_inner() > 0, "no crash came between the two copies");
    }
}

#[test]
fn a_failed_upgrade_is_repeated() {
    let faults =
        [(CallKind::Write, Fault::Errno(28)), (CallKind::SyncData, Fault::FailSync(SyncFailure::KeptClean))];
    for ((kind, fault), copy) in faults.into_iter().flat_map(|fault| [(fault, 0), (fault, 1)]) {
        let (vfs, seen) = (MemVfs::from_image(image_of(KILLED)), AtomicUsize::new(0));
        vfs.set_faults(Some(Arc::new(move |call| {
            (call.kind == kind && call.path == NAME && seen.fetch_add(1, Ordering::Relaxed) == copy)
                .then_some(fault)
        })));
        assert!(Engine::open_in(vfs.clone(), options()).is_err(), "{fault:?} of copy {copy}");
        drop(open(&vfs, KILLED));
        assert!(!needs_upgrade(&MemVfs::from_image(vfs.durable_image())), "{fault:?} of copy {copy}");
    }
}

#[test]
fn the_upgrade_needs_no_free_space() {
    for golden in [CLOSED, KILLED] {
        let vfs = MemVfs::from_image(image_of(golden));
        vfs.set_capacity(Some(0));
        open(&vfs, golden).close().unwrap();
        assert!(!needs_upgrade(&vfs));
    }
}

#[test]
fn each_older_release_finds_a_copy_of_the_identity_with_an_unknown_feature() {
    let vfs = MemVfs::from_image(image_of(CLOSED));
    let engine = open(&vfs, CLOSED);
    assert_eq!(engine.features(), [Feature::LegacyChecksums]);
    for bits in [2, 3] {
        let file = vfs.image().read(NAME).unwrap();
        for (copy, magic) in file.chunks(SECOND_COPY).zip([b"SEAWALL\0", b"SEAWALL\x01"]) {
            assert!(copy.starts_with(magic) && matches!(identity::decode(copy), Copy::Good { .. }));
            assert_eq!(identity::features(copy), bits);
        }
        engine.enable_feature(Feature::ExactPayloads).unwrap();
    }
}

#[test]
fn a_flipped_bit_in_the_identity_is_repaired_before_and_after_the_upgrade() {
    let upgraded = MemVfs::from_image(image_of(CLOSED));
    open(&upgraded, CLOSED).close().unwrap();
    for image in [image_of(CLOSED), upgraded.image()] {
        // The magic's last byte, the version, the feature bits, and the checksum.
        for at in [7, 8, 24, 72].into_iter().flat_map(|at| [at, SECOND_COPY + at]) {
            let vfs = changed(&image, NAME, |bytes| bytes[at] ^= 4);
            let (_, report) = Engine::open_in(vfs.clone(), options()).unwrap();
            assert_eq!(
                report.repaired.iter().map(|repair| &repair.file).collect::<Vec<_>>(),
                [NAME],
                "byte {at}"
            );
            assert!(vfs.image().read(NAME) == upgraded.image().read(NAME), "byte {at}");
        }
    }
}

#[test]
fn other_stores_do_not_accept_the_legacy_checksum() {
    let vfs = changed(&image_of(CLOSED), NAME, |bytes| {
        let Copy::Good { shape, .. } = identity::decode(bytes) else { panic!("the golden identity is good") };
        *bytes = identity::encode(&shape, 0);
    });
    let (store, _) = Store::open_read_only_in(vfs).unwrap();
    assert!(matches!(store.describe().unwrap_err().downcast(), Ok(Error::Damaged { .. })));
}

/// A live entry of a golden store that is long enough to be found in its files.
fn some_entry(store: &Store<MemVfs>) -> (GroupId, Entry) {
    let entries = store.groups().into_iter().flat_map(|id| {
        let group = store.group(id).unwrap();
        store
            .read(id, group.first..group.commit.next().max(group.first), u64::MAX)
            .unwrap()
            .into_iter()
            .map(move |e| (id, e))
    });
    entries.into_iter().find(|(_, entry)| entry.data.len() > 32).expect("a committed entry")
}

fn flip_entry(files: &mut case::Files, entry: &Entry) {
    let find = |bytes: &[u8]| bytes.windows(entry.data.len()).position(|window| *window == *entry.data);
    let places = files.values_mut().filter_map(|bytes| find(bytes).map(|at| bytes[at] ^= 1));
    assert!(places.count() > 0, "no file holds the entry");
}

#[test]
fn a_corrupt_entry_is_detected_and_repaired() {
    let (id, entry) = some_entry(&Store::open_read_only_in(MemVfs::from_image(image_of(CLOSED))).unwrap().0);
    let copy = copy_of(CLOSED);
    let mut files = case::load(copy.path()).unwrap();
    flip_entry(&mut files, &entry);
    case::save(copy.path(), &files).unwrap();
    let (engine, _) = Engine::open(copy.path().join("store"), options()).unwrap();
    assert!(engine.read(id, entry.id.index..Index(entry.id.index.0 + 1), u64::MAX).is_err());
    let wrong = Entry { data: vec![0; entry.data.len()].into(), ..entry.clone() };
    assert!(matches!(engine.repair(id, &wrong), Err(Error::RepairMismatch { .. })));
    assert!(engine.repair(id, &entry).unwrap());
    case::check(copy.path(), &engine.describe().unwrap()).unwrap();
    engine.close().unwrap();
    store::inspect(copy.path(), &copy.path().join("store")).unwrap();
}

#[test]
fn old_segments_are_dumped_scrubbed_and_rewritten() {
    let vfs = MemVfs::from_image(image_of(KILLED));
    let records: Vec<_> = Store::open_read_only_in(vfs.clone()).unwrap().0.records().unwrap().collect();
    assert!(records.len() > 20 && records.into_iter().all(|record| record.unwrap().state != Proof::Damaged));
    let engine = open(&vfs, KILLED);
    engine.scrub(u64::MAX).unwrap();
    assert_eq!(engine.lost(), []);
    assert!(engine.merge(&MergePolicy::EAGER).unwrap().moved_bytes > 0);
    case::check(&golden_dir(KILLED), &engine.describe().unwrap()).unwrap();
    drop(engine);
    open(&vfs, KILLED);
}

#[test]
fn checkpoints_and_archives_restore() {
    let copy = copy_of(KILLED);
    let at = |name: &str| copy.path().join(name);
    Backup::of(at("store")).unwrap().write_to(at("before"), Purpose::Original, &|_, _| ()).unwrap();
    let (engine, _) = Engine::open(at("store"), options()).unwrap();
    engine.checkpoint(at("checkpoint")).unwrap();
    let archive = Archive::create(at("archive")).unwrap();
    archive.push(&engine).unwrap();
    archive.restore(None, at("restored"), Purpose::Original).unwrap();
    for name in ["before", "checkpoint", "restored"] {
        store::inspect(copy.path(), &at(name)).unwrap();
    }
    // A replacement is written entry by entry, with the current checksum.
    archive.restore(None, at("replacement"), Purpose::Replacement).unwrap();
    let (replacement, _) = Store::open_read_only(at("replacement")).unwrap();
    assert_eq!((replacement.features(), replacement.groups()), (vec![], engine.groups()));
}

#[test]
fn a_mirror_is_filled_and_repairs_an_old_entry() {
    let (_, entry) = some_entry(&Store::open_read_only_in(MemVfs::from_image(image_of(CLOSED))).unwrap().0);
    let copy = copy_of(CLOSED);
    let [first, second] = ["store", "second"].map(|name| copy.path().join(name));
    std::fs::create_dir(&second).unwrap();
    let mirrored = Options { mirror: Some(Mirror::new(&second, MirrorMode::Both)), ..options() };
    let (engine, _) = Engine::open(&first, mirrored.clone()).unwrap();
    engine.resync().unwrap();
    engine.close().unwrap();
    store::inspect(copy.path(), &second).unwrap();
    let mut files = case::load(&first).unwrap();
    flip_entry(&mut files, &entry);
    case::save(&first, &files).unwrap();
    let (engine, _) = Engine::open(&first, mirrored.clone()).unwrap();
    case::check(copy.path(), &engine.describe().unwrap()).unwrap();
    drop(engine);
    let (engine, _) = Engine::open(&first, mirrored).unwrap();
    engine.resync().unwrap();
    engine.close().unwrap();
    store::inspect(copy.path(), &first).unwrap();
}

#[test]
fn a_store_for_an_older_release_gets_no_feature_that_it_lacks() {
    let (vfs, create) = (MemVfs::new(), seawall::CreateOptions::new(1, 1));
    let builder = Engine::builder().options(options()).readable_by(Release::Commit7ededbd);
    let conflicting = builder.clone().feature(Feature::ExactPayloads);
    assert!(matches!(conflicting.create_in(&vfs, &create), Err(Error::InvalidOption { .. })));
    builder.create_in(&vfs, &create).unwrap();
    assert!(matches!(conflicting.open_in(vfs.clone()), Err(Error::InvalidOption { .. })));
    assert_eq!(builder.open_in(vfs).unwrap().0.features(), []);
}
