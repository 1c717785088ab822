//! Salvage of damaged stores on the simulated disk: what it keeps, what it refuses, and crashes while it writes.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use seawall::backup::Purpose;
use seawall::vfs::mem::{CallKind, Image, MemVfs};
use seawall::{
    Act, Compression, CreateOptions, Engine, Entry, Error, Founding, GroupId, Index, LogId, LossCause, Lost,
    Options, Salvage, SalvageReport, Store, Vote, WriteBatch,
};
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::fixtures::{
    G, Log, OTHER, aligned_segments_of, corrupt_image, durably, edit, locate, names_ending, new_store,
    newest_segment, noise, open_intact, read_tree, small_chunks, staged, with_group, written_from,
};

mod inherited;
mod last_copies;
mod older_snapshots;

const NEW_CLUSTER: u64 = 9;
const SECTOR: usize = 4096;

fn small() -> CreateOptions {
    aligned_segments_of(128 << 10)
}

const LOG: Log = Log::random(100);

fn append(engine: &Engine<MemVfs>, group: GroupId, indexes: std::ops::RangeInclusive<u64>, term: u64) {
    engine.append(group, &LOG.of(group).term(term).entries(indexes)).unwrap();
}

fn publish(engine: &Engine<MemVfs>, group: GroupId, id: LogId) {
    staged(engine, group, id, b"members", &noise(id.index.0, 1500)).publish().unwrap();
}

/// Two groups in four segments. [`G`] replaces entries in the second and in the fourth, and [`OTHER`] has a snapshot.
fn history(is_closed: bool) -> Image {
    let (vfs, engine) = with_group(&small(), small_chunks());
    engine.create_group(OTHER).unwrap();
    for group in [G, OTHER] {
        engine.save_vote(group, Vote::new(1, 1, *b"first")).unwrap();
        append(&engine, group, 1..=6, 1);
        engine.commit(group, Index(3)).unwrap();
    }
    engine.seal_now().unwrap();
    engine.truncate_suffix(G, Index(5)).unwrap();
    append(&engine, G, 5..=7, 2);
    engine.commit(G, Index(7)).and_then(|()| engine.seal_now()).unwrap();
    append(&engine, G, 8..=10, 2);
    append(&engine, OTHER, 7..=9, 1);
    publish(&engine, OTHER, LogId::new(3, 1));
    engine.compact_prefix(OTHER, Index(2)).and_then(|()| engine.seal_now()).unwrap();
    let mut batch = WriteBatch::new();
    batch.put_record(G, "key", "value").vote(G, Vote::new(3, 1, *b"second"));
    durably(&engine, &batch);
    engine.truncate_suffix(G, Index(10)).unwrap();
    (10..=11).for_each(|index| append(&engine, G, index..=index, 3));
    append(&engine, OTHER, 10..=12, 1);
    [G, OTHER].into_iter().for_each(|group| engine.commit(group, Index(10)).unwrap());
    if is_closed { engine.close() } else { engine.maintain() }.unwrap();
    vfs.image()
}

fn zero(image: &mut Image, name: &str, at: usize, len: usize) {
    edit(image, name, |bytes| bytes.iter_mut().skip(at).take(len).for_each(|byte| *byte = 0));
}

fn store(vfs: &MemVfs) -> Store<MemVfs> {
    Store::open_read_only_in(vfs.clone()).unwrap().0
}

/// The entries after the snapshot.
fn entries(store: &Store<MemVfs>, group: GroupId) -> Vec<Entry> {
    let status = store.group(group).unwrap();
    let first = status.snapshot.map_or(Index(1), |pointer| pointer.id.index.next());
    store.read(group, first..status.last.index.next(), u64::MAX).unwrap()
}

/// Salvages an image. Checks that the source is unchanged, that the dry run and the report match the new store, and that
/// the new store is intact.
fn salvage(image: &Image, new_cluster: Option<u64>) -> (SalvageReport, MemVfs) {
    let (from, to) = (MemVfs::from_image(image.clone()), MemVfs::new());
    let salvage = new_cluster.into_iter().fold(Salvage::of_vfs(from.clone()).unwrap(), Salvage::new_cluster);
    let planned = salvage.dry_run(&|_, _| ()).unwrap();
    let report = salvage.accept_loss().write_in(&to, &|_, _| ()).unwrap();
    assert_eq!(report, planned);
    assert!(from.image() == *image, "the source has changed");
    let new = store(&to);
    assert!(!new.report().is_alarm() && new.verify().unwrap().damage.is_empty());
    for group in &report.groups {
        let kept = entries(&new, group.group);
        assert_eq!(kept.first().zip(kept.last()).map(|(a, b)| a.id.index..=b.id.index), group.kept);
        assert_eq!(new.group(group.group).unwrap().snapshot.map(|pointer| pointer.id.index), group.snapshot);
    }
    (report, to)
}

