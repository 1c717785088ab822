//! A file that one member has lost entirely is taken from the other, even if that one is degraded or has other damage.

use seawall::backup::Purpose;
use seawall::vfs::{Access, File, write_all_at};
use seawall::{GroupStatus, Lost, MergePolicy, Salvage};
use seawall_testkit::fixtures::{corrupt, names_ending, newest_segment, verified};

use super::*;

const STATE: &[u8] = b"the state machine";
const LAST: u64 = 60;

type Harm = fn(&MemVfs, &str);

const LOSSES: [(&str, Harm); 3] = [
    ("removed", |disk, path| Vfs::remove(disk, path).and_then(|()| disk.sync_dir("snapshots")).unwrap()),
    ("emptied", |disk, path| Vfs::open(disk, path, Access::ReadWrite).unwrap().set_len(0).unwrap()),
    ("zeroed", |disk, path| {
        let zeros = vec![0; disk.read(path).unwrap().len()];
        write_all_at::<MemVfs>(&Vfs::open(disk, path, Access::ReadWrite).unwrap(), &zeros, 0).unwrap();
    }),
];

fn filled() -> ([MemVfs; 2], Pair) {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    append(&engine, LAST);
    staged(&engine, GROUP, LogId::new(1, 1), b"", STATE).publish().unwrap();
    (disks, engine)
}

/// A sealed segment, a chunk and a manifest.
fn files(disk: &MemVfs) -> [String; 3] {
    [".seg", ".chunk", ".manifest"].map(|suffix| names_ending(&disk.image(), suffix).remove(0))
}

/// The vote that the degraded member misses.
fn vote() -> Vote {
    Vote::new(2, 0, *b"me")
}

fn degrade(disks: &[MemVfs; 2], engine: &Pair, side: Side) {
    kill(&disks[side]);
    engine.save_vote(GROUP, vote()).unwrap();
    disks[side].set_faults(None);
}

fn assert_resyncs(disks: &[MemVfs; 2], engine: Pair) {
    engine.resync().unwrap();
    engine.close().unwrap();
    disks.iter().flat_map(|disk| [disk.clone(), durable(disk)]).for_each(|disk| assert_holds(disk, LAST));
}

#[test]
fn a_resync_restores_a_file_that_only_the_other_member_has() {
    for (side, is_degraded) in Side::BOTH.into_iter().flat_map(|side| [(side, false), (side, true)]) {
        for (what, harm) in LOSSES {
            for file in 0..4 {
                let (disks, engine) = filled();
                let path = files(&disks[side]).into_iter().nth(file).unwrap_or("IDENTITY".into());
                println!("{path} is {what} on the {side} member; the other is degraded: {is_degraded}");
                if is_degraded {
                    degrade(&disks, &engine, side.other());
                }
                harm(&disks[side], &path);
                assert_resyncs(&disks, engine);
            }
        }
    }
}

#[test]
fn a_resync_restores_a_deleted_file_that_is_open_for_writing() {
    for (side, file) in Side::BOTH.into_iter().flat_map(|side| (0..4).map(move |file| (side, file))) {
        let (disks, engine) = filled();
        degrade(&disks, &engine, side.other());
        engine.enable_feature(seawall::Feature::ExactPayloads).unwrap();
        let path =
            [&newest_segment(&disks[side].image()), "HIGHWATER", "EVIDENCE", "IDENTITY"][file].to_owned();
        Vfs::remove(&disks[side], &path).unwrap();
        assert_resyncs(&disks, engine);
        assert!(disks.iter().all(|disk| durable(disk).read(&path).is_ok()), "{path}");
        assert_eq!(open(&disks, driven(MirrorMode::Both)).unwrap().group(GROUP).unwrap().vote, Some(vote()));
    }
}

#[test]
fn an_outdated_identity_is_neither_used_nor_overwritten_with_a_destroyed_one() {
    // A file that is only removed is still open, and is restored.
    for (_, harm) in &LOSSES[1..] {
        let (disks, engine) = filled();
        degrade(&disks, &engine, Side::Second);
        engine.enable_feature(seawall::Feature::ExactPayloads).unwrap();
        harm(&disks[0], "IDENTITY");
        let before = disks.each_ref().map(|disk| disk.read("IDENTITY").ok());
        let error = engine.resync().unwrap_err().to_string();
        assert!(error.contains("IDENTITY") && error.contains("will not open again"), "{error}");

        assert_eq!(disks.each_ref().map(|disk| disk.read("IDENTITY").ok()), before);
    }
}

