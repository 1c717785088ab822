//! Sealed segments go missing, and come back in the ways that an operator would try.

use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall::backup::Purpose;
use seawall::vfs::mem::{CallKind, Image, MemVfs};
use seawall::vfs::{File, Vfs};
use seawall::{
    CreateOptions, Engine, GroupId, Index, LogId, Mirror, MirrorMode, Options, Store, Vote, WriteBatch,
};
use seawall_testkit::faults::{EIO, within};
use seawall_testkit::fixtures::{
    G, Log, OTHER, compact_to, corrupt, durably, edit, locate, names_ending, noise, repair_lost, segments_of,
    small_chunks, snapshot_content, staged, stored, with_group, without_threads, written_from,
};

const LOG: Log = Log::text(100);
const COMPACTED: GroupId = GroupId(3);

/// Four sealed segments with entries, and the number of a recycled one that the manifest still lists.
fn filled() -> (Image, Vec<String>) {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    [OTHER, COMPACTED].into_iter().for_each(|group| engine.create_group(group).unwrap());
    for (group, indexes) in [(G, 1..=20), (COMPACTED, 1..=20), (G, 21..=25), (OTHER, 1..=30), (G, 26..=40)] {
        engine.append(group, &LOG.of(group).entries(indexes)).and_then(|()| engine.seal_now()).unwrap();
    }
    compact_to(&engine, COMPACTED, LogId::new(20, 1));
    durably(&engine, WriteBatch::new().commit(G, Index(40)).commit(OTHER, Index(30)));
    engine.close().unwrap();
    let mut sealed = names_ending(&vfs.image(), ".seg");
    assert!(sealed.pop().is_some() && sealed.len() == 4, "{sealed:?}");
    (vfs.image(), sealed)
}

fn open(vfs: &MemVfs) -> Engine<MemVfs> {
    Engine::open_in(vfs.clone(), without_threads()).unwrap().0
}

fn fill(vfs: &MemVfs) {
    vfs.set_capacity(Some(1 << 20));
    let free_blocks = vfs.available_space().unwrap() / seawall::vfs::mem::PAGE as u64;
    vfs.set_capacity(Some((1 << 20) - free_blocks));
}

fn assert_whole(engine: &Engine<MemVfs>) {
    assert_eq!(engine.lost(), []);
    assert!(
        stored(engine, G) == LOG.entries(1..=40) && stored(engine, OTHER) == LOG.of(OTHER).entries(1..=30)
    );
}

#[test]
fn any_segments_can_be_moved_away_for_a_start_and_then_be_put_back() {
    let (image, sealed) = filled();
    for subset in 1..1 << sealed.len() {
        let vfs = MemVfs::from_image(image.clone());
        let missing: Vec<_> =
            (0..sealed.len()).filter(|n| subset >> n & 1 == 1).map(|n| &sealed[n]).collect();
        println!("{missing:?}");
        missing.iter().for_each(|name| Vfs::rename(&vfs, name, &format!("{name}.away")).unwrap());
        assert_ne!(open(&vfs).lost(), []);
        missing.iter().for_each(|name| Vfs::rename(&vfs, &format!("{name}.away"), name).unwrap());
        assert_whole(&open(&vfs));
    }
}

#[test]
fn a_segment_with_a_wrong_number_supplies_its_entries() {
    let (image, sealed) = filled();
    for wrong in ["0000000000000001.seg", "0000000000000060.seg"] {
        let vfs = MemVfs::from_image(image.clone());
        Vfs::rename(&vfs, &sealed[2], wrong).unwrap();
        assert_whole(&open(&vfs));
    }
}