/// Checks that a wrong entry is neither committed nor unreported, and that all is kept unless a loss is reported. Returns whether one is.
fn check_against(intact: &Image, damaged: &Image) -> bool {
    let truth = store(&MemVfs::from_image(intact.clone()));
    let (report, standalone) = salvage(damaged, Some(NEW_CLUSTER));
    let (standalone, replacement) = (store(&standalone), store(&salvage(damaged, None).1));
    for new in [&standalone, &replacement] {
        for group in new.groups() {
            let (status, old) = (new.group(group).unwrap(), truth.group(group).unwrap());
            assert!(
                status.commit <= old.commit && (!new.is_replacement() || status.commit == status.last.index)
            );
            let unconfirmed =
                report.groups.iter().find(|of| of.group == group).and_then(|of| of.unconfirmed.clone());
            let is_flagged = |index| {
                !new.is_replacement()
                    && index > status.commit
                    && (unconfirmed.as_ref().is_some_and(|range| range.contains(&index))
                        || !report.lost.is_empty())
            };
            for entry in entries(new, group).into_iter().filter(|entry| !is_flagged(entry.id.index)) {
                assert_eq!(truth.read(group, entry.id.index..entry.id.index.next(), 0).unwrap(), [entry]);
            }
        }
    }
    for group in truth.groups().into_iter().filter(|_| !report.has_loss()) {
        let state = |store: &Store<MemVfs>| {
            let status = store.group(group).unwrap();
            (entries(store, group), status.vote, status.commit, store.group_records(group, "").unwrap())
        };
        assert_eq!(state(&standalone), state(&truth));
    }
    report.has_loss()
}

/// For each group: the last index that is kept, the last that is lost, the last of those that was committed, and the cause.
fn summary(report: &SalvageReport) -> Vec<(u64, u64, u64, Option<LossCause>)> {
    let end =
        |range: &Option<std::ops::RangeInclusive<Index>>| range.as_ref().map_or(0, |range| range.end().0);
    report.groups.iter().map(|g| (end(&g.kept), end(&g.lost), end(&g.lost_committed), g.cause)).collect()
}

#[test]
fn no_zeroed_sectors_make_a_wrong_entry_committed_or_hide_a_loss() {
    for (is_closed, run) in [(true, 1), (false, 1), (false, 2), (false, 4)] {
        let (intact, mut cases, mut losses) = (history(is_closed), 0, 0);
        for name in names_ending(&intact, ".seg") {
            let bytes = intact.read(&name).unwrap();
            let used =
                (0..).zip(bytes.chunks(SECTOR)).filter(|(_, sector)| sector.iter().any(|byte| *byte != 0));
            for (sector, _) in used {
                println!("closed: {is_closed}, {run} from sector {sector} of {name}");
                let mut damaged = intact.clone();
                zero(&mut damaged, &name, sector * SECTOR, run * SECTOR);
                (cases, losses) = (cases + 1, losses + u32::from(check_against(&intact, &damaged)));
            }
        }
        println!("closed: {is_closed}, runs of {run}: {losses} of {cases} cases lose something");
        assert!(0 < losses && losses < cases);
    }
}

#[test]
fn no_missing_files_make_a_wrong_entry_committed_or_hide_a_loss() {
    for intact in [history(false), history(true)] {
        let names: Vec<_> = intact.files.keys().filter(|name| !name.starts_with("spare")).collect();
        for (first, second) in names.iter().flat_map(|a| names.iter().map(move |b| (*a, *b))) {
            if first == second || (first < second && first.ends_with(".seg") && !second.contains('/')) {
                println!("without {first} and {second}");
                let mut damaged = intact.clone();
                damaged.files.retain(|name, _| name != first && name != second);
                check_against(&intact, &damaged);
            }
        }
    }
}