#[test]
fn an_outdated_copy_of_a_lost_segment_supplies_its_entries() {
    for (_, harm) in LOSSES {
        let (disks, engine) = filled();
        let path = newest_segment(&disks[0].image());
        degrade(&disks, &engine, Side::Second);
        engine.seal_now().unwrap();
        harm(&disks[0], &path);
        assert_resyncs(&disks, engine);
    }
}

#[test]
fn an_open_prefers_the_member_that_has_lost_less() {
    for (side, is_closed) in Side::BOTH.into_iter().flat_map(|side| [(side, false), (side, true)]) {
        for (lost, other) in (0..3).flat_map(|lost| (0..3).map(move |other| (lost, other))) {
            println!("file {lost} is removed from the {side} member; harm {other}; closed: {is_closed}");
            let (disks, engine) = filled();
            let (paths, [(_, remove), _, (_, zero)]) = (files(&disks[side]), LOSSES);
            if is_closed {
                engine.close().unwrap()
            } else {
                drop(engine)
            }
            remove(&disks[side], &paths[lost]);
            match other {
                0 => flip(&disks[side.other()], "IDENTITY", 20),
                1 => zero(&disks[side.other()], "HIGHWATER"),
                _ => remove(&disks[side.other()], if lost == 0 { &paths[1] } else { "EVIDENCE" }),
            }
            assert_resyncs(&disks, reopen(&disks, None).unwrap());
        }
    }
}

/// The manual's procedure. It excludes the newest segment, because after a crash nothing may show that its copy is outdated.
#[test]
fn an_open_takes_what_a_degraded_member_has_of_a_lost_segment() {
    for ((what, harm), is_outdated) in LOSSES.into_iter().flat_map(|loss| [(loss, false), (loss, true)]) {
        let (disks, engine) = filled();
        let path = if is_outdated { newest_segment(&disks[0].image()) } else { files(&disks[0])[0].clone() };
        degrade(&disks, &engine, Side::Second);
        let last = append(&engine, LAST);
        drop(engine);
        harm(&disks[0], &path);
        let engine = reopen(&disks, None).unwrap();
        let GroupStatus { last: found, vote: voted, lost, .. } = engine.group(GROUP).unwrap();
        assert_eq!(
            (found.index, voted, lost.is_empty()),
            (Index(last), Some(vote()), !is_outdated),
            "{what}"
        );
        assert!(
            lost.iter().all(|it| matches!(it, Lost::Entries { from, .. } if from.0 > LAST)),
            "{what}: {lost:?}"
        );
    }
}

#[test]
fn a_member_without_its_role_file_returns_as_a_new_disk() {
    for (side, (what, harm)) in Side::BOTH.into_iter().flat_map(|side| LOSSES.map(|loss| (side, loss))) {
        let (disks, engine) = filled();
        drop(engine);
        harm(&disks[side], "MIRROR");
        let refusal = reopen(&disks, None).map(drop);
        assert!(matches!(refusal, Err(Error::Mirror { fault: SideFault::Foreign, .. })), "{what}");
        let engine = reopen(&disks, Some(side.other())).unwrap();
        disks[side].image().files.keys().for_each(|path| Vfs::remove(&disks[side], path).unwrap());
        engine.resync_new_disk().unwrap();
        assert_resyncs(&disks, engine);
    }
}

#[test]
fn the_only_member_in_service_starts_a_new_mirror_once_its_role_file_is_removed() {
    for side in Side::BOTH {
        let (disks, engine) = filled();
        degrade(&disks, &engine, side.other());
        drop(engine);
        LOSSES[2].1(&disks[side], "MIRROR");
        assert!(matches!(reopen(&disks, Some(side)).map(drop), Err(Error::Mirror { .. })));
        Vfs::remove(&disks[side], "MIRROR").unwrap();
        let disks = [disks[side].clone(), MemVfs::new()];
        disks[1].track();
        let engine = reopen(&disks, None).unwrap();
        assert_eq!(engine.group(GROUP).unwrap().vote, Some(vote()));
        assert_resyncs(&disks, engine);
    }
}