#[test]
fn a_scrub_finds_a_segment_that_was_moved_back_and_restores_an_open_one_that_was_deleted() {
    let (image, sealed) = filled();
    let vfs = MemVfs::from_image(image);
    Vfs::rename(&vfs, &sealed[3], "away").unwrap();
    let engine = open(&vfs);
    engine.scrub(u64::MAX).unwrap();
    Vfs::rename(&vfs, "away", &sealed[3]).unwrap();
    engine.scrub(u64::MAX).unwrap();
    assert_whole(&engine);

    engine.read(G, Index(1)..Index(2), 0).unwrap();
    Vfs::remove(&vfs, &locate(&vfs.image(), &LOG.entry(1).data).0).unwrap();
    engine.scrub(u64::MAX).unwrap();
    drop(engine);
    assert_whole(&open(&vfs));
}

#[test]
fn the_handle_of_a_deleted_segment_stays_open_until_it_is_written_back() {
    let (image, sealed) = filled();
    let vfs = MemVfs::from_image(image);
    let engine = open(&vfs);
    engine.read(G, Index(1)..Index(2), 0).unwrap();
    Vfs::remove(&vfs, &sealed[0]).unwrap();
    fill(&vfs);
    // The scrub cannot copy the first segment yet, and reads more of the others than the cache holds.
    engine.scrub(u64::MAX).unwrap();
    vfs.set_capacity(None);
    engine.scrub(u64::MAX).unwrap();
    drop(engine);
    assert_whole(&open(&vfs));
}

#[test]
fn the_other_groups_vote_on_a_full_disk() {
    let harms: [fn(&mut Image, &str); 3] = [
        |image, name| drop(image.files.remove(name)),
        |image, name| edit(image, name, |bytes| bytes.truncate(bytes.len() / 2)),
        |image, name| image.put(name, &[7; 64 << 10]),
    ];
    for harm in harms {
        let (mut image, sealed) = filled();
        harm(&mut image, &sealed[3]);
        let vfs = MemVfs::from_image(image);
        fill(&vfs);
        let engine = open(&vfs);
        engine.save_vote(OTHER, Vote::new(2, 0, [])).unwrap();
        vfs.set_capacity(None);
        repair_lost(&engine, &LOG.entries(1..=40));
        assert_whole(&engine);
    }
}

#[test]
fn a_local_repair_uses_the_frame_that_a_recovery_has_copied() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    LOG.append(&engine, 1..=2);
    let restarted = MemVfs::from_image(vfs.image());
    open(&restarted).close().unwrap();
    let mut image = restarted.image();
    let newest = names_ending(&image, ".seg").pop().unwrap();
    let payload = LOG.entry(2).data;
    edit(&mut image, &newest, |bytes| {
        while let Some(at) = bytes.windows(payload.len()).position(|it| *it == *payload) {
            bytes[at] ^= 1;
        }
    });
    let engine = open(&MemVfs::from_image(image));
    engine.read(G, Index(2)..Index(3), 0).unwrap_err();
    assert_eq!(engine.repair_locally().unwrap(), []);
    assert!(stored(&engine, G) == LOG.entries(1..=2));
}

#[test]
fn a_checkpoint_that_lacks_a_segment_is_restored_with_that_loss_only() {
    let (image, sealed) = filled();
    let mut checkpoint = written_from(&image, Purpose::Checkpoint).image();
    checkpoint.files.remove(&sealed[3]);
    let (store, _) = Store::open_read_only_in(MemVfs::from_image(checkpoint.clone())).unwrap();
    assert!(store.verify().unwrap().damage[0].what.contains(&sealed[3]));

    let replacement = open(&written_from(&checkpoint, Purpose::Replacement));
    assert!(stored(&replacement, G) == LOG.entries(1..=25));
    assert!(stored(&replacement, OTHER) == LOG.of(OTHER).entries(1..=30));

    let original = open(&written_from(&checkpoint, Purpose::Original));
    assert_ne!(original.lost(), []);
    repair_lost(&original, &LOG.entries(1..=40));
    assert_whole(&original);
}