#[test]
fn each_fault_costs_only_what_follows_it_in_its_group() {
    use LossCause::{Corrupt, Missing, SnapshotLost};
    type Damage = fn(&mut Image);
    fn remove(image: &mut Image, nth: usize) {
        image.files.remove(&names_ending(image, ".seg")[nth]);
    }
    let whole = [(11, 0, 0, None), (12, 0, 0, None)];
    let cases: [(&str, Damage, _, usize); 9] = [
        ("nothing", |_| (), whole, 0),
        ("the identity", |image| image.put("IDENTITY", b""), whole, 0),
        (
            "the newest state header",
            |image| zero(image, &names_ending(image, ".seg")[3], 0, 3 * SECTOR),
            whole,
            0,
        ),
        ("a covered entry", |image| corrupt_image(image, &LOG.of(OTHER).entry(3).data), whole, 0),
        (
            "an entry",
            |image| corrupt_image(image, &LOG.term(2).entry(9).data),
            [(8, 11, 10, Some(Corrupt)), whole[1]],
            0,
        ),
        (
            "a chunk",
            |image| corrupt_image(image, &noise(3, 50)),
            [whole[0], (0, 12, 10, Some(SnapshotLost))],
            1,
        ),
        ("the truncation's segment", |image| remove(image, 1), [(4, 11, 10, Some(Missing)), whole[1]], 0),
        ("a segment", |image| remove(image, 2), [(7, 11, 10, Some(Missing)), (6, 12, 10, Some(Missing))], 0),
        ("the newest segment", |image| remove(image, 3), [(10, 0, 0, None), (9, 0, 0, None)], 6),
    ];
    for (what, damage, expected, other_losses) in cases {
        let mut image = history(false);
        damage(&mut image);
        let (report, _) = salvage(&image, Some(NEW_CLUSTER));
        assert_eq!(
            (summary(&report), report.lost.len()),
            (expected.to_vec(), other_losses),
            "{what}: {report:?}"
        );
    }
}

#[test]
fn a_truncated_entry_is_dropped_if_its_truncation_is_lost() {
    for rewritten_to in [4, 5] {
        let (vfs, engine) = with_group(&small(), small_chunks());
        append(&engine, G, 1..=4, 1);
        engine.commit(G, Index(2)).and_then(|()| engine.seal_now()).unwrap();
        let missing = newest_segment(&vfs.image());
        engine.truncate_suffix(G, Index(4)).unwrap();
        append(&engine, G, 4..=rewritten_to, 2);
        engine.seal_now().unwrap();
        append(&engine, G, rewritten_to + 1..=7, 2);
        engine.commit(G, Index(7)).and_then(|()| engine.close()).unwrap();
        let mut image = vfs.image();
        image.files.remove(&missing);
        let (report, to) = salvage(&image, Some(NEW_CLUSTER));
        assert_eq!(summary(&report), [(3, 7, 7, Some(LossCause::Missing))]);
        assert_eq!(report.groups[0].unconfirmed, None);
        assert_eq!(store(&to).group(G).unwrap().commit, Index(3));
        assert_eq!(salvage(&image, None).0.groups[0].kept, Some(Index(1)..=Index(3)));
    }
}

#[test]
fn a_lost_vote_is_reported_and_the_term_does_not_go_back() {
    let mut image = history(false);
    for _ in ["the frame", "its duplicate"] {
        let (name, at) = locate(&image, b"second");
        zero(&mut image, &name, at / SECTOR * SECTOR, SECTOR);
    }
    let (report, to) = salvage(&image, Some(NEW_CLUSTER));
    assert_eq!(report.lost, [Lost::Vote { group: G }, Lost::GroupEvent { group: G }]);
    assert_eq!(summary(&report), [(11, 0, 0, None), (12, 0, 0, None)]);
    assert_eq!(store(&to).group(G).unwrap().vote, Some(Vote::new(3, 0, [])));
}

#[test]
fn an_unreadable_sector_costs_what_a_zeroed_one_does() {
    let (mut image, lost) = (history(true), LOG.term(2).entry(6));
    let ((name, at), vfs) = (locate(&image, &lost.data), MemVfs::from_image(image.clone()));
    vfs.add_bad_sector(&name, at as u64).unwrap();
    zero(&mut image, &name, at / SECTOR * SECTOR, SECTOR);
    let report = Salvage::of_vfs(vfs).unwrap().dry_run(&|_, _| ()).unwrap();
    assert!(
        report == salvage(&image, None).0 && summary(&report)[0] == (4, 11, 10, Some(LossCause::Corrupt))
    );
}

