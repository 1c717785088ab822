//! Handles and guarded batches of a removed group cannot change a new group with the same id.

use seawall::{Error, Index, Refusal, WriteBatch};
use seawall_testkit::fixtures::{G, Log, OTHER, flip, names_ending, noise, staged};

use super::*;

/// Removes the group, and gives its successor two committed entries.
fn recreate(engine: &Engine<MemVfs>) {
    engine.remove_group(G).unwrap();
    engine.create_group(G).unwrap();
    (0..2).for_each(|_| append(engine, G, 20).unwrap());
    engine.commit(G, Index(2)).unwrap();
}

#[track_caller]
fn check_untouched(vfs: &MemVfs, engine: Engine<MemVfs>) {
    engine.maintain().unwrap();
    assert_eq!(names_ending(&vfs.image(), ".chunk"), [""; 0]);
    drop(engine);
    let engine = open(vfs);
    assert_eq!(engine.snapshot(G).unwrap(), None);
    assert_eq!(
        engine.read_present(G, Index(1)..Index(9), u64::MAX).unwrap(),
        [1, 2].map(|index| Log::random(20).entry(index))
    );
}

#[test]
fn a_stale_writer_is_refused() {
    for (index, installs) in [(1, false), (1, true), (100, true)] {
        let (vfs, engine) = store();
        append(&engine, G, 10).unwrap();
        let stale = staged(&engine, G, LogId::new(index, 1), b"", &noise(1, 10_000));
        recreate(&engine);
        let finished = if installs { stale.install() } else { stale.publish() };
        assert!(matches!(finished, Err(Error::StaleHandle { group: G })), "{finished:?}");
        check_untouched(&vfs, engine);
    }
}

#[test]
fn a_stale_receiver_is_refused_at_each_step() {
    let (_, leader) = store_of(2, 64 << 10);
    staged(&leader, G, LogId::new(100, 1), b"", &noise(1, 10_000)).install().unwrap();
    let sender = leader.snapshot_sender(G).unwrap();
    for steps_before in 0..4 {
        let (vfs, engine) = store();
        let receiver = engine.snapshot_receiver(G);
        let step = |n| (n == steps_before).then(|| recreate(&engine));
        let transfer = || {
            step(0);
            let missing = receiver.offer(&sender.manifest())?;
            step(1);
            missing.iter().try_for_each(|part| receiver.put(&sender.chunk(part.hash)?).map(drop))?;
            step(2);
            let received = receiver.finish(&sender.manifest())?;
            step(3);
            receiver.install(received)
        };
        let ended = transfer();
        assert!(
            matches!(ended, Err(Error::Transfer { refusal: Refusal::OtherIncarnation, .. })),
            "{ended:?}"
        );
        check_untouched(&vfs, engine);
    }
}

#[test]
fn a_guarded_batch_is_refused_whole() {
    let (vfs, engine) = store();
    let mut batch = WriteBatch::new();
    batch.append(OTHER, Log::random(5).of(OTHER).entry(1));
    batch.expect_incarnation(G, engine.group(G).unwrap().incarnation).append(G, Log::random(5).entry(3));
    recreate(&engine);
    assert!(matches!(engine.write(batch), Err(Error::StaleHandle { group: G })));
    assert_eq!(engine.group(OTHER).unwrap().last.index, Index(0));
    check_untouched(&vfs, engine);
}

#[test]
fn a_stale_reader_returns_its_own_snapshot_and_blocks_no_other_group() {
    let (vfs, engine) = store();
    let state = noise(1, 10_000);
    staged(&engine, G, LogId::new(5, 1), b"", &state).install().unwrap();
    let [mut intact, mut corrupt] = [(); 2].map(|()| engine.snapshot_reader(G).unwrap());
    recreate(&engine);
    let mut read = Vec::new();
    intact.read_to_end(&mut read).unwrap();
    assert!(read == state);
    flip(&vfs, &names_ending(&vfs.image(), ".chunk")[0], 200);
    assert!(corrupt.read_to_end(&mut read).is_err());
    assert_eq!(engine.lost(), []);
    drop((intact, corrupt));
    check_untouched(&vfs, engine);
}