#[test]
fn a_repair_does_not_destroy_a_segment_that_was_moved_back_into_one_mirror_member() {
    let (mut image, sealed) = filled();
    let lost = image.files.remove(&sealed[3]).unwrap().to_bytes();
    let members = [MemVfs::from_image(image), MemVfs::new()];
    let options = Options { mirror: Some(Mirror::new("", MirrorMode::Both)), ..without_threads() };
    let places = members.clone();
    let (engine, _) = Engine::open_mirrored_in(move |side| places[side].clone(), options).unwrap();
    engine.resync().unwrap();
    seawall::vfs::write_all_at::<MemVfs>(&Vfs::create(&members[1], "back").unwrap(), &lost, 0).unwrap();
    Vfs::rename(&members[1], "back", &sealed[3]).unwrap();
    engine.repair(G, &LOG.entry(26)).unwrap();
    let wanted = LOG.entry(27).data;
    assert!(
        members[1]
            .image()
            .files
            .values()
            .any(|file| file.to_bytes().windows(wanted.len()).any(|it| *it == *wanted))
    );
}

#[test]
fn a_segment_from_before_a_rewrite_supplies_an_entry_whose_corruption_is_not_known_yet() {
    let (image, sealed) = filled();
    let vfs = MemVfs::from_image(image.clone());
    let engine = open(&vfs);
    engine.merge(&seawall::MergePolicy::EAGER).and_then(|_| engine.close()).unwrap();
    corrupt(&vfs, &LOG.entry(3).data);
    let mut mixed = vfs.image();
    assert!(mixed.files.insert(sealed[0].clone(), image.files[&sealed[0]].clone()).is_none());
    assert_whole(&open(&MemVfs::from_image(mixed)));
}

/// Deletes the active segment or replaces it with an earlier copy, after ten entries. Returns its name.
fn displace_active(vfs: &MemVfs, engine: &Engine<MemVfs>, is_replaced: bool) -> String {
    vfs.track();
    engine.append(G, &LOG.entries(1..=5)).unwrap();
    let (name, _) = locate(&vfs.image(), &LOG.entry(1).data);
    let copy = vfs.read(&name).unwrap();
    engine.append(G, &LOG.entries(6..=10)).unwrap();
    if is_replaced {
        let file = Vfs::create(vfs, "copy").unwrap();
        file.write_at(&copy, 0).and_then(|_| file.sync_all()).unwrap();
        Vfs::rename(vfs, "copy", &name).unwrap();
    } else {
        Vfs::remove(vfs, &name).unwrap();
    }
    Vfs::sync_dir(vfs, "").unwrap();
    name
}

#[test]
fn an_active_segment_that_is_deleted_or_replaced_stops_the_store_and_is_written_back() {
    type Call = fn(&Engine<MemVfs>) -> seawall::Result<()>;
    let calls: [Call; 5] = [
        |engine| engine.save_vote(G, Vote::new(2, 0, [])),
        Engine::maintain,
        |engine| engine.backup().map(drop),
        |engine| engine.seal_now().map(drop),
        // This one rotates.
        |engine| engine.append(G, &Log::text(15_000).entries(11..=11)),
    ];
    let cases = calls.into_iter().enumerate().flat_map(|call| [(call, false), (call, true)]);
    for ((nth, call), is_replaced) in cases {
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        engine.create_group(OTHER).unwrap();
        Log::text(15_000).of(OTHER).append(&engine, 1..=3);
        displace_active(&vfs, &engine, is_replaced);
        let error = call(&engine).unwrap_err();
        assert!(error.to_string().contains("deleted or replaced"), "call {nth}: {error}");
        assert!(engine.save_vote(G, Vote::new(3, 0, [])).is_err());
        // The process may be killed as soon as the call has failed.
        let image = vfs.durable_image();
        assert_eq!(image.files.keys().any(|name| name.starts_with("quarantine/")), is_replaced);
        assert!(stored(&open(&MemVfs::from_image(image)), G).starts_with(&LOG.entries(1..=10)), "call {nth}");
    }
}

