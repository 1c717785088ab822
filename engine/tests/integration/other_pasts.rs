//! Files are copied into a store from a checkpoint, or from a past that the store has abandoned.

use seawall::backup::Purpose;
use seawall::vfs::mem::{Image, MemVfs};
use seawall::vfs::{Access, File, Vfs};
use seawall::{Engine, Lost, MergePolicy, Salvage};
use seawall_testkit::fixtures::{
    G, Log, locate, newest_segment, open_intact, refusal, repair_lost, segments_of, stored, with_group,
    without_threads, written,
};

const LOG: Log = Log::text(100);
const ABANDONED: Log = Log::text(90);

/// Two continuations of one store, whose entries 1 to 10 have the same ids and segment numbers.
fn two_pasts() -> [Image; 2] {
    two_pasts_of([LOG, ABANDONED])
}

fn two_pasts_of([current, abandoned]: [Log; 2]) -> [Image; 2] {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    engine.close().unwrap();
    [(current, 1), (abandoned, 2)].map(|(log, draws)| {
        let vfs = MemVfs::from_image(vfs.image());
        // The simulated entropy is a counter.
        (0..draws).for_each(|_| drop(vfs.entropy()));
        let engine = open_intact(&vfs, without_threads());
        log.append(&engine, 1..=5);
        engine.seal_now().unwrap();
        log.append(&engine, 6..=10);
        engine.close().unwrap();
        vfs.image()
    })
}

fn with_file(mut store: Image, from: &Image, name: &str) -> MemVfs {
    store.files.insert(name.into(), from.files[name].clone());
    MemVfs::from_image(store)
}

#[test]
fn a_peer_repairs_the_store_once_the_foreign_segment_is_taken_out() {
    let [current, abandoned] = two_pasts();
    let (name, _) = locate(&current, &LOG.entry(1).data);
    check_repair_without(with_file(current, &abandoned, &name), name);
}

/// Checks that the open is refused because of a file, and that a peer repairs the store once that is taken out.
fn check_repair_without(vfs: MemVfs, name: String) {
    assert!(
        refusal(Engine::open_in(vfs.clone(), without_threads())).contains(&Lost::File { name: name.clone() })
    );
    Vfs::remove(&vfs, &name).unwrap();
    let (engine, _) = Engine::open_in(vfs, without_threads()).unwrap();
    repair_lost(&engine, &LOG.entries(1..=10));
    assert!(stored(&engine, G) == LOG.entries(1..=10));
}

#[test]
fn a_salvage_does_not_choose_between_two_ends_of_the_log() {
    let [current, abandoned] = two_pasts();
    let name = newest_segment(&current);
    let vfs = with_file(current, &abandoned, &name);
    assert!(refusal(Salvage::of_vfs(vfs.clone())).contains(&Lost::File { name: "HIGHWATER".into() }));
    let advice = Salvage::of_vfs(vfs.clone()).err().unwrap().to_string();
    assert!(advice.contains("take out") && !advice.contains("salvage"), "{advice}");
    Vfs::remove(&vfs, &name).unwrap();
    let new = MemVfs::new();
    Salvage::of_vfs(vfs).unwrap().new_cluster(99).accept_loss().write_in(&new, &|_, _| ()).unwrap();
    assert!(stored(&open_intact(&new, without_threads()), G) == LOG.entries(1..=5));
}

#[test]
fn the_newest_segment_of_a_checkpoint_does_not_pass_for_the_end_of_the_log() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    LOG.append(&engine, 1..=3);
    let checkpoint = written(&engine.backup().unwrap(), Purpose::Checkpoint).image();
    LOG.append(&engine, 4..=4);
    let mixed = with_file(vfs.image(), &checkpoint, &newest_segment(&checkpoint));
    assert!(matches!(refusal(Engine::open_in(mixed, without_threads()))[..], [Lost::Unnamed { .. }]));
}

#[test]
fn a_full_segment_that_was_replaced_by_its_beginning_is_repaired() {
    const LARGE: Log = Log::text(3500);
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    LARGE.append(&engine, 1..=1);
    let checkpoint = written(&engine.backup().unwrap(), Purpose::Checkpoint).image();
    LARGE.append(&engine, 2..=50);
    engine.close().unwrap();
    let name = newest_segment(&checkpoint);
    let mixed = with_file(vfs.image(), &checkpoint, &name);
    let (engine, _) = Engine::open_in(mixed.clone(), without_threads()).unwrap();
    let with_original = with_file(mixed.image(), &vfs.image(), &name);
    assert_ne!(engine.lost(), []);
    repair_lost(&engine, &LARGE.entries(1..=50));
    for engine in [engine, Engine::open_in(with_original, without_threads()).unwrap().0] {
        assert!(stored(&engine, G) == LARGE.entries(1..=50));
    }
}

#[test]
fn no_scrub_or_rewrite_adopts_a_foreign_segment_that_is_copied_over_an_open_one() {
    type Step = fn(&Engine<MemVfs>) -> seawall::Result<()>;
    let steps: [Step; 2] =
        [|engine| engine.scrub(u64::MAX).map(drop), |engine| engine.merge(&MergePolicy::EAGER).map(drop)];
    for (nth, step) in steps.into_iter().enumerate() {
        // Entries of the same length have the same rows in the entry table.
        let [current, abandoned] = two_pasts_of([LOG, Log::random(100)]);
        let (name, _) = locate(&current, &LOG.entry(1).data);
        let vfs = MemVfs::from_image(current);
        let engine = open_intact(&vfs, without_threads());
        let file = vfs.open(&name, Access::ReadWrite).unwrap();
        file.write_at(&abandoned.read(&name).unwrap(), 0).unwrap();
        let error = step(&engine).unwrap_err().to_string();
        assert!(error.contains("take that file out"), "step {nth}: {error}");
        assert!(engine.status().poison.is_some());
        drop(engine);
        check_repair_without(vfs, name);
    }
}