#[test]
fn a_backup_combines_the_intact_files_of_both_members() {
    for (one, two) in (0..3).flat_map(|one| (0..3).map(move |two| (one, two))).filter(|(a, b)| a != b) {
        let (disks, engine) = filled();
        for (disk, file) in disks.iter().zip([one, two]) {
            let entry = locate(&disk.image(), &LOG.entry(2).data);
            if file == 0 { flip(disk, &entry.0, entry.1) } else { flip(disk, &files(disk)[file], 20) }
        }
        let (backup, copy) = (engine.backup().unwrap(), MemVfs::new());
        backup.write_in(&copy, Purpose::Checkpoint, &|_, _| ()).unwrap();
        assert_eq!(backup.lost(), [], "files {one} and {two}");
        verified(copy);
    }
}

#[test]
fn a_member_whose_active_segment_is_deleted_or_replaced_gets_it_back() {
    for (side, is_replaced) in Side::BOTH.into_iter().flat_map(|side| [(side, false), (side, true)]) {
        let (disks, engine) = paired(driven(MirrorMode::Both));
        append(&engine, 2);
        let (name, _) = locate(&disks[side].image(), &LOG.entry(2).data);
        Vfs::remove(&disks[side], &name).unwrap();
        if is_replaced {
            Vfs::create(&disks[side], &name).unwrap();
        }
        engine.maintain().unwrap();
        assert_eq!(out(&engine).map(|(member, _)| member), Some(side));
        engine.resync().unwrap();
        let last = append(&engine, 2);
        assert_holds(durable(&disks[side]), last);
    }
}

#[test]
fn a_member_acknowledges_nothing_into_a_segment_that_has_lost_its_name() {
    for sides in [&[Side::First][..], &[Side::Second], &Side::BOTH] {
        let (disks, engine) = paired(driven(MirrorMode::Both));
        let last = append(&engine, 2);
        let (name, _) = locate(&disks[0].image(), &LOG.entry(2).data);
        sides.iter().for_each(|side| Vfs::remove(&disks[*side], &name).unwrap());
        let committed = engine.commit(GROUP, Index(last));
        if let [side] = sides {
            committed.unwrap();
            assert_eq!(out(&engine).map(|(member, _)| member), Some(*side));
        } else {
            committed.unwrap_err();
            disks.iter().for_each(|disk| assert_holds(durable(disk), last));
        }
    }
}

#[test]
fn a_segment_that_both_members_lack_is_not_reported_as_repaired_at_each_open() {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    append(&engine, 20);
    engine.seal_now().and_then(|_| engine.close()).unwrap();
    let (name, _) = locate(&disks[0].image(), &LOG.entry(2).data);
    disks.iter().for_each(|disk| Vfs::remove(disk, &name).unwrap());
    let engine = reopen(&disks, None).unwrap();
    engine.resync().and_then(|()| engine.close()).unwrap();
    let (_, report) =
        Engine::open_mirrored_in(move |side| disks[side].clone(), driven(MirrorMode::Both)).unwrap();
    assert!(!report.lost.is_empty() && report.repaired.is_empty(), "{report}");
}

#[test]
fn a_refusal_leads_to_a_salvage_of_the_member_that_is_ahead() {
    for side in Side::BOTH {
        let (disks, engine) = filled();
        let old_role = disks[side].image().files["MIRROR"].clone();
        degrade(&disks, &engine, side.other());
        let last = append(&engine, LAST);
        engine.commit(GROUP, Index(last)).and_then(|()| engine.seal_now()).unwrap();
        let mut images = disks.each_ref().map(|disk| disk.image());
        let newest = newest_segment(&images[side]);
        images[side].files.remove(&newest);
        images[side].files.insert("MIRROR".into(), old_role);
        let disks = images.map(MemVfs::from_image);

        let Err(Error::Corrupt { report }) = reopen(&disks, None) else { panic!("not refused as corrupt") };
        assert!(report.caveat.unwrap().contains(&format!("this is the {side} member")), "{report}");
        let new = MemVfs::new();
        let salvage = Salvage::of_vfs(disks[side].clone()).unwrap();
        salvage.new_cluster(99).accept_loss().write_in(&new, &|_, _| ()).unwrap();
        let (store, _) = Store::open_read_only_in(new).unwrap();
        assert!(store.read(GROUP, Index(2)..Index(last + 1), u64::MAX).unwrap() == LOG.entries(2..=last));
    }
}