#[test]
fn a_snapshot_is_found_although_its_pointer_is_lost() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    engine.create_group(OTHER).unwrap();
    [G, OTHER].into_iter().for_each(|group| append(&engine, group, 1..=2, 1));
    publish(&engine, G, LogId::new(1, 1));
    engine.seal_now().unwrap();
    append(&engine, G, 3..=4, 1);
    publish(&engine, G, LogId::new(4, 1));
    engine.close().unwrap();
    let mut image = vfs.image();
    image.files.remove(&newest_segment(&image));
    let (report, to) = salvage(&image, Some(NEW_CLUSTER));
    let mut state = Vec::new();
    store(&to).snapshot_reader(G).unwrap().read_to_end(&mut state).unwrap();
    assert!(report.groups[0].snapshot == Some(Index(4)) && state == noise(4, 1500), "{report:?}");
}

#[test]
fn the_log_replaces_a_lost_snapshot_if_it_was_never_compacted() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    append(&engine, G, 1..=4, 1);
    publish(&engine, G, LogId::new(2, 1));
    engine.close().unwrap();
    let mut image = vfs.image();
    image.files.retain(|name, _| !name.ends_with(".manifest"));
    let (report, _) = salvage(&image, Some(NEW_CLUSTER));
    assert_eq!(report.groups[0].kept, Some(Index(1)..=Index(4)));
    assert_eq!(report.lost, [Lost::SnapshotPointer { group: G, index: Index(2) }]);
}

#[test]
fn a_lost_dictionary_ends_the_log_before_the_first_compressed_entry() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    let outdated = vfs.read("IDENTITY").unwrap();
    engine.set_compression(Compression::Zstd).unwrap();
    let text =
        |index: u64| Entry::command(index, 1, format!("order {index} was shipped; ").repeat(40).into_bytes());
    let texts: Vec<_> = (1..=100).map(text).collect();
    texts.chunks(4).for_each(|batch| engine.append(G, batch).unwrap());
    engine.close().unwrap();
    assert_eq!(entries(&store(&salvage(&vfs.image(), Some(NEW_CLUSTER)).1), G), texts);
    for identity in [Vec::new(), outdated] {
        let mut image = vfs.image();
        image.put("IDENTITY", &identity);
        let (report, to) = salvage(&image, Some(NEW_CLUSTER));
        let kept = entries(&store(&to), G);
        assert!(!kept.is_empty() && texts.starts_with(&kept));
        assert_eq!(report.groups[0].cause, Some(LossCause::DictionaryLost));
    }
}

/// Release ea81978 did not record in its segments that there is a dictionary.
#[test]
fn a_lost_dictionary_is_noticed_without_tags() {
    let (golden, mut image) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden-compressed"), Image::default());
    read_tree(golden.as_ref()).iter().for_each(|(name, bytes)| image.put(name, bytes));
    let whole = store(&salvage(&image, Some(NEW_CLUSTER)).1);
    image.put("IDENTITY", b"");
    let (report, to) = salvage(&image, Some(NEW_CLUSTER));
    assert!(report.groups.iter().any(|group| group.cause == Some(LossCause::DictionaryLost)));
    for group in whole.groups() {
        assert!(entries(&whole, group).starts_with(&entries(&store(&to), group)));
    }
}

#[test]
fn a_loss_must_be_accepted_and_is_recorded() {
    let (mut image, to) = (history(true), MemVfs::new());
    let write = |image: &Image, to: &MemVfs| {
        Salvage::of_vfs(MemVfs::from_image(image.clone()))?.new_cluster(NEW_CLUSTER).write_in(to, &|_, _| ())
    };
    assert!(!write(&image, &MemVfs::new()).unwrap().has_loss());
    image.files.remove(&names_ending(&image, ".seg")[1]);
    let (accepted, new) = salvage(&image, Some(NEW_CLUSTER));
    assert!(matches!(write(&image, &to), Err(Error::LossNotAccepted { report }) if *report == accepted));
    assert!(to.image().files.is_empty());
    drop(open_intact(&new, small_chunks()));
    let events = seawall::internals::read_evidence(&new, &store(&new).identity().store).unwrap().events;
    let has =
        |act, text| events.iter().any(|noted| noted.event.act == act && noted.event.text.ends_with(text));
    assert!(has(Act::Created, "losses accepted: 1"), "{events:?}");
    assert!(has(Act::Cut, "entries 5 to 11 of group 1, committed up to 10"), "{events:?}");
}

