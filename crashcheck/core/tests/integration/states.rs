//! Checks crash-state enumeration against toy stores, expected state counts and a naive enumerator.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use crashcheck_core::body::Tree;
use crashcheck_core::choices::{self, Bounds, Tears};
use crashcheck_core::counts::{Counters, Seen};
use crashcheck_core::doubt::Doubt;
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::id::{Choice, Id, Mask, Tear};
use crashcheck_core::image::{Image, PAGE};
use crashcheck_core::micro::{Micro, split};
use crashcheck_core::minimise::{ddmin, minimise_state};
use crashcheck_core::pool::{Progress, pool};
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::replay::{ReplayError, replay};
use crashcheck_core::state::View;
use crashcheck_core::subject::{Checked, Subject, Violation};
use crashcheck_core::trace::{Cut, Ino, Op, Trace};
use proptest::prelude::*;

use crate::toys::{Disk, Kind, Shows, Toy};

/// Records every crash state that it is given, and reports no violations.
#[derive(Default)]
struct Collect(Mutex<Vec<Image>>);

impl Subject for Collect {
    type Run = Trace;
    type Exposed = ();

    fn trace<'a>(&self, run: &'a Trace) -> &'a Trace {
        run
    }

    fn check(&self, _: &Trace, _: Cut, image: Image, _: Option<&()>, _: bool) -> Checked<()> {
        self.0.lock().unwrap().push(image);
        Checked { violations: Vec::new(), trace: None, exposed: Some(()) }
    }
}

/// Every state that the exploration of a trace tries, and its counters.
fn states(trace: &Trace, bounds: &Bounds) -> (Vec<Image>, Counters) {
    let (subject, mut sink) = (Collect::default(), Sink::new(0, 0));
    assert!(explore(&subject, trace, bounds, &mut sink));
    (subject.0.into_inner().unwrap(), sink.counters)
}

fn count(disk: &Disk, bounds: &Bounds) -> usize {
    let (images, counters) = states(&disk.trace, bounds);
    assert_eq!(counters.distinct, images.len() as u64);
    images.len()
}

fn bounds() -> Bounds {
    Bounds::default()
}

fn torn() -> Bounds {
    Bounds { tears: Tears::One, ..bounds() }
}

fn ext4() -> Bounds {
    Bounds { profile: Profile::Ext4, ..bounds() }
}

fn block() -> Bounds {
    Bounds { unit: Unit::Block, ..bounds() }
}

const A: &[u8] = &[b'a'; PAGE];
const B: &[u8] = &[b'b'; PAGE];

#[test]
fn independent_writes_give_every_subset() {
    let mut disk = Disk::with(&[("f", &[1; 8 * PAGE])]);
    let f = disk.names["f"];
    for page in 0..3 {
        disk.write(f, page * PAGE, A);
    }
    let (images, counters) = states(&disk.trace, &bounds());
    assert_eq!(images.len(), 8);
    // States that the previous crash point produced are not generated again.
    assert_eq!((counters.generated, counters.skipped_duplicate), (8, 0));
    assert!(counters.is_complete());
    // One write of three sectors gives the same states. With atomic blocks it is all or nothing.
    let mut one = Disk::with(&[("f", &[1; 8 * PAGE])]);
    one.write(f, 0, &[b'a'; 3 * PAGE]);
    assert_eq!(count(&one, &bounds()), 8);
    assert_eq!(count(&one, &block()), 2);
}

#[test]
fn writes_of_one_page_keep_their_order() {
    let mut disk = Disk::with(&[("f", &[1; 2 * PAGE])]);
    let f = disk.names["f"];
    disk.write(f, 0, A);
    disk.write(f, 0, B);
    disk.write(f, 10, b"zzz");
    assert_eq!(count(&disk, &bounds()), 4);
    disk.write(f, PAGE, A);
    assert_eq!(count(&disk, &bounds()), 8);
    // A write that changes no bytes adds no states.
    disk.write(f, PAGE, A);
    assert_eq!(count(&disk, &bounds()), 8);
}

