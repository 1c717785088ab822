//! Snapshot transfer: bad input, limits, threads and chunk boundaries. The checker's row "transfer" covers crashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{
    ChunkRef, CreateOptions, Digest, Driver, Engine, Entry, Error, GroupId, Index, LogId, Options, Refusal,
    SnapshotSender,
};
use seawall_format::layout::Field;
use seawall_format::mend;
use seawall_format::snapshot::{FileName, Manifest, ManifestBytes};
use seawall_testkit::faults::{EMFILE, Inject};
use seawall_testkit::fixtures::{G, noise, receive, small_chunks, snapshot_content, staged, with_group};

type Sender = SnapshotSender<MemVfs>;

fn node(id: u8, options: Options) -> (Engine<MemVfs>, MemVfs) {
    let seed = Some([id; 16]);
    let create =
        CreateOptions { segment_bytes: 256 << 10, unit: 512, seed, ..CreateOptions::new(7, id.into()) };
    let (vfs, engine) = with_group(&create, options);
    (engine, vfs)
}

fn open(vfs: &MemVfs) -> Engine<MemVfs> {
    Engine::open_in(vfs.clone(), small_chunks()).unwrap().0
}

fn store(engine: &Engine<MemVfs>, index: u64, content: &[u8]) -> Sender {
    staged(engine, G, LogId::new(index, 2), b"members", content).install().unwrap();
    engine.snapshot_sender(G).unwrap()
}

/// A peer's snapshot of four chunks.
fn peer(index: u8) -> Sender {
    store(&node(1, small_chunks()).0, index.into(), &noise(index.into(), 2048))
}

fn install(engine: &Engine<MemVfs>, sender: &Sender) -> seawall::Result<()> {
    engine.snapshot_receiver(G).install(receive(engine, G, sender)?).map(drop)
}

fn files(vfs: &MemVfs) -> usize {
    vfs.list("snapshots").unwrap().len()
}

#[track_caller]
fn refusal<T>(result: seawall::Result<T>) -> Refusal {
    match result.map(drop) {
        Err(Error::Transfer { refusal, .. }) => refusal,
        other => panic!("{other:?}"),
    }
}

fn forged(sender: &Sender, change: impl FnOnce(&mut Manifest)) -> Vec<u8> {
    let mut manifest = Manifest::decode(&sender.manifest(), &Digest::of(&sender.manifest())).unwrap();
    change(&mut manifest);
    manifest.total = manifest.chunks.iter().map(|part| u64::from(part.raw_len)).sum();
    manifest.encode()
}

#[test]
fn a_batch_syncs_the_directory_once_and_keeps_its_valid_chunks() {
    for rate in [None, std::num::NonZeroU64::new(u64::MAX >> 20)] {
        let (engine, vfs) = node(2, Options { transfer_bytes_per_second: rate, ..small_chunks() });
        let sender = peer(5);
        let receiver = engine.snapshot_receiver(G);
        let missing = receiver.offer(&sender.manifest()).unwrap();
        let chunks: Vec<_> = missing.iter().map(|part| sender.chunk(part.hash).unwrap()).collect();
        let syncs = vfs.calls(|call| call.kind == CallKind::SyncDir);
        let batch = [&chunks[0], &chunks[1][..100], &chunks[0], &chunks[2]];
        assert_eq!(refusal(receiver.put_all(&batch)), Refusal::ShortChunk);
        assert_eq!(syncs.try_iter().count(), if rate.is_some() { 2 } else { 1 });

        let restarted = open(&MemVfs::from_image(vfs.durable_image()));
        let receiver = restarted.snapshot_receiver(G);
        assert_eq!(receiver.offer(&sender.manifest()).unwrap(), [missing[1], missing[3]]);
        assert_eq!(receiver.put_all(&chunks).unwrap(), 2);
        receiver.install(receiver.finish(&sender.manifest()).unwrap()).unwrap();
        assert_eq!(snapshot_content(&restarted, G), noise(5, 2048));
    }
}