#[test]
fn an_open_sealed_segment_that_is_deleted_or_replaced_is_written_back() {
    type End = fn(Engine<MemVfs>);
    let scrub_and_die: End = |engine| {
        engine.scrub(u64::MAX).unwrap();
        std::mem::forget(engine);
    };
    let ends: [End; 3] = [scrub_and_die, |engine| engine.close().unwrap(), drop];
    for (end, is_replaced) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        vfs.track();
        LOG.append(&engine, 1..=5);
        let (name, _) = locate(&vfs.image(), &LOG.entry(1).data);
        let older = vfs.read(&name).unwrap();
        LOG.append(&engine, 6..=10);
        engine.seal_now().unwrap();
        engine.read(G, Index(1)..Index(2), 0).unwrap();
        Vfs::remove(&vfs, &name).unwrap();
        if is_replaced {
            Vfs::create(&vfs, &name).unwrap().write_at(&older, 0).unwrap();
        }
        Vfs::sync_dir(&vfs, "").unwrap();
        end(engine);
        let engine = open(&MemVfs::from_image(vfs.durable_image()));
        assert_eq!(engine.lost(), []);
        assert!(stored(&engine, G) == LOG.entries(1..=10));
    }
}

#[test]
fn a_sealed_segment_is_written_back_although_its_name_cannot_be_checked() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    LOG.append(&engine, 1..=10);
    let (name, _) = locate(&vfs.image(), &LOG.entry(1).data);
    engine.seal_now().unwrap();
    engine.read(G, Index(1)..Index(2), 0).unwrap();
    Vfs::remove(&vfs, &name).unwrap();
    let others = vfs.image().files;
    vfs.set_faults(Some(Arc::new(move |call| {
        (call.kind == CallKind::IsNamed && !others.contains_key(&call.path)).then_some(EIO)
    })));
    drop(engine);
    assert!(stored(&open(&MemVfs::from_image(vfs.image())), G) == LOG.entries(1..=10));
}

#[test]
fn a_displaced_segment_is_written_back_by_a_close_or_a_drop() {
    for end in [|engine: Engine<MemVfs>| drop(engine.close().unwrap_err()), drop] {
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        displace_active(&vfs, &engine, true);
        end(engine);
        assert!(stored(&open(&MemVfs::from_image(vfs.durable_image())), G) == LOG.entries(1..=10));
    }
}

#[test]
fn no_caller_sees_the_failure_before_the_active_segment_is_written_back() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    displace_active(&vfs, &engine, false);
    let ticket = engine.write(LOG.batch([11])).unwrap();
    let ticket = Arc::new(ticket);
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    let (polled, seen) = (ticket.clone(), outcomes.clone());
    vfs.set_faults(Some(Arc::new(move |call| {
        if call.kind == CallKind::Rename {
            seen.lock().unwrap().push(polled.outcome());
        }
        None
    })));
    engine.maintain().unwrap_err();
    vfs.set_faults(None);
    assert_eq!(*outcomes.lock().unwrap(), [None]);
    assert_eq!(ticket.outcome(), Some(seawall::Outcome::NotDurable));
}

#[test]
fn a_callback_can_drop_the_engine_when_a_rotation_finds_the_segment_deleted() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    engine.create_group(OTHER).unwrap();
    Log::text(15_000).of(OTHER).append(&engine, 1..=3);
    displace_active(&vfs, &engine, false);
    let rotating = engine.write(Log::text(15_000).batch([11])).unwrap();
    let next = engine.write(LOG.batch([12])).unwrap();
    next.signal(move |_| drop(engine));
    let waiter = std::thread::spawn(move || rotating.wait());
    assert!(within(Duration::from_secs(20), || waiter.is_finished()), "the drop waits for its own thread");
    assert!(stored(&open(&vfs), G) == LOG.entries(1..=10));
}

#[test]
fn a_seal_that_finds_the_segment_deleted_completes_the_queued_batches() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    displace_active(&vfs, &engine, false);
    let (sender, outcomes) = std::sync::mpsc::channel();
    engine.write(LOG.batch([11])).unwrap().signal(move |outcome| sender.send(outcome).unwrap());
    engine.seal_now().unwrap_err();
    assert!(outcomes.try_recv().is_ok_and(|outcome| outcome != seawall::Outcome::Durable));
}