#[test]
fn a_sync_makes_only_its_own_file_durable() {
    let mut disk = Disk::with(&[("f", &[1; PAGE]), ("g", &[1; PAGE])]);
    let (f, g) = (disk.names["f"], disk.names["g"]);
    disk.write(f, 0, A);
    disk.step(Op::SyncData { ino: g });
    disk.write(g, 0, A);
    assert_eq!(count(&disk, &bounds()), 4);
    let mut synced = Disk::with(&[("f", &[1; PAGE]), ("g", &[1; PAGE])]);
    synced.write(f, 0, A);
    synced.step(Op::SyncData { ino: f });
    synced.write(g, 0, A);
    // The states of (f, g) are (old, old), (new, old) and (new, new).
    assert_eq!(count(&synced, &bounds()), 3);
}

#[test]
fn fdatasync_persists_file_growth_but_not_truncation() {
    let last = |shrinks: bool, op: fn(Ino) -> Op| {
        let mut disk = Disk::with(&[("f", &[1; 2 * PAGE])]);
        let f = disk.names["f"];
        disk.set_len(f, if shrinks { 100 } else { 1500 });
        disk.step(op(f));
        last_cut(&disk.trace, &bounds()).len()
    };
    assert_eq!(last(false, |ino| Op::SyncData { ino }), 1);
    assert_eq!(last(true, |ino| Op::SyncData { ino }), 2);
    assert_eq!(last(true, |ino| Op::SyncAll { ino }), 1);
}

#[test]
fn directory_entries_need_a_directory_sync() {
    let mut disk = Disk::with(&[("f", A)]);
    let g = disk.create("g");
    disk.write(g, 0, b"new");
    disk.step(Op::SyncAll { ino: g });
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 2);
    // On ext4, the journal commit that persists the length also persists the directory entry.
    assert_eq!(last_cut(&disk.trace, &ext4()).len(), 1);
    disk.sync_dir();
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 1);
    disk.rename("g", "f");
    let images = last_cut(&disk.trace, &bounds());
    assert_eq!(images.len(), 2, "a rename is atomic");
    assert!(images.iter().all(|Bytes(all)| all.iter().any(|(path, _)| path == "f")));
    disk.remove("f");
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 3);
    disk.fail(Op::SyncDir { path: String::new() });
    disk.sync_dir();
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 3, "a retried directory sync persists nothing");
}

#[test]
fn a_rename_across_directories_needs_both_directory_syncs() {
    let mut disk = Disk::with(&[("f", A)]);
    disk.dirs.insert("d".to_owned());
    disk.step(Op::CreateDir { path: "d".to_owned() });
    disk.rename("f", "d/f");
    // No change, an empty `d`, the file under both names, or the full rename. `d/f` cannot exist without `d`.
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 4);
    assert_eq!(last_cut(&disk.trace, &ext4()).len(), 3);
    disk.step(Op::SyncDir { path: "d".to_owned() });
    // The new name is durable, but the old one may remain.
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 2);
    disk.sync_dir();
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 1);
}

#[test]
fn an_unsynced_append_can_expose_zeros_except_on_xfs() {
    let mut disk = Disk::with(&[("f", A)]);
    let f = disk.names["f"];
    disk.write(f, PAGE, B);
    // The old length (whether or not the data persisted), the new length with zeros, or the full append.
    assert_eq!(count(&disk, &bounds()), 3);
    assert_eq!(count(&disk, &ext4()), 3);
    assert_eq!(count(&disk, &Bounds { profile: Profile::Xfs, ..bounds() }), 2);
}

#[test]
fn a_zero_fill_is_persisted_in_halves() {
    let mut disk = Disk::with(&[]);
    let f = disk.create("f");
    disk.sync_dir();
    disk.write(f, 0, &[0; 32 * PAGE]);
    let expected = [0, 16, 32].map(|pages| Bytes(vec![("f".to_owned(), Some(vec![0; pages * PAGE]))]));
    assert_eq!(last_cut(&disk.trace, &bounds()), BTreeSet::from(expected));
    // The same holds when the zeros overwrite existing data.
    let mut over = Disk::with(&[("f", &[1; 32 * PAGE])]);
    over.write(over.names["f"], 0, &[0; 32 * PAGE]);
    assert_eq!(count(&over, &bounds()), 3);
}