#[test]
fn the_result_cannot_vote_in_its_old_cluster() {
    let (image, vote) = (history(true), Vote::new(9, 0, []));
    let in_cluster = |cluster| Options { expect: Some((cluster, 1)), ..small_chunks() };
    let (report, replacement) = salvage(&image, None);
    assert_eq!(summary(&report), [11, 12].map(|last| (10, last, 0, Some(LossCause::Uncommitted))));
    let engine = open_intact(&replacement, in_cluster(1));
    assert!(matches!(engine.save_vote(G, vote.clone()), Err(Error::Recovering { .. })));

    let (_, standalone) = salvage(&image, Some(NEW_CLUSTER));
    assert!(matches!(Engine::open_in(standalone.clone(), in_cluster(1)), Err(Error::WrongIdentity { .. })));
    let engine = open_intact(&standalone, in_cluster(NEW_CLUSTER));
    engine.save_vote(G, vote).unwrap();
    append(&engine, G, 12..=12, 9);

    let same = Salvage::of_vfs(MemVfs::from_image(image)).unwrap().new_cluster(1);
    assert!(matches!(same.write_in(&MemVfs::new(), &|_, _| ()), Err(Error::InvalidOption { .. })));
}

#[test]
fn a_checkpoint_can_be_salvaged() {
    let image = history(false);
    assert!(!check_against(&image, &written_from(&image, Purpose::Checkpoint).image()));
}

#[test]
fn unsuitable_sources_are_refused() {
    let refusal = |vfs: &MemVfs| Salvage::of_vfs(vfs.clone()).unwrap_err();
    let (running, _engine) = with_group(&small(), small_chunks());
    assert!(matches!(refusal(&running), Error::Locked));
    assert!(matches!(refusal(&MemVfs::new()), Error::NotAStore { .. }));

    let foreign = new_store(&CreateOptions { seed: Some([7; 16]), ..small() }).image();
    let mut mixed = history(true);
    mixed.put("0000000000000063.seg", &foreign.read(&names_ending(&foreign, ".seg")[0]).unwrap());
    for _ in ["with the identity file", "without it"] {
        assert!(matches!(refusal(&MemVfs::from_image(mixed.clone())), Error::MixedStores { .. }));
        mixed.files.remove("IDENTITY");
    }
    names_ending(&mixed, ".seg").iter().for_each(|name| zero(&mut mixed, name, 0, SECTOR));
    assert!(matches!(refusal(&MemVfs::from_image(mixed)), Error::Damaged { .. }));
}

/// Checks that a target is complete, or cannot be opened or salvaged in turn.
fn check_all_or_nothing(image: Image, complete: &MemVfs, is_done: bool) -> Result<(), String> {
    let (vfs, complete) = (MemVfs::from_image(image), store(complete));
    let state = |store: &Store<MemVfs>| {
        [G, OTHER].map(|group| (entries(store, group), store.group(group).unwrap().vote))
    };
    match Store::open_read_only_in(vfs.clone()) {
        Ok((new, report)) if !report.is_alarm() && new.verify().unwrap().damage.is_empty() => {
            (state(&new) == state(&complete)).then_some(()).ok_or("the store is incomplete".into())
        }
        Err(Error::CreationIncomplete | Error::NotAStore { .. })
            if !is_done
                && Engine::open_in(vfs.clone(), small_chunks()).is_err()
                && Salvage::of_vfs(vfs.clone()).is_err() =>
        {
            Ok(())
        }
        other => Err(format!("{:?}", other.map(|(_, report)| report))),
    }
}

#[test]
fn a_crash_or_a_failure_at_any_step_leaves_no_half_made_store() {
    let mut image = history(true);
    image.files.remove(&names_ending(&image, ".seg")[2]);
    let (_, complete) = salvage(&image, Some(NEW_CLUSTER));
    let from = MemVfs::from_image(image.clone());
    let salvage = Salvage::of_vfs(from.clone()).unwrap().new_cluster(NEW_CLUSTER).accept_loss();
    for failing in 0.. {
        // From this call on, the process is dead. A power failure then keeps what was synced, or everything.
        let (to, calls) = (MemVfs::new(), Arc::new(AtomicU64::new(0)));
        let counted = calls.clone();
        to.track();
        to.fail(EIO, move |call| call.kind != CallKind::Read && counted.fetch_add(1, Relaxed) >= failing);
        let is_done = salvage.write_in(&to, &|_, _| ()).is_ok();
        for left in [to.image(), to.durable_image()] {
            assert_eq!(check_all_or_nothing(left, &complete, is_done), Ok(()), "call {failing}");
        }
        if calls.load(Relaxed) <= failing {
            assert!(is_done);
            break;
        }
    }
    for blocks in (0..).step_by(4) {
        let to = MemVfs::new();
        to.set_capacity(Some(blocks));
        let written = salvage.write_in(&to, &|_, _| ());
        assert_eq!(check_all_or_nothing(to.image(), &complete, written.is_ok()), Ok(()), "{blocks} blocks");
        match written {
            Ok(_) => break,
            Err(e) => assert!(matches!(e, Error::NoSpace { .. }), "{blocks} blocks: {e}"),
        }
    }
    assert!(from.image() == image);
}

