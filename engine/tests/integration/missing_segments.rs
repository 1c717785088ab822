//! Sealed segments go missing, and come back in the ways that an operator would try.

use seawall::backup::Purpose;
use seawall::vfs::Vfs;
use seawall::vfs::mem::{Image, MemVfs};
use seawall::{Engine, GroupId, Index, LogId, Mirror, MirrorMode, Options, Store, Vote, WriteBatch};
use seawall_testkit::fixtures::{
    G, Log, OTHER, compact_to, corrupt, durably, locate, names_ending, repair_lost, segments_of, stored,
    with_group, without_threads, written_from,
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
fn the_other_groups_vote_on_a_full_disk() {
    let (mut image, sealed) = filled();
    image.files.remove(&sealed[3]);
    let vfs = MemVfs::from_image(image);
    vfs.set_capacity(Some(1 << 20));
    let free_blocks = vfs.available_space().unwrap() / seawall::vfs::mem::PAGE as u64;
    vfs.set_capacity(Some((1 << 20) - free_blocks));
    let engine = open(&vfs);
    engine.save_vote(OTHER, Vote::new(2, 0, [])).unwrap();
    vfs.set_capacity(None);
    repair_lost(&engine, &LOG.entries(1..=40));
    assert_whole(&engine);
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