#[test]
fn data_stays_volatile_after_a_failed_sync_until_rewritten() {
    let mut disk = Disk::with(&[("f", &[1; PAGE])]);
    let f = disk.names["f"];
    disk.write(f, 0, A);
    disk.fail(Op::SyncData { ino: f });
    disk.step(Op::SyncData { ino: f });
    disk.step(Op::SyncAll { ino: f });
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 2, "a later success makes nothing durable");
    disk.write(f, 0, A);
    assert_eq!(last_cut(&disk.trace, &bounds()).len(), 2);
    disk.step(Op::SyncData { ino: f });
    let images = last_cut(&disk.trace, &bounds());
    assert_eq!(images, BTreeSet::from([Bytes::of(&disk.image())]), "rewritten and synced");
}

#[test]
fn a_truncation_stays_ordered_with_the_writes_around_it() {
    // After the failed sync the write may always be lost, but the truncation that follows it is durable.
    let mut disk = Disk::with(&[("f", &[1; 2 * PAGE])]);
    let f = disk.names["f"];
    disk.write(f, PAGE, A);
    disk.fail(Op::SyncData { ino: f });
    disk.set_len(f, PAGE + 100);
    disk.step(Op::SyncAll { ino: f });
    disk.set_len(f, 2 * PAGE);
    let state = |tail: u8, len: usize| {
        let mut bytes = [&[1; PAGE][..], &[tail; 100]].concat();
        bytes.resize(len, 0);
        Bytes(vec![("f".to_owned(), Some(bytes))])
    };
    let tails = [(1, PAGE + 100), (b'a', PAGE + 100), (1, 2 * PAGE), (b'a', 2 * PAGE)];
    let expected: BTreeSet<_> = tails.into_iter().map(|(tail, len)| state(tail, len)).collect();
    assert_eq!(last_cut(&disk.trace, &bounds()), expected);
    // After the failed syncs the length changes may always be lost, but the write that follows them is durable.
    let mut disk = Disk::with(&[("f", &[1; 2 * PAGE])]);
    disk.set_len(f, 0);
    disk.write(f, 0, A);
    disk.fail(Op::SyncData { ino: f });
    disk.fail(Op::SyncAll { ino: f });
    disk.write(f, 0, A);
    disk.step(Op::SyncData { ino: f });
    let files = [Vec::new(), A.to_vec(), [A, &[1; PAGE]].concat()];
    let expected: BTreeSet<_> =
        files.into_iter().map(|bytes| Bytes(vec![("f".to_owned(), Some(bytes))])).collect();
    assert_eq!(last_cut(&disk.trace, &bounds()), expected);
}

#[test]
fn a_write_is_torn_at_every_byte_in_both_directions() {
    let mut disk = Disk::with(&[("f", &[1; PAGE])]);
    let f = disk.names["f"];
    disk.write(f, 100, b"xyz");
    // The old state, the new state, and two tear offsets in each of two directions.
    assert_eq!(count(&disk, &torn()), 2 + 4);
    disk.write(f, 100, b"xyw");
    // The second write changes only one byte, so it adds one state and no torn ones.
    assert_eq!(count(&disk, &torn()), 3 + 4);
    let mut block = Disk::with(&[("f", &[1; 8 * PAGE])]);
    block.write(f, PAGE - 2, b"abcd");
    let torn_block = Bounds { unit: Unit::Block, ..torn() };
    assert_eq!(count(&block, &torn_block), 2 + 6);
}

#[test]
fn above_the_subset_limit_only_a_sample_of_subsets_is_tried() {
    let mut disk = Disk::with(&[("f", &[1; 12 * PAGE])]);
    disk.write(disk.names["f"], 0, &[2; 12 * PAGE]);
    let (images, counters) = states(&disk.trace, &bounds());
    // 1 + 12 + 66 states lose at most two sectors, and as many keep at most two. 7 of the 13 prefixes are new.
    assert_eq!(images.len(), 79 + 79 + 7);
    assert_eq!((counters.cut_bounds.wide_cuts, counters.cut_bounds.most_free), (1, 12));
    assert!(!counters.is_complete());
    let all = Bounds { max_subset_units: 12, ..bounds() };
    assert_eq!(count(&disk, &all), 4096);
}