#[test]
fn an_invalid_manifest_leaves_the_transfer_unchanged() {
    let ((engine, vfs), sender) = (node(2, small_chunks()), peer(5));
    let (receiver, manifest) = (engine.snapshot_receiver(G), sender.manifest());
    install(&engine, &peer(4)).unwrap();
    drop(receive(&engine, G, &sender).unwrap());
    let before = vfs.image().hash();
    for at in 0..manifest.len() {
        let mut flipped = manifest.clone();
        flipped[at] ^= 1;
        assert!(matches!(refusal(receiver.offer(&flipped)), Refusal::Malformed(_) | Refusal::Newer(_)));
        assert!(matches!(refusal(receiver.offer(&manifest[..at])), Refusal::Malformed(_)));
    }
    for field in ["chunk_count", "chunk_bytes", "total_len", "membership_len"].map(ManifestBytes::at) {
        let mut lie = manifest.clone();
        lie[field].fill(0xff);
        mend::manifest(&mut lie);
        assert!(matches!(refusal(receiver.offer(&lie)), Refusal::Malformed(_)));
    }
    let offer = |change: fn(&mut Manifest)| receiver.offer(&forged(&sender, change));
    assert_eq!(refusal(offer(|m| m.spec.identity.cluster = 8)), Refusal::OtherCluster(8));
    assert_eq!(refusal(offer(|m| m.spec.group = GroupId(9))), Refusal::OtherGroup(GroupId(9)));
    assert!(matches!(
        refusal(offer(|m| m.chunks[1] = ChunkRef { raw_len: 7, ..m.chunks[0] })),
        Refusal::Malformed(_)
    ));
    let huge = offer(|m| {
        m.chunk_bytes = 64 << 20;
        m.chunks = vec![ChunkRef { raw_len: 64 << 20, ..m.chunks[0] }; 5000];
    });
    assert!(matches!(refusal(huge), Refusal::TooLarge { .. }));
    assert!(matches!(offer(|m| m.spec.id.index = Index(3)), Err(Error::StaleSnapshot { .. })));
    assert!(matches!(offer(|m| m.spec.id.index = Index(u64::MAX)), Err(Error::OutOfRange { .. })));
    assert_eq!((vfs.image().hash(), receiver.offer(&manifest).unwrap()), (before, vec![]));
}

#[test]
fn a_forged_length_for_an_existing_chunk_does_not_corrupt_it() {
    let ((engine, _), sender) = (node(2, small_chunks()), peer(5));
    install(&engine, &sender).unwrap();
    let (receiver, lie) = (engine.snapshot_receiver(G), forged(&sender, |m| m.chunks[0].raw_len = 100));
    let [part] = receiver.offer(&lie).unwrap()[..] else { panic!("expected one missing chunk") };
    assert_eq!(refusal(receiver.put(&sender.chunk(part.hash).unwrap())), Refusal::OversizedChunk);
    assert_eq!(refusal(receiver.put(&part.file([1; 16], &noise(5, 100)))), Refusal::AlteredChunk);
    assert_eq!(refusal(receiver.finish(&lie)), Refusal::Incomplete(1));
    receiver.cancel();
    assert_eq!(snapshot_content(&engine, G), noise(5, 2048));
}

#[test]
fn each_invalid_chunk_is_rejected_with_a_specific_reason() {
    let ((engine, vfs), sender, other) = (node(2, small_chunks()), peer(5), peer(6));
    let (receiver, part, foreign) = (engine.snapshot_receiver(G), sender.chunks()[0], other.chunks()[0].hash);
    let chunk = sender.chunk(part.hash).unwrap();
    assert_eq!(refusal(receiver.put(&chunk)), Refusal::NotOffered);
    receiver.offer(&sender.manifest()).unwrap();
    for at in 0..chunk.len() {
        let mut flipped = chunk.clone();
        flipped[at] ^= 1;
        assert_eq!(refusal(receiver.put(&flipped)), Refusal::AlteredChunk);
        assert_eq!(refusal(receiver.put(&chunk[..at])), Refusal::ShortChunk);
    }
    assert_eq!(refusal(receiver.put(&[&chunk[..], b"+"].concat())), Refusal::OversizedChunk);
    assert_eq!(refusal(receiver.put(&other.chunk(foreign).unwrap())), Refusal::ForeignChunk);
    assert_eq!(refusal(sender.chunk(foreign)), Refusal::ForeignChunk);
    let bomb = zstd::bulk::compress(&vec![0; 8 << 20], 1).unwrap();
    assert!(bomb.len() < 512);
    assert_eq!(refusal(receiver.put(&part.file([1; 16], &bomb))), Refusal::AlteredChunk);
    let open_bomb = ChunkRef { raw_len: 8 << 20, ..part }.file([1; 16], &bomb);
    assert_eq!(refusal(receiver.put(&open_bomb)), Refusal::OversizedChunk);
    assert_eq!(files(&vfs), 1, "only the offered manifest is stored");
}