#[test]
fn the_write_back_survives_an_unreadable_replacement_and_a_failing_audit_log() {
    for kind in [CallKind::Open, CallKind::Write] {
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        let name = displace_active(&vfs, &engine, true);
        let failing = if kind == CallKind::Open { name } else { "EVIDENCE".into() };
        vfs.set_faults(Some(Arc::new(move |call| {
            (call.kind == kind && call.path == failing).then_some(EIO)
        })));
        engine.maintain().unwrap_err();
        let image = vfs.durable_image();
        assert!(image.files.keys().any(|name| name.starts_with("quarantine/")), "{kind:?}");
        assert!(stored(&open(&MemVfs::from_image(image)), G) == LOG.entries(1..=10), "{kind:?}");
    }
}

#[test]
fn an_idle_store_writes_its_active_segment_back() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), Options::default());
    let name = displace_active(&vfs, &engine, false);
    assert!(within(Duration::from_secs(120), || vfs.durable_image().files.contains_key(&name)));
    drop(engine);
    assert!(stored(&open(&vfs), G) == LOG.entries(1..=10));
}

#[test]
fn a_snapshot_repairs_missing_entries_that_do_not_fit_their_share_of_the_segments() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    let entries = [Log::text(4000).entries(1..=24), LOG.entries(25..=200)].concat();
    entries.chunks(4).for_each(|batch| engine.append(G, batch).unwrap());
    engine.seal_now().and_then(|_| engine.close()).unwrap();
    names_ending(&vfs.image(), ".seg").iter().rev().skip(1).for_each(|name| Vfs::remove(&vfs, name).unwrap());
    let engine = open(&vfs);
    let error = engine.repair_range(G, &entries).unwrap_err();
    assert!(error.to_string().contains("install a snapshot"), "{error}");
    compact_to(&engine, G, LogId::new(200, 1));
    engine.append(G, &LOG.entries(201..=201)).and_then(|()| engine.close()).unwrap();
    assert_eq!(open(&vfs).lost(), []);
}

#[test]
fn a_salvage_uses_a_segment_from_before_the_rewrite_whose_output_was_lost() {
    let (image, sealed) = filled();
    let vfs = MemVfs::from_image(image.clone());
    let engine = open(&vfs);
    engine.merge(&seawall::MergePolicy::EAGER).and_then(|_| engine.close()).unwrap();
    let (rewritten, _) = locate(&vfs.image(), &LOG.entry(1).data);
    assert_ne!(rewritten, sealed[0]);
    Vfs::remove(&vfs, &rewritten).unwrap();
    open(&vfs).close().unwrap();
    let mut damaged = vfs.image();
    damaged.files.insert(sealed[0].clone(), image.files[&sealed[0]].clone());

    let salvaged = MemVfs::new();
    let salvage = seawall::Salvage::of_vfs(MemVfs::from_image(damaged)).unwrap();
    salvage.accept_loss().write_in(&salvaged, &|_, _| ()).unwrap();
    let kept = stored(&open(&salvaged), G);
    assert!(kept == LOG.entries(1..=20), "{} entries", kept.len());
}

#[test]
fn a_displaced_segment_on_a_full_disk_stops_writes_and_is_written_back_at_shutdown() {
    for is_replaced in [false, true] {
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        displace_active(&vfs, &engine, is_replaced);
        fill(&vfs);
        engine.maintain().unwrap_err();
        assert!(
            engine.save_vote(G, Vote::new(2, 0, [])).unwrap_err().to_string().contains("deleted or replaced")
        );
        drop(engine);
        assert!(stored(&open(&vfs), G) == LOG.entries(1..=10));
    }
}

#[test]
fn a_deleted_segment_does_not_stop_the_store_when_it_is_compacted() {
    for is_open in [false, true] {
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        engine.append(G, &LOG.entries(1..=5)).and_then(|()| engine.seal_now()).unwrap();
        if is_open {
            stored(&engine, G);
        }
        Vfs::remove(&vfs, &locate(&vfs.image(), &LOG.entry(1).data).0).unwrap();
        compact_to(&engine, G, LogId::new(5, 1));
        engine.maintain().unwrap();
        assert_eq!(engine.status().segments, 1);
    }
}