#[test]
fn too_many_unsynced_operations_are_counted_as_truncated() {
    let mut disk = Disk::with(&[("f", &[1; 600 * PAGE])]);
    disk.write(disk.names["f"], 0, &[2; 600 * PAGE]);
    let (images, counters) = states(&disk.trace, &Bounds { omissions: 1, ..bounds() });
    assert_eq!(counters.cut_bounds.truncated_cuts, 1);
    // 1 + 512 states lose at most one sector, and as many keep at most one. 509 of the 513 prefixes are new.
    assert_eq!(images.len(), 513 + 513 + 509);
}

/// A disk image in a form that implements `Ord`, so that it can be stored in a set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Bytes(Vec<(String, Option<Vec<u8>>)>);

impl Bytes {
    fn of(image: &Image) -> Self {
        let dirs = image.dirs.iter().map(|path| (path.clone(), None));
        let files = image.files.iter().map(|(path, content)| (path.clone(), Some(content.to_bytes())));
        Self(dirs.chain(files).collect())
    }
}

/// Enumerates every state at one crash point, without the explorer's optimisations.
fn cut_states(trace: &Trace, micro: &Micro, steps: usize, bounds: &Bounds) -> Vec<Image> {
    let mut doubt = Doubt::new(Tree::initial(trace), &trace.steps, micro);
    (0..steps).for_each(|_| {
        doubt.advance();
    });
    let mut view = View::new(&doubt);
    let (order, free) = (view.order.clone(), view.order.len());
    let places: Vec<_> = (0..free).map(|bit| view.places(bit)).collect();
    let mut images = Vec::new();
    let done = choices::each(&order, bounds, None, &places, &mut |choice| {
        assert!(order.is_closed(&choice.kept));
        let image = view.image(choice);
        assert_eq!(view.hash(choice), image.hash(), "{choice}");
        images.push(image);
        ControlFlow::Continue(())
    });
    assert!(done.is_continue());
    images
}

/// Every state of a crash after the last step.
pub(crate) fn last_images(trace: &Trace, bounds: &Bounds) -> Vec<Image> {
    let micro = split(&Tree::initial(trace), &trace.steps, bounds.profile, bounds.unit);
    cut_states(trace, &micro, trace.steps.len(), bounds)
}

fn last_cut(trace: &Trace, bounds: &Bounds) -> BTreeSet<Bytes> {
    last_images(trace, bounds).iter().map(Bytes::of).collect()
}

/// A random operation on three files and two spare names; sizes up to four pages.
#[derive(Clone, Copy, Debug)]
struct Pick(u8, u8, u16, u8);

fn picks() -> impl Strategy<Value = Vec<Pick>> {
    let pick = (0u8..12, 0u8..3, 0u16..2000, 1u8..4).prop_map(|(a, b, c, d)| Pick(a, b, c, d));
    proptest::collection::vec(pick, 1..9)
}

/// Mostly zeros, so that there are not too many places to tear.
fn sparse(value: u8, len: usize) -> Vec<u8> {
    (0..len).map(|i| if i % 80 == 0 { value } else { 0 }).collect()
}

