//! `Builder::open_auto`, without the supervisor that decides whether the store may vote.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Driver, Engine, Error, GroupId, Mirror, MirrorMode};
use seawall_testkit::faults::EIO;

fn options(node: u64) -> CreateOptions {
    CreateOptions { segment_bytes: 128 << 10, ..CreateOptions::new(7, node) }
}

#[test]
fn a_first_start_that_ends_at_any_call_can_be_repeated() {
    let builder = Engine::builder().adjust_options(|options| options.driver = Driver::Caller);
    let small = CreateOptions { segment_bytes: 16 << 10, unit: 512, ..options(1) };
    for last_call in 0.. {
        let vfs = MemVfs::new();
        let calls = AtomicU64::new(0);
        vfs.set_faults(Some(Arc::new(move |_| {
            (calls.fetch_add(1, Ordering::Relaxed) >= last_call).then_some(EIO)
        })));
        if builder.open_auto_in(vfs.clone(), &small).is_ok() {
            break;
        }
        vfs.set_faults(None);
        let (engine, _) =
            builder.open_auto_in(vfs, &small).unwrap_or_else(|e| panic!("call {last_call}: {e}"));
        engine.create_group(GroupId(1)).unwrap();
        assert!(engine.group(GroupId(1)).unwrap().recovering);
    }
}

#[test]
fn a_mirror_is_created_only_if_both_directories_are_empty() {
    let root = tempfile::tempdir().unwrap();
    let first = root.path().join("first");
    let mirror = Mirror::new(root.path().join("second"), MirrorMode::Both);
    std::fs::create_dir(&mirror.dir).unwrap();
    let builder = Engine::builder().adjust_options(|options| options.mirror = Some(mirror));
    let (engine, _) = builder.open_auto(&first, &options(1)).unwrap();
    let identity = engine.identity();
    engine.close().unwrap();
    std::fs::remove_dir_all(&first).unwrap();
    assert!(builder.open_auto(&first, &options(1)).ok().is_none_or(|(it, _)| it.identity() == identity));
}

#[test]
fn an_unreadable_guard_file_is_no_obstacle_but_another_nodes_store_is() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("store");
    std::fs::write(dir.with_extension("guard"), "garbage").unwrap();
    let builder = Engine::builder().supervised();
    (0..2).for_each(|_| builder.open_auto(&dir, &options(1)).unwrap().0.close().unwrap());
    assert!(matches!(builder.open_auto(&dir, &options(2)), Err(Error::WrongIdentity { .. })));
}