#[test]
fn the_source_is_read_about_once_and_progress_reaches_its_total() {
    let (vfs, engine) = with_group(&CreateOptions { segment_bytes: 2 << 20, ..small() }, small_chunks());
    (2..=20).for_each(|group| engine.create_group(GroupId(group)).unwrap());
    for (index, group) in (1..=10).flat_map(|index| (1..=20).map(move |group| (index, GroupId(group)))) {
        engine.append(group, &[Entry::command(index, 1, vec![7; 40_000])]).unwrap();
    }
    engine.close().unwrap();
    let (image, read) = (vfs.image(), vfs.count_reads());
    let size = names_ending(&image, ".seg").iter().map(|name| image.files[name].len).sum::<u64>();
    let steps = std::cell::RefCell::new(Vec::new());
    let salvage = Salvage::of_vfs(vfs).unwrap().new_cluster(NEW_CLUSTER).accept_loss();
    salvage.write_in(&MemVfs::new(), &|done, total| steps.borrow_mut().push((done, total))).unwrap();
    assert!(read.load(Relaxed) < size + size / 5, "{read:?} of {size} bytes");
    let steps = steps.into_inner();
    assert!(steps.is_sorted() && steps.len() > 200 && steps.last() == Some(&(200, 200)));
}

/// The dry run of a founding from a log with these terms. It is committed up to entry 3, and compacted up to entry 2.
fn candidate(terms: &[u64], has_snapshot: bool) -> SalvageReport {
    let (vfs, engine) = with_group(&small(), small_chunks());
    (1..).zip(terms).for_each(|(index, term)| append(&engine, G, index..=index, *term));
    publish(&engine, G, LogId::new(2, 1));
    durably(&engine, WriteBatch::new().commit(G, Index(3)).compact_prefix(G, Index(2)));
    engine.close().unwrap();
    let mut image = vfs.image();
    image.files.retain(|path, _| has_snapshot || !path.ends_with(".manifest"));
    Founding::of_vfs(MemVfs::from_image(image), NEW_CLUSTER).unwrap().dry_run().unwrap()
}

#[test]
fn a_comparison_reports_what_only_a_damaged_candidate_has_beyond_the_commit_index() {
    let lost = |damaged: &[u64]| {
        let comparison =
            Founding::compare(&[candidate(&[1, 1, 1, 2], true), candidate(damaged, false)]).unwrap();
        assert_eq!(comparison.best, 0);
        comparison.lost.get(&G).cloned()
    };
    assert_eq!(lost(&[1, 1, 1, 2]), None);
    assert_eq!(lost(&[1, 1, 1, 1, 1]), None);
    assert_eq!(lost(&[1, 1, 1, 2, 2]), Some(Index(5)..=Index(5)));
    assert_eq!(lost(&[1, 1, 1, 3]), Some(Index(4)..=Index(4)));
}

#[test]
fn a_last_write_that_is_left_out_is_mentioned() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    LOG.append(&engine, 1..=1);
    LOG.append(&engine, 2..=2);
    let mut image = vfs.image();
    corrupt_image(&mut image, &LOG.entry(2).data);
    let new = MemVfs::new();
    let salvage = Salvage::of_vfs(MemVfs::from_image(image)).unwrap().new_cluster(NEW_CLUSTER);
    let report = salvage.write_in(&new, &|_, _| ()).unwrap();
    assert!(report.caveat.is_some_and(|caveat| caveat.contains("last write")), "{report:?}");
    let audit_log = new.read("EVIDENCE").unwrap();
    assert!(String::from_utf8_lossy(&audit_log).contains("with a warning"));
}