/// Runs the operations. Returns the disk, and its image at the start and after each step.
fn perform(picks: &[Pick]) -> (Disk, Vec<Image>) {
    let mut disk = Disk::with(&[("a", &sparse(7, 700)), ("b", &sparse(8, 1024))]);
    let mut images = vec![disk.image()];
    for Pick(what, file, at, value) in picks {
        let path = ["a", "b", "c"][usize::from(*file)];
        let other = ["b", "c", "d"][usize::from(*value) - 1];
        let ino = disk.names.get(path).copied();
        let at = usize::from(*at);
        match (what, ino) {
            (0..=3, Some(ino)) => disk.write(ino, at, &sparse(*value, 1 + at / 3)),
            (4, Some(ino)) => disk.set_len(ino, at),
            (5, Some(ino)) => disk.step(Op::SyncData { ino }),
            (6, Some(ino)) => disk.step(Op::SyncAll { ino }),
            (7, Some(ino)) => disk.fail(Op::SyncAll { ino }),
            (8, Some(_)) if path != other => disk.rename(path, other),
            (9, Some(_)) => disk.remove(path),
            (10, _) => disk.sync_dir(),
            (_, None) => {
                disk.create(path);
            }
            _ => disk.fail(Op::SyncDir { path: String::new() }),
        }
        images.push(disk.image());
    }
    (disk, images)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Exploration tries each state of each crash point exactly once, including the state that loses nothing.
    /// ext4 guarantees more ordering than POSIX, so its states are a subset of the POSIX states.
    #[test]
    fn exploration_is_exact(picks in picks(), tears in any::<bool>(), unit in any::<bool>()) {
        let (disk, images) = perform(&picks);
        let bounds = Bounds {
            max_subset_units: 8,
            tears: if tears { Tears::One } else { Tears::None },
            unit: if unit { Unit::Sector } else { Unit::Block },
            ..bounds()
        };
        let mut sets = Vec::new();
        for profile in [Profile::PosixStrict, Profile::Ext4] {
            let bounds = Bounds { profile, ..bounds };
            let micro = split(&Tree::initial(&disk.trace), &disk.trace.steps, profile, bounds.unit);
            let mut plain = BTreeSet::new();
            for (steps, volatile) in images.iter().enumerate() {
                let cut: BTreeSet<_> =
                    cut_states(&disk.trace, &micro, steps, &bounds).iter().map(Bytes::of).collect();
                prop_assert!(cut.contains(&Bytes::of(volatile)), "the state that loses nothing is missing");
                plain.extend(cut);
            }
            let (tried, counters) = states(&disk.trace, &bounds);
            let set: BTreeSet<_> = tried.iter().map(Bytes::of).collect();
            prop_assert_eq!(set.len(), tried.len(), "a state was tried twice");
            prop_assert_eq!(&set, &plain);
            prop_assert_eq!(counters.distinct + counters.skipped_duplicate, counters.generated);
            sets.push((set, counters.is_complete()));
        }
        if sets.iter().all(|(_, complete)| *complete) && !tears {
            prop_assert!(sets[1].0.is_subset(&sets[0].0));
        }
    }

    /// Once every file and the directory are synced, the only crash state is the disk's current image.
    #[test]
    fn a_fully_synced_trace_has_one_state(picks in picks()) {
        let (disk, _) = perform(&picks);
        let mut trace = disk.trace.clone();
        trace.steps.retain(|step| !step.failed);
        for ino in disk.files.keys() {
            trace.steps.push(Op::SyncAll { ino: *ino }.into());
        }
        trace.steps.push(Op::SyncDir { path: String::new() }.into());
        for bounds in [bounds(), ext4()] {
            prop_assert_eq!(last_cut(&trace, &bounds), BTreeSet::from([Bytes::of(&disk.image())]));
        }
    }

    #[test]
    fn ids_round_trip(seed: u64, run: u64, bits in proptest::collection::btree_set(0usize..512, 0..20),
                         cut in 0usize..1000, at in 0usize..4096, new_first: bool) {
        let mut kept = Mask::default();
        bits.iter().for_each(|bit| kept.insert(*bit));
        prop_assert_eq!(kept.bits().collect::<BTreeSet<_>>(), bits);
        let whole = Choice { kept, tear: None };
        let torn = Choice { kept, tear: Some(Tear { bit: 3, at, new_first }) };
        let id = Id { seed, run, path: vec![(cut, whole), (cut, torn)] };
        prop_assert_eq!(Id::parse(&id.to_string()), Some(id));
    }
}

fn toy(kind: Kind, right: bool) -> Toy {
    Toy { kind, right }
}

fn find(toy: &Toy, values: u32, bounds: &Bounds) -> (Counters, Vec<(Id, Violation)>) {
    let mut sink = Sink::new(7, u64::from(values));
    assert!(explore(toy, &toy.run(values), bounds, &mut sink));
    (sink.counters, sink.findings)
}

#[test]
fn a_rename_without_a_sync_is_found_on_ext4_too() {
    let deep = Bounds { nested_depth: 1, ..torn() };
    let (counters, findings) = find(&toy(Kind::Publish, true), 2, &deep);
    assert_eq!((counters.silent, findings.len()), (0, 0), "{findings:?}");
    assert!(counters.distinct > 100 && counters.nested > 0 && counters.torn > 0, "{counters:?}");
    let (counters, findings) = find(&toy(Kind::Publish, false), 2, &bounds());
    assert_eq!(findings.len(), 3);
    assert!(counters.silent > 3 && counters.violations["P1"] == counters.silent);
    let (counters, _) = find(&toy(Kind::Publish, false), 2, &ext4());
    assert!(counters.silent > 0, "ext4 orders a rename after the file's length, but not after its data");
}