#[test]
fn members_with_two_versions_of_a_segment_are_resynced() {
    for side in Side::BOTH {
        let (disks, engine) = paired(driven(MirrorMode::Both));
        append(&engine, 10);
        engine.seal_now().unwrap();
        let before = disks[side].image();
        let (name, _) = locate(&before, &LOG.entry(1).data);
        engine.truncate_suffix(GROUP, Index(2)).and_then(|()| engine.seal_now()).unwrap();
        engine.merge(&MergePolicy { dead_bytes: 0, age: Duration::ZERO, ..MergePolicy::default() }).unwrap();
        engine.close().unwrap();
        let mut images = disks.each_ref().map(|disk| disk.image());
        assert!(images[side].read(&name).is_some_and(|now| Some(now) != before.read(&name)));
        images[side].files.insert(name.clone(), before.files[&name].clone());
        let disks = images.map(MemVfs::from_image);
        reopen(&disks, None).unwrap().resync().unwrap();
        assert!(disks[0].read(&name).unwrap() == disks[1].read(&name).unwrap());
    }
}

#[test]
fn a_repair_from_a_peer_keeps_what_only_one_member_has_intact() {
    for (mode, side) in MODES.into_iter().flat_map(|mode| Side::BOTH.map(|side| (mode, side))) {
        let (disks, engine) = paired(driven(mode));
        engine.append(GROUP, &LOG.entries(1..=3)).unwrap();
        engine.seal_now().and_then(|_| engine.resync()).unwrap();
        disks.iter().for_each(|disk| corrupt(disk, &LOG.entry(1).data));
        corrupt(&disks[side], &LOG.entry(3).data);
        engine.repair(GROUP, &LOG.entry(1)).unwrap();
        assert!(engine.read(GROUP, Index(1)..Index(4), u64::MAX).unwrap() == LOG.entries(1..=3));
    }
}

#[test]
fn a_member_keeps_its_older_log_while_the_snapshot_that_replaced_it_is_corrupt() {
    for suffix in [".chunk", ".manifest"] {
        let (disks, engine) = filled();
        degrade(&disks, &engine, Side::Second);
        staged(&engine, GROUP, LogId::new(LAST, 1), b"", b"newer").publish().unwrap();
        engine.compact_prefix(GROUP, Index(LAST)).and_then(|()| engine.close()).unwrap();
        flip(&disks[0], &names_ending(&disks[0].image(), suffix)[0], 60);
        let engine = reopen(&disks, None).unwrap();
        engine.resync().unwrap();
        let mut image = disks[1].durable_image();
        let original = |path: &str| {
            let name = path.strip_prefix("quarantine/second-")?.strip_suffix("-00000000-0.bytes")?;
            Some(name.replace('-', "/"))
        };
        image.files =
            image.files.into_iter().filter_map(|(path, content)| Some((original(&path)?, content))).collect();
        let target = MemVfs::new();
        Salvage::of_vfs(MemVfs::from_image(image))
            .unwrap()
            .new_cluster(99)
            .write_in(&target, &|_, _| ())
            .unwrap();
        let (store, _) = Store::open_read_only_in(target).unwrap();
        assert!(store.read(GROUP, Index(2)..Index(LAST + 1), u64::MAX).unwrap() == LOG.entries(2..=LAST));
    }
}

/// A crash may come between the two renames that set or clear the bit.
#[test]
fn a_mirror_opens_if_only_one_member_is_marked_as_stale() {
    use seawall_format::identity::{NAME, with_stale};
    for marked in 0..2 {
        let (mut disks, engine) = paired(driven(MirrorMode::Both));
        append(&engine, 3);
        engine.close().unwrap();
        let mut image = disks[marked].image();
        image.put(NAME, &with_stale(&image.read(NAME).unwrap(), true));
        disks[marked] = MemVfs::from_image(image);
        let engine = open(&disks, driven(MirrorMode::Both)).unwrap();
        until(|| engine.resync().is_ok());
        assert_eq!(append(&engine, 1), 4);
        assert_eq!(out(&engine), None);
    }
}