#[test]
fn a_snapshot_of_an_earlier_incarnation_is_refused() {
    let (engine, vfs) = node(2, small_chunks());
    let (own, received) = (store(&engine, 1, b"own").manifest(), receive(&engine, G, &peer(5)).unwrap());
    engine.remove_group(G).unwrap();
    engine.create_group(G).unwrap();
    assert_eq!(refusal(engine.snapshot_receiver(G).offer(&own)), Refusal::OtherIncarnation);
    assert_eq!(refusal(engine.snapshot_receiver(G).install(received)), Refusal::OtherIncarnation);
    assert_eq!(files(&vfs), 0);
}

#[test]
fn a_full_disk_fails_only_the_transfer() {
    let (old, new) = (peer(4), peer(5));
    for blocks in 0..10 {
        let (engine, vfs) = node(2, small_chunks());
        install(&engine, &old).unwrap();
        vfs.leave_free(blocks);
        assert!(matches!(install(&engine, &new), Err(Error::NoSpace { .. })), "{blocks}");
        assert_eq!(
            (vfs.available_space().unwrap(), snapshot_content(&engine, G)),
            (blocks * 512, noise(4, 2048))
        );
        vfs.set_capacity(None);
        install(&engine, &new).unwrap();
    }
}

#[test]
fn after_a_full_disk_only_an_offer_that_may_fit_is_accepted() {
    let leader = node(1, small_chunks()).0;
    let large = store(&leader, 4, &noise(4, 64 << 10));
    let (engine, vfs) = node(2, small_chunks());
    vfs.leave_free(60);
    let receiver = engine.snapshot_receiver(G);
    receiver.offer(&large.manifest()).unwrap();
    assert!(matches!(install(&engine, &large), Err(Error::NoSpace { .. })));

    assert!(matches!(receiver.offer(&large.manifest()), Err(Error::NoSpace { .. })));
    assert_eq!(files(&vfs), 0);
    install(&engine, &peer(3)).unwrap();
    vfs.leave_free(300);
    install(&engine, &large).unwrap();
}

#[test]
fn the_files_of_an_abandoned_transfer_can_be_reclaimed() {
    let ways: [fn(&Engine<MemVfs>); 3] =
        [|e| e.snapshot_receiver(G).cancel(), |e| e.remove_group(G).unwrap(), |e| drop(store(e, 6, b""))];
    for (way, left) in ways.into_iter().zip([0, 0, 1]) {
        let (engine, vfs) = node(2, small_chunks());
        drop((receive(&engine, G, &peer(5)).unwrap(), engine));
        let engine = open(&vfs);
        assert_eq!((files(&vfs), engine.incoming_snapshots().len()), (5, 1));
        way(&engine);
        assert_eq!((files(&vfs), engine.incoming_snapshots().len()), (left, 0));
    }
}

#[test]
fn offers_are_bounded_in_number_and_in_bytes() {
    for (max_incoming_bytes, most) in [(u64::MAX, 64), (40 << 10, 2)] {
        let ((engine, _), sender) = (node(2, Options { max_incoming_bytes, ..small_chunks() }), peer(5));
        let offer =
            |n| engine.snapshot_receiver(GroupId(n)).offer(&forged(&sender, |m| m.spec.group = GroupId(n)));
        (2..=most + 1).for_each(|n| engine.create_group(GroupId(n)).unwrap());
        (1..=most).for_each(|n| drop(offer(n).unwrap()));
        assert!(matches!(offer(most + 1), Err(Error::Overloaded { .. })));
        install(&engine, &peer(6)).unwrap();
        offer(most + 1).unwrap();
    }
}

#[test]
fn a_snapshot_that_contradicts_committed_entries_is_dropped() {
    let (engine, vfs) = node(2, small_chunks());
    engine.append(G, &[Entry::command(1, 1, *b"of another term")]).unwrap();
    engine.commit(G, Index(1)).unwrap();
    assert!(matches!(install(&engine, &peer(1)), Err(Error::Committed { .. })));
    assert_eq!(files(&vfs), 0);
}

