//! Files with valid checksums and false lengths or counts must not cause large allocations or repeated reads. The tests
//! count memory and bytes, never time.
#![expect(unsafe_code, reason = "an allocator that counts is unsafe by nature")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use seawall::internals::{Window, read_trailer, scan};
use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::vfs::os::OsVfs;
use seawall::vfs::{Access, File, Vfs, read_exact_at};
use seawall::{
    CreateOptions, Engine, Entry, GroupId, Incarnation, Index, LeaderTag, LogId, Options, Position,
    SegmentId, Store, VerifyReport,
};
use seawall_format::frame::{self, Place};
use seawall_format::mend::{self, put};
use seawall_format::record::{Kind, Name, take_items};
use seawall_format::segment::{self, Ending, EntryRef, Footer, Header, HeaderFact, Run, Seal, file_name};
use seawall_testkit::faults::Inject;
use seawall_testkit::files::overwrite;
use seawall_testkit::fixtures::{G, segments_of, staged, without_threads};

/// An allocator that tracks current and peak heap usage.
struct Counting;

static TAKEN: AtomicUsize = AtomicUsize::new(0);
static MOST: AtomicUsize = AtomicUsize::new(0);
/// Serialises the tests, because they share the allocation counters.
static ALONE: Mutex<()> = Mutex::new(());

// SAFETY: every call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let taken = TAKEN.fetch_add(layout.size(), Ordering::Relaxed) + layout.size();
        MOST.fetch_max(taken, Ordering::Relaxed);
        // SAFETY: the caller upholds the same contract that `System.alloc` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        TAKEN.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller upholds the same contract that `System.dealloc` requires.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// Returns a call's peak heap usage in bytes, and its result.
fn most_in<T>(call: impl FnOnce() -> T) -> (usize, T) {
    let before = TAKEN.load(Ordering::Relaxed);
    MOST.store(before, Ordering::Relaxed);
    let given = call();
    (MOST.load(Ordering::Relaxed) - before, given)
}

const ENTRIES: u32 = 20_000;
const SEGMENT: u64 = 8 << 20;

fn create<V: Vfs>(vfs: &V) -> Engine<V> {
    Engine::create_in(vfs, &CreateOptions { seed: Some([4; 16]), ..segments_of(SEGMENT) }).unwrap();
    let options = Options { zstd_level: None, chunk_bytes: 4096, ..without_threads() };
    Engine::open_in(vfs.clone(), options).unwrap().0
}

/// A closed store with one group of many small entries.
fn filled<V: Vfs>(vfs: &V, entries: u32) {
    let engine = create(vfs);
    engine.create_group(G).unwrap();
    for start in (1..=u64::from(entries)).step_by(1000) {
        let batch: Vec<_> = (start..start + 1000).map(|n| Entry::command(n, 1, vec![7; 16])).collect();
        engine.append(G, &batch).unwrap();
    }
    engine.close().unwrap();
}