#[test]
fn a_missing_checksum_is_found_only_with_torn_writes() {
    let deep = Bounds { nested_depth: 2, ..torn() };
    let (counters, findings) = find(&toy(Kind::Append, true), 3, &deep);
    assert_eq!((counters.silent, findings.len()), (0, 0), "{findings:?}");
    assert_eq!(find(&toy(Kind::Append, false), 2, &bounds()).0.silent, 0);
    let (counters, findings) = find(&toy(Kind::Append, false), 2, &torn());
    assert!(counters.silent > 0);
    assert!(findings.iter().all(|(id, _)| id.path[0].1.tear.is_some()));
}

#[test]
fn nested_crashes_find_data_exposed_before_it_was_durable() {
    let trace = Disk::with(&[("f", &[0; PAGE])]).trace;
    let at = |depth| {
        let mut sink = Sink::new(0, 0);
        assert!(explore(&Shows, &trace, &Bounds { nested_depth: depth, ..bounds() }, &mut sink));
        sink
    };
    assert_eq!(at(0).counters.distinct, 1);
    let one = at(1);
    // The initial state, and two after recovery exposed count 1: its write is lost (a violation) or kept.
    assert_eq!((one.counters.distinct, one.counters.nested, one.counters.silent), (3, 2, 1));
    assert_eq!(one.findings[0].0.to_string(), "0.0.0.k0/1.k0");
    // The initial state, counts 0 and 1 after 1 was exposed, and counts 1 and 2 after 2 was exposed.
    let two = at(2);
    assert_eq!(two.counters.panics, 0);
    assert_eq!((two.counters.distinct, two.counters.silent), (5, 2));
    assert_eq!(two.findings.iter().map(|(id, _)| id.path.len()).max(), Some(3));
    let three = at(3);
    assert!(three.counters.panics > 0, "the panic in the fourth recovery must be counted");
    assert_eq!(three.counters.violations["P22"], three.counters.panics);
    let (id, panic) = three.findings.iter().find(|(_, wrong)| wrong.property == "P22").unwrap();
    assert!(panic.text.contains("three openings"), "{panic:?}");
    assert_eq!(id.path.len(), 4);
}

#[test]
fn a_finding_is_replayed_by_its_id_and_minimised() {
    for (kind, limits) in [(Kind::Publish, bounds()), (Kind::Append, torn())] {
        let toy = toy(kind, false);
        let run = toy.run(2);
        for (id, finding) in find(&toy, 2, &limits).1 {
            let id = Id::parse(&id.to_string()).unwrap();
            let again = replay(&toy, &run, &limits, &id).unwrap();
            assert_eq!(again.violations[0].text, finding.text);
            assert!(again.text.contains("lost") || again.text.contains("torn"), "{}", again.text);
            let small = minimise_state(&toy, &run, &limits, &id, "P1");
            let least = replay(&toy, &run, &limits, &small).unwrap();
            assert_eq!(least.violations[0].property, "P1");
            let missing =
                least.text.lines().filter(|l| l.contains(" lost: ") || l.contains(" torn, ")).count();
            assert_eq!(missing, 1, "expected one lost or torn operation:\n{}", least.text);
        }
    }
    let toy = toy(Kind::Publish, false);
    let nowhere = Id { seed: 0, run: 0, path: vec![(1, Choice { kept: Mask::first(3), tear: None })] };
    let refused = replay(&toy, &toy.run(1), &bounds(), &nowhere).map(|r| r.text);
    assert_eq!(refused, Err(ReplayError::NotAState(0)));
}

#[test]
fn a_nested_finding_is_replayed() {
    let trace = Disk::with(&[("f", &[0; PAGE])]).trace;
    let bounds = Bounds { nested_depth: 2, ..bounds() };
    let mut sink = Sink::new(0, 0);
    assert!(explore(&Shows, &trace, &bounds, &mut sink));
    for (id, finding) in &sink.findings {
        let again = replay(&Shows, &trace, &bounds, id).unwrap();
        assert_eq!(again.violations[0].text, finding.text, "{}", again.text);
        let small = minimise_state(&Shows, &trace, &bounds, id, "P10");
        assert!(small.path.len() == 2, "the minimised state must have exactly one nested crash: {small}");
    }
}

