//! What the public handles keep although the type of their file system is erased.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Weak};

use seawall::replica::Replica;
use seawall::vfs::mem::MemVfs;
use seawall::vfs::os::OsVfs;
use seawall::vfs::{Mirrored, Vfs};
use seawall::{
    CreateOptions, Engine, Entry, Error, Flush, Founding, GroupId, Options, Received, Salvage,
    SnapshotReader, SnapshotReceiver, SnapshotSender, SnapshotWriter, Store, Synced, Ticket,
};
use seawall_testkit::fixtures::{new_store, open_intact};

const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];

/// The API listings have `Send` and `Sync` only. This fails to compile if a released auto trait is lost.
const _: () = {
    const fn shareable<T: Send + Sync + Unpin>() {}
    const fn unwind_safe<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    const fn handles_of<V: Vfs>() {
        shareable::<(Engine<V>, Store<V>, Replica<V>, Synced<V>)>();
        shareable::<(SnapshotWriter<'_, V>, SnapshotReceiver<'_, V>)>();
        unwind_safe::<(Ticket<V>, Flush<V>, Salvage<V>, Founding<V>)>();
        unwind_safe::<(SnapshotReader<V>, SnapshotSender<V>, Received<V>)>();
    }
    handles_of::<OsVfs>();
    unwind_safe::<(OsVfs, MemVfs, Mirrored<MemVfs>)>();
};

fn store_with_entries() -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(&CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(1, 1) });
    let engine = open_intact(&vfs, Options::default());
    for group in GROUPS {
        engine.create_group(group).unwrap();
        engine.append(group, &[Entry::command(1, 1, *b"first")]).unwrap();
    }
    (vfs, engine)
}

fn founding() -> Founding<MemVfs> {
    let (vfs, engine) = store_with_entries();
    engine.close().unwrap();
    Founding::of_vfs(vfs, 2).unwrap()
}

#[test]
fn an_engine_cannot_be_unwrapped_while_a_replica_uses_it() {
    let (vfs, engine) = store_with_entries();
    let engine = Arc::new(engine);
    let replica = Replica::new(&engine, GROUPS[0], GROUPS[0]);
    let Err(engine) = Arc::try_unwrap(engine) else { panic!("a close would not release the store's lock") };
    drop(replica);
    Arc::into_inner(engine).unwrap().close().unwrap();
    assert_eq!(open_intact(&vfs, Options::default()).groups(), GROUPS);
}

#[test]
fn a_founding_lends_one_handle_for_all_groups() {
    let mut lent: Vec<Weak<Engine<MemVfs>>> = Vec::new();
    let set_members = |engine: &Arc<Engine<MemVfs>>, _| {
        lent.push(Arc::downgrade(engine));
        Ok(())
    };
    founding().write_in(&MemVfs::new(), 1, set_members).unwrap();
    assert!(matches!(&lent[..], [first, second] if first.ptr_eq(second)));
}

#[test]
fn a_founding_whose_handle_is_kept_leaves_no_store() {
    let target = MemVfs::new();
    let mut kept = None;
    let written = founding().write_in(&target, 1, |engine, _| {
        kept = Some(engine.clone());
        Ok(())
    });
    assert!(matches!(written, Err(Error::Locked)), "{written:?}");
    drop(kept);
    let opened = Engine::open_in(target, Options::default()).map(drop);
    assert!(matches!(opened, Err(Error::CreationIncomplete)), "{opened:?}");
}