/// The newest segment of a closed store: its name, bytes, place and trailer.
fn newest<V: Vfs>(vfs: &V) -> (String, Vec<u8>, Place, segment::Trailer) {
    let names = vfs.list("").unwrap();
    let id = names.iter().filter_map(|name| segment::parse_name(name)).next_back().unwrap();
    let file = vfs.open(&file_name(id), Access::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    read_exact_at(&file, &mut bytes, 0).unwrap();
    let (store, _) = Store::open_read_only_in(vfs.clone()).unwrap();
    let fact = Header::decode(&bytes[..512], id, &store.identity());
    let HeaderFact::Ours(header) = fact else { panic!("{fact:?}") };
    let place = header.place();
    let trailer = read_trailer(&file, &place).unwrap().expect("a closed segment");
    (file_name(id), bytes, place, trailer)
}

/// Replaces the newest segment's footer with one that lists `runs` and claims that one entry is corrupt.
fn forge(vfs: &MemVfs, runs: impl Fn(Name) -> Vec<Run>, shift: u32) -> MemVfs {
    let (name, bytes, place, old) = newest(vfs);
    let [table, run, state] = old
        .parts()
        .map(|part| bytes[usize::try_from(part.start).unwrap()..usize::try_from(part.end).unwrap()].to_vec());
    assert_eq!(run.len(), segment::RUN_LEN, "one run");
    let leader = LeaderTag::NONE;
    let first =
        Name { kind: Kind::Command, group: G, incarnation: Incarnation(1), id: LogId::new(1, 1), leader };
    let mut entries: Vec<_> = table.as_chunks().0.iter().map(EntryRef::decode).collect();
    for (n, entry) in entries.iter_mut().enumerate().filter(|_| shift > 0) {
        // Each entry overlaps all the entries after it.
        entry.len = old.cut - entry.offset - u32::try_from(n).unwrap() % shift;
    }
    let footer = Footer { entries, runs: runs(first), state };
    let ending = Ending {
        seal: Seal::Closed,
        next: SegmentId(0),
        position: old.position,
        chain: old.chain,
        cut: old.cut,
        lost: 1,
    };
    let mut forged = bytes[..old.cut as usize].to_vec();
    forged.extend_from_slice(&footer.encode(&place, &ending, old.cut).0);
    let mut image = vfs.image();
    image.put(&name, &forged);
    MemVfs::from_image(image)
}

/// Opens a store read-only and verifies it. Returns the peak heap usage, the report and the last index of group 1.
fn inspect(vfs: &impl Vfs) -> (usize, VerifyReport, Index) {
    let (most, (report, last)) = most_in(|| {
        let (store, _) = Store::open_read_only_in(vfs.clone()).unwrap();
        (store.verify().unwrap(), store.group(G).unwrap().last.index)
    });
    (most, report, last)
}

#[test]
fn a_huge_record_count_is_refused_before_allocation() {
    let _alone = ALONE.lock();
    // Group, incarnation, index and term 1, no leader tag, and a count of 2^28 - 1.
    let bytes = [Kind::Command as u8, 1, 1, 1, 1, 0, 0xff, 0xff, 0xff, 0x7f];
    let (most, items) = most_in(|| take_items(&bytes, false));
    assert!(items.is_none() && most < 1 << 20, "{most} bytes");
}

#[test]
fn overlapping_runs_in_a_footer_use_bounded_memory() {
    let _alone = ALONE.lock();
    let vfs = MemVfs::new();
    filled(&vfs, ENTRIES);
    let whole = |name: Name| vec![Run { name, count: ENTRIES, start: 0, step: 0 }; 4000];
    let (most, _, last) = inspect(&forge(&vfs, whole, 0));
    assert_eq!(last, Index(u64::from(ENTRIES)));
    assert!(most < 64 << 20, "{most} bytes");
}

#[test]
fn overlapping_entries_in_a_footer_use_bounded_memory() {
    let _alone = ALONE.lock();
    let vfs = MemVfs::new();
    filled(&vfs, ENTRIES);
    let whole = |name: Name| vec![Run { name, count: ENTRIES, start: 0, step: 0 }];
    let forged = forge(&vfs, whole, 3);
    let (most, _, last) = inspect(&forged);
    assert_eq!(last, Index(u64::from(ENTRIES)));
    assert!(most < 64 << 20, "{most} bytes");
    // The forged table is ignored, and the entries are located by scanning the frames.
    let (_, report) = Store::open_read_only_in(forged).unwrap();
    assert!(report.lost.is_empty(), "{} lost", report.lost.len());
}

/// A sparse file can be huge without using disk space, so its length is no safe bound for an allocation.
#[test]
fn a_sparse_file_that_claims_millions_of_runs_takes_no_memory() {
    let _alone = ALONE.lock();
    for claimed in [60_000_000_u32, u32::MAX] {
        let dir = tempfile::tempdir().unwrap();
        let vfs = OsVfs::at(dir.path().join("store"));
        filled(&vfs, 1000);
        let (name, _, place, mut old) = newest(&vfs);
        old.runs = claimed;
        let [.., state] = old.parts();
        let path = dir.path().join("store").join(&name);
        overwrite(&path, state.end, &old.encode(place.salt()));
        let (most, report, last) = inspect(&vfs);
        assert_eq!(last, Index(1000));
        assert!(report.damage.iter().any(|d| d.what == "the file is longer than a segment"), "{report:?}");
        assert!(most < 64 << 20, "{most} bytes for {claimed} runs");
    }
}

/// Every unit of a payload holds a forged frame header that claims to extend to the end of the segment.
#[test]
fn nested_frames_cause_at_most_two_passes_over_the_segment() {
    let _alone = ALONE.lock();
    let vfs = MemVfs::new();
    filled(&vfs, 1000);
    let identity = Store::open_read_only_in(vfs.clone()).unwrap().0.identity();
    let (name, mut bytes, place, old) = newest(&vfs);
    let frame = (512..old.cut).step_by(512).rev().find_map(|at| {
        match frame::probe(&bytes[at as usize..], &place, at) {
            frame::Probe::Frame(header) if !header.is_twin => Some(*header),
            _ => None,
        }
    });
    let frame = frame.expect("a frame of entries");
    let end = u32::try_from(SEGMENT).unwrap();
    let template = bytes[frame.offset as usize..][..frame::HEADER_LEN].to_vec();
    bytes.truncate(frame.offset as usize);
    bytes.resize(end as usize, 1);
    for at in (frame.offset..end).step_by(512) {
        let raw = &mut bytes[at as usize..][..frame::HEADER_LEN];
        raw.copy_from_slice(&template);
        let inner = u32::try_from(frame::HEADER_LEN).unwrap() + frame.directory_len + frame.echo_len;
        put::<frame::HeaderBytes>(raw, "frame_len", &(end - at));
        put::<frame::HeaderBytes>(raw, "payload_len", &(end - at).saturating_sub(inner));
        put::<frame::HeaderBytes>(raw, "offset", &at);
        mend::frame_header(raw, &place);
    }
    let mut image = vfs.image();
    image.put(&name, &bytes);
    let file = MemVfs::from_image(image).open(&name, Access::Read).unwrap();
    let fact = Header::decode(&bytes[..512], place.segment, &identity);
    let HeaderFact::Ours(header) = fact else { panic!("{fact:?}") };
    let mut window = Window::new(&file).unwrap();
    let (most, found) = most_in(|| scan(&mut window, &fact, &header, Position(0)).unwrap());
    // Each frame in `later` was checksummed over its whole claimed length.
    let found = found.expect("the frames before are good");
    let checked: u64 = found.later.iter().map(|later| u64::from(later.header.frame_len)).sum();
    assert!(checked > 0 && checked <= 2 * bytes.len() as u64, "{checked} bytes checked of {}", bytes.len());
    assert!(most < 64 << 20, "{most} bytes");
}

#[test]
fn a_chunk_shared_by_many_groups_is_read_once() {
    let _alone = ALONE.lock();
    const GROUPS: u64 = 40;
    let vfs = MemVfs::new();
    let engine = create(&vfs);
    for group in (1..=GROUPS).map(GroupId) {
        engine.create_group(group).unwrap();
        engine.append(group, &[Entry::command(1, 1, *b"entry")]).unwrap();
        staged(&engine, group, LogId::new(1, 1), b"", &[9; 4096]).publish().unwrap();
    }
    engine.close().unwrap();
    let reads = vfs.calls(|call| call.kind == CallKind::Read && call.path.ends_with(".chunk"));
    let (_, report, _) = inspect(&vfs);
    let (chunks, lengths): (BTreeSet<_>, Vec<_>) =
        reads.try_iter().map(|call| (call.path, call.bytes)).unzip();
    assert!(report.damage.is_empty() && report.snapshots == GROUPS, "{report:?}");
    assert_eq!(chunks.len(), 1);
    assert!(lengths.iter().sum::<usize>() < 2 * 4096 + 200, "reads of one chunk: {lengths:?}");
}

#[test]
fn listing_compressed_entries_holds_one_of_them_at_a_time() {
    let _alone = ALONE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let vfs = MemVfs::new();
    let engine = create(&vfs);
    engine.create_group(G).and_then(|()| engine.set_compression(seawall::Compression::Zstd)).unwrap();
    (1..=400).for_each(|index| engine.append(G, &[Entry::command(index, 1, vec![7; 64 << 10])]).unwrap());
    engine.close().unwrap();
    let (store, _) = Store::open_read_only_in(vfs).unwrap();
    let (most, bytes) =
        most_in(|| store.records().unwrap().map(|record| record.unwrap().data.len()).sum::<usize>());
    assert!(bytes == 400 * (64 << 10) && most < 3 << 20, "{most} bytes of memory for {bytes}");
}