#[test]
fn readers_use_a_returned_segment_whose_placeholders_took_two_files() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    engine.append(G, &LOG.entries(1..=40)).and_then(|()| engine.close()).unwrap();
    (0..2).for_each(|_| open(&vfs).close().unwrap());
    let (name, _) = locate(&vfs.image(), &LOG.entry(1).data);
    Vfs::rename(&vfs, &name, "away").unwrap();
    assert_eq!(Engine::open_in(vfs.clone(), without_threads()).unwrap().1.repaired.len(), 2);
    Vfs::rename(&vfs, "away", &name).unwrap();
    let (store, report) = Store::open_read_only_in(vfs.clone()).unwrap();
    assert_eq!((report.lost, store.verify().unwrap().damage), (vec![], vec![]));
    assert!(stored(&open(&written_from(&vfs.image(), Purpose::Original)), G) == LOG.entries(1..=40));
}

#[test]
fn a_salvage_of_swapped_segments_loses_nothing() {
    let (image, sealed) = filled();
    let mut swapped = image.clone();
    swapped.files.extend([0, 1].map(|nth| (sealed[nth].clone(), image.files[&sealed[1 - nth]].clone())));
    let vfs = MemVfs::from_image(swapped);
    let report = seawall::Salvage::of_vfs(vfs).unwrap().dry_run(&|_, _| ()).unwrap();
    assert!(!report.has_loss(), "{report:?}");
}

#[test]
fn a_salvage_keeps_the_entries_of_the_frame_in_which_a_segment_is_cut() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    engine.append(G, &LOG.entries(1..=40)).and_then(|()| engine.close()).unwrap();
    open(&vfs).close().unwrap();
    let mut image = vfs.image();
    let (name, offset) = locate(&image, &LOG.entry(30).data);
    image.files.get_mut(&name).unwrap().set_len(offset as u64);
    let salvage = seawall::Salvage::of_vfs(MemVfs::from_image(image)).unwrap().new_cluster(99).accept_loss();
    let target = MemVfs::new();
    let report = salvage.write_in(&target, &|_, _| ()).unwrap();
    assert_eq!(report.groups[0].lost, Some(Index(30)..=Index(40)));
    assert!(stored(&open(&target), G) == LOG.entries(1..=29));
}

#[test]
fn a_snapshot_can_be_saved_after_its_directory_was_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let group = GroupId(1);
    Engine::create(&dir, &CreateOptions::new(1, 1)).unwrap();
    let open = || Engine::open(&dir, Options::default()).unwrap().0;
    let engine = open();
    engine.create_group(group).unwrap();
    for index in [1, 1, 2] {
        std::fs::remove_dir_all(dir.path().join("snapshots")).unwrap();
        let mut writer = engine.snapshot_writer(group, LogId::new(index, 1), b"").unwrap();
        writer.write_all(b"state").unwrap();
        writer.install().unwrap();
    }
    engine.close().unwrap();
    assert_eq!(std::io::read_to_string(open().snapshot_reader(group).unwrap()).unwrap(), "state");
}

#[test]
fn a_snapshot_whose_chunks_are_deleted_meanwhile_is_not_published() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), small_chunks());
    LOG.append(&engine, 1..=1);
    let write = || staged(&engine, G, LogId::new(1, 1), b"", &noise(1, 5000));
    let writer = write();
    Vfs::remove(&vfs, &names_ending(&vfs.image(), ".chunk")[0]).unwrap();
    let error = writer.publish().unwrap_err().to_string();
    assert!(error.contains("another program has deleted"), "{error}");
    assert_eq!(engine.snapshot(G).unwrap(), None);
    write().publish().unwrap();
    assert!(snapshot_content(&engine, G) == noise(1, 5000));
}