#[test]
fn a_newer_snapshot_does_not_delete_one_in_use_by_a_sender_or_receiver() {
    let ((leader, _), (engine, _)) = (node(1, small_chunks()), node(2, small_chunks()));
    let (old, new) = (store(&leader, 5, &noise(5, 2048)), store(&leader, 6, &noise(6, 2048)));
    let (receiver, received) = (engine.snapshot_receiver(G), receive(&engine, G, &old).unwrap());
    receiver.offer(&new.manifest()).unwrap();
    assert_eq!(refusal(receiver.finish(&old.manifest())), Refusal::NotOffered);
    receiver.install(received).unwrap();
    assert_eq!((snapshot_content(&engine, G), engine.incoming_snapshots().len()), (noise(5, 2048), 1));
}

#[test]
fn dropping_a_received_snapshot_after_a_reopen_removes_no_files() {
    let (engine, vfs) = node(2, small_chunks());
    let late = receive(&engine, G, &peer(5)).unwrap();
    engine.close().unwrap();
    let engine = open(&vfs);
    install(&engine, &peer(5)).unwrap();
    drop(late);
    assert_eq!(snapshot_content(&engine, G), noise(5, 2048));
}

#[test]
fn the_same_snapshot_again_repairs_a_lost_manifest_or_chunk() {
    for lost_chunks in [0, 1] {
        let ((engine, vfs), sender) = (node(2, small_chunks()), peer(5));
        install(&engine, &sender).unwrap();
        let manifest = FileName::Manifest(engine.snapshot(G).unwrap().unwrap().digest);
        engine.close().unwrap();
        vfs.remove(&[manifest, FileName::Chunk(sender.chunks()[0].hash)][lost_chunks].path()).unwrap();
        let engine = open(&vfs);
        assert_eq!(engine.lost().len(), 1);
        assert_eq!(engine.snapshot_receiver(G).offer(&sender.manifest()).unwrap().len(), lost_chunks);
        install(&engine, &sender).unwrap();
        assert_eq!((engine.lost().len(), snapshot_content(&engine, G)), (0, noise(5, 2048)));
    }
}

#[test]
fn concurrent_transfers_leave_one_complete_snapshot() {
    let bytes = |index: u8| [noise(0, 2048), noise(index.into(), 2048)].concat();
    let senders = [1, 2, 3, 3].map(|index| store(&node(1, small_chunks()).0, index.into(), &bytes(index)));
    for _ in 0..30 {
        let (engine, vfs) = node(2, Options { driver: Driver::Threads, ..small_chunks() });
        let send = |sender| loop {
            match install(&engine, sender) {
                Err(Error::Transfer { .. }) => std::thread::yield_now(),
                Err(Error::StaleSnapshot { .. }) => return,
                done => return done.unwrap(),
            }
        };
        std::thread::scope(|scope| senders.iter().for_each(|sender| drop(scope.spawn(move || send(sender)))));
        assert_eq!(snapshot_content(&engine, G), bytes(3));
        drop(engine);
        assert_eq!((snapshot_content(&open(&vfs), G), files(&vfs)), (bytes(3), 9));
    }
}

#[test]
fn an_idle_transfer_expires_and_frees_its_space() {
    let sender = peer(5);
    for (idle, offers) in [(Duration::MAX, 1), (Duration::ZERO, 0)] {
        let (engine, vfs) = node(2, Options { max_incoming_idle: idle, ..small_chunks() });
        let receiver = engine.snapshot_receiver(G);
        let parts = receiver.offer(&sender.manifest()).unwrap();
        receiver.put(&sender.chunk(parts[0].hash).unwrap()).unwrap();
        assert_eq!(receiver.offer(&sender.manifest()).unwrap(), parts[1..], "a repeated offer resumes");
        engine.maintain().unwrap();
        assert_eq!((engine.incoming_snapshots().len(), files(&vfs)), (offers, 2 * offers));
    }
}

#[test]
fn an_idle_transfer_expires_on_a_full_disk_but_a_received_snapshot_survives() {
    let ((engine, vfs), sender) =
        (node(2, Options { max_incoming_idle: Duration::ZERO, ..small_chunks() }), peer(5));
    let received = receive(&engine, G, &sender).unwrap();
    vfs.set_capacity(Some(0));
    let filled = (1..).try_for_each(|index| engine.append(G, &[Entry::command(index, 1, [7; 30_000])]));
    assert!(matches!(filled, Err(Error::NoSpace { .. })) && engine.incoming_snapshots().is_empty());
    vfs.set_capacity(None);
    engine.snapshot_receiver(G).install(received).unwrap();
    assert_eq!(engine.snapshot_reader(G).unwrap().damaged_chunks(), []);
}