#[test]
fn a_sequence_is_minimised() {
    let asked = AtomicUsize::new(0);
    let fails = |items: &[u32]| {
        asked.fetch_add(1, Ordering::Relaxed);
        items.contains(&3) && items.contains(&17)
    };
    let items: Vec<u32> = (0..20).collect();
    assert_eq!(ddmin(&items, fails), [3, 17]);
    assert!(asked.load(Ordering::Relaxed) < 100);
    assert_eq!(ddmin(&items, |_| true), [0u32; 0]);
    assert_eq!(ddmin(&items, |items| items.len() == 20), items);
}

/// Explores runs `first..6` on `jobs` threads, and stops once it has seen `states` distinct states.
fn pooled(jobs: usize, first: u64, states: u64) -> (Counters, Vec<String>, Progress) {
    let toy = toy(Kind::Publish, false);
    let (mut counters, mut findings) = (Counters::default(), Vec::new());
    let seen = Seen::new(1 << 20);
    let each = |number: u64, values: u64, stop: &std::sync::atomic::AtomicBool| {
        let mut sink = Sink { stop: Some(stop), seen: Some(&seen), ..Sink::new(7, number) };
        let run = toy.run(u32::try_from(values).unwrap());
        explore(&toy, &run, &torn(), &mut sink).then_some((sink.counters, sink.findings))
    };
    let progress = pool(jobs, first, first..6, None, each, |number, (more, found)| {
        assert_eq!(more.runs, 1);
        findings.extend(found.iter().map(|(id, _)| id.to_string()));
        assert!(found.iter().all(|(id, _)| id.run == number));
        counters.merge(&more);
        if counters.distinct >= states { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    if progress.finished {
        // Run n extends run n - 1, so they share the crash states from before the last value.
        let (distinct, whole) = seen.distinct();
        assert!(whole && (distinct as u64) < counters.distinct);
    }
    (counters, findings, progress)
}

#[test]
fn results_are_the_same_for_any_thread_count_and_after_resuming() {
    let whole = pooled(1, 0, u64::MAX);
    assert_eq!(whole.2, Progress { next: 6, finished: true });
    assert_eq!(whole.0.runs, 6);
    assert_eq!(pooled(1, 0, u64::MAX), whole);
    assert_eq!(pooled(2, 0, u64::MAX), whole);
    let half = whole.0.distinct / 3;
    let (mut counters, mut findings, progress) = pooled(2, 0, half);
    assert!(!progress.finished && progress.next < 6 && counters.distinct >= half);
    assert_eq!(pooled(1, 0, half).2, progress);
    let rest = pooled(2, progress.next, u64::MAX);
    counters.merge(&rest.0);
    findings.extend(rest.1);
    assert_eq!((counters, findings), (whole.0, whole.1));
}

#[test]
fn a_time_limit_interrupts_a_run() {
    let toy = toy(Kind::Publish, true);
    let run = toy.run(15);
    let limits = Bounds { nested_depth: 3, max_subset_units: 20, ..torn() };
    let each = |number: u64, (): (), stop: &std::sync::atomic::AtomicBool| {
        let mut sink = Sink { stop: Some(stop), ..Sink::new(0, number) };
        let mut done = true;
        while done && !stop.load(Ordering::Relaxed) {
            done = explore(&toy, &run, &limits, &mut sink);
        }
        done.then_some(())
    };
    let limit = Some(std::time::Duration::from_millis(50));
    let progress = pool(2, 5, std::iter::repeat_n((), 4), limit, each, |_, ()| ControlFlow::Continue(()));
    assert!(!progress.finished && progress.next <= 7, "{progress:?}");
}

/// Two writes overlap, so that tearing one gives the same image as persisting whole sectors of both.
#[test]
fn a_state_that_was_seen_torn_is_not_tried_again() {
    let (disk, _) = perform(&[Pick(0, 0, 1216, 1), Pick(0, 0, 1152, 1)]);
    let bounds = Bounds { max_subset_units: 8, tears: Tears::One, unit: Unit::Sector, ..bounds() };
    let (tried, counters) = states(&disk.trace, &bounds);
    assert_eq!(tried.iter().map(Bytes::of).collect::<BTreeSet<_>>().len(), tried.len());
    assert_eq!(counters.distinct + counters.skipped_duplicate, counters.generated);
}
