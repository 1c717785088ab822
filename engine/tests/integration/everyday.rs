//! What operators and their tools do to a store's directory, and what default options promise.

use std::path::Path;
use std::time::{Duration, Instant};

use seawall::backup::Purpose;
use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Error, Index, LogId, Lost, Options, Store};
use seawall_testkit::files::link_tree;
use seawall_testkit::fixtures::{
    G, Log, corrupt_image, dir_with_group, edit, newest_segment, open_intact, open_intact_dir, segments_of,
    snapshot_content, staged, stored, verified, with_group, without_threads, written, written_from,
};

const LOG: Log = Log::text(4000);

#[test]
fn a_running_store_survives_the_removal_of_its_spares_and_a_copy_with_hard_links() {
    let remove_spares: fn(&Path) = |dir| {
        let files = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
        let spares = files.filter(|file| file.file_name().to_string_lossy().starts_with("spare-"));
        spares.for_each(|spare| std::fs::remove_file(spare.path()).unwrap());
    };
    let link: fn(&Path) = |dir| link_tree(dir, &dir.with_file_name("copy"));
    for (command, interfere) in [("rm store/spare-*", remove_spares), ("cp -al store copy", link)] {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("store");
        let engine = dir_with_group(&dir, &segments_of(64 << 10), without_threads());
        LOG.append(&engine, 1..=30);
        engine.maintain().unwrap();
        interfere(&dir);
        LOG.append(&engine, 31..=100);
        assert!(stored(&engine, G) == LOG.entries(1..=100), "{command}");
        engine.close().unwrap();
        drop(std::fs::remove_dir_all(home.path().join("copy")));
        assert!(stored(&open_intact_dir(&dir, without_threads()), G) == LOG.entries(1..=100), "{command}");
    }
}

#[test]
fn a_command_that_fails_on_a_full_disk_can_be_repeated() {
    let (_, engine) = with_group(&segments_of(64 << 10), without_threads());
    LOG.append(&engine, 1..=30);
    let backup = engine.backup().unwrap();
    for purpose in [None, Some(Purpose::Checkpoint), Some(Purpose::Original), Some(Purpose::Replacement)] {
        let run = |to: &MemVfs| match purpose {
            None => Engine::create_in(to, &segments_of(64 << 10)).map(drop),
            Some(purpose) => backup.write_in(to, purpose, &|_, _| ()).map(drop),
        };
        for capacity in [0, 2, 8, 25] {
            let to = MemVfs::new();
            to.track();
            to.set_capacity(Some(capacity));
            assert!(matches!(run(&to), Err(Error::NoSpace { .. })), "{purpose:?}, {capacity}");
            to.set_capacity(None);
            run(&to).unwrap();
            verified(MemVfs::from_image(to.durable_image()));
        }
    }
}

#[test]
fn a_checkpoint_of_a_running_store_survives_the_loss_of_its_state_header() {
    let (_, engine) = with_group(&segments_of(64 << 10), without_threads());
    LOG.append(&engine, 1..=3);
    let mut image = written(&engine.backup().unwrap(), Purpose::Checkpoint).image();
    let newest = newest_segment(&image);
    edit(&mut image, &newest, |bytes| bytes[..12 << 10].fill(0));
    let (restored, _) = Engine::open_in(written_from(&image, Purpose::Original), without_threads()).unwrap();
    assert_eq!(restored.read(G, Index(3)..Index(4), 0).unwrap(), LOG.entries([3]));
}

#[test]
fn an_idle_store_makes_damage_to_its_last_batch_detectable_by_default() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), Options::default());
    vfs.track();
    LOG.append(&engine, 1..=3);
    let lost_after_damage = || {
        let mut image = vfs.durable_image();
        corrupt_image(&mut image, &LOG.entry(3).data);
        Store::open_read_only_in(MemVfs::from_image(image)).unwrap().1.lost
    };
    let started = Instant::now();
    while lost_after_damage().is_empty() && started.elapsed() < Duration::from_secs(60) {
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(matches!(lost_after_damage()[..], [Lost::Entries { from: Index(3), to: Index(3), .. }]));
}

#[test]
fn a_copy_without_empty_directories_opens() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    engine.close().unwrap();
    let mut image = vfs.image();
    assert!(image.dirs.remove("snapshots"));
    let vfs = MemVfs::from_image(image);
    vfs.track();
    staged(&open_intact(&vfs, without_threads()), G, LogId::new(5, 1), b"", b"state").install().unwrap();
    let engine = open_intact(&MemVfs::from_image(vfs.durable_image()), without_threads());
    assert_eq!(snapshot_content(&engine, G), b"state");
}

#[test]
fn a_saved_identity_file_does_not_make_its_directory_a_store() {
    let home = tempfile::tempdir().unwrap();
    let engine = dir_with_group(home.path().join("store"), &segments_of(64 << 10), without_threads());
    std::fs::copy(home.path().join("store/IDENTITY"), home.path().join("IDENTITY")).unwrap();
    engine.checkpoint(home.path().join("checkpoint")).unwrap();
}