#[test]
fn an_insertion_changes_only_one_chunk() {
    for driver in [Driver::Caller, Driver::Threads] {
        let ((leader, _), (engine, _)) =
            (node(1, Options { driver, chunk_bytes: 16 << 10, ..small_chunks() }), node(2, small_chunks()));
        let mut bytes = noise(1, 1 << 20);
        install(&engine, &store(&leader, 1, &bytes)).unwrap();
        let lengths: Vec<_> =
            engine.snapshot_reader(G).unwrap().chunks().iter().map(|part| part.raw_len).collect();
        lengths[..20].iter().fold(&bytes[..], |rest, len| {
            let word = |at: &usize| u32::from_le_bytes(rest[at - 4..*at].try_into().unwrap());
            let least = (4096..=16 << 10)
                .min_by_key(|at| word(at).wrapping_mul(0x915f_77f5).wrapping_add(0x3463_6463));
            assert_eq!(least, Some(*len as usize), "must match format.md, so versions share chunks");
            &rest[*len as usize..]
        });
        bytes.insert(30_000, 7);
        let sender = store(&leader, 2, &bytes);
        assert_eq!(engine.snapshot_receiver(G).offer(&sender.manifest()).unwrap().len(), 1);
        install(&engine, &sender).unwrap();
        assert!(snapshot_content(&engine, G) == bytes);
    }
}

#[test]
fn concurrent_installs_of_one_snapshot_leak_no_files() {
    let (engine, vfs) = node(2, small_chunks());
    for sender in (1..60).map(peer) {
        let (all, start) =
            ([(); 4].map(|()| receive(&engine, G, &sender).unwrap()), std::sync::Barrier::new(4));
        std::thread::scope(|scope| {
            for received in all {
                scope.spawn(|| (start.wait(), engine.snapshot_receiver(G).install(received).unwrap()));
            }
        });
        assert_eq!(files(&vfs), 5);
    }
}

#[test]
fn a_chunk_stored_meanwhile_by_another_snapshot_is_not_requested() {
    let ((engine, _), manifest) = (node(2, small_chunks()), peer(5).manifest());
    assert_eq!(engine.snapshot_receiver(G).offer(&manifest).unwrap().len(), 4);
    drop(store(&engine, 1, &noise(5, 512)));
    assert_eq!(engine.snapshot_receiver(G).offer(&manifest).unwrap().len(), 3);
}

/// Reads each snapshot file by opening the store, resuming a transfer and trying a repair. Returns the missing chunks.
fn read_each_file(vfs: &MemVfs, offered: &[u8], own: &[u8]) -> seawall::Result<Vec<ChunkRef>> {
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks())?;
    assert!(!report.is_alarm(), "{report}");
    let missing = engine.snapshot_receiver(G).offer(offered)?;
    assert!(!engine.repair_chunk(G, own)?, "the chunk is sound");
    Ok(missing)
}

#[test]
fn emfile_never_reports_snapshot_corruption_or_loses_a_transfer() {
    let ((engine, before), sender) = (node(2, small_chunks()), peer(5));
    let (own, offered) = (noise(5, 512), sender.manifest());
    drop(store(&engine, 1, &own));
    let receiver = engine.snapshot_receiver(G);
    let parts = receiver.offer(&offered).unwrap();
    receiver.put(&sender.chunk(parts[0].hash).unwrap()).unwrap();
    drop(engine);
    for nth in 0.. {
        let (vfs, opened) = (before.copy(), Arc::new(AtomicUsize::new(0)));
        let count = opened.clone();
        vfs.fail(EMFILE, move |call| {
            let opens = matches!(call.kind, CallKind::Create | CallKind::Open | CallKind::List);
            opens && count.fetch_add(1, Ordering::Relaxed) == nth
        });
        match read_each_file(&vfs, &offered, &own) {
            Ok(missing) => assert_eq!(missing, parts[1..], "call {nth}"),
            Err(e) => assert!(matches!(e, Error::OutOfDescriptors { .. }), "call {nth}: {e:?}"),
        }
        vfs.set_faults(None);
        assert_eq!(read_each_file(&vfs, &offered, &own).unwrap(), parts[1..], "after call {nth}");
        if opened.load(Ordering::Relaxed) <= nth {
            break;
        }
    }
}
