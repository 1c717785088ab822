//! A log manifest outgrows the state header, and a segment is then lost or replaced by one of an abandoned past.

use std::ops::RangeInclusive;
use std::path::Path;

use seawall::backup::Backup;
use seawall::vfs::Vfs;
use seawall::vfs::mem::{Image, MemVfs, PAGE};
use seawall::{
    CreateOptions, Engine, Entry, Index, LeaderTag, LogId, Lost, MergePolicy, Salvage, Store, Term, Vote,
    WriteBatch,
};
use seawall_testkit::fixtures::{
    G, OTHER, compact_to, durably, edit, locate, names_ending, open_intact, read_tree, refusal, repair_lost,
    segments_of, stored, with_group, without_threads,
};

/// The segments of this store cannot grow, so its manifests are trimmed, as those of release 61b2db10 were.
fn fixed() -> CreateOptions {
    segments_of(16 << 10)
}

fn growing() -> CreateOptions {
    CreateOptions { first_segment_bytes: 16 << 10, ..segments_of(1 << 20) }
}

fn entry(index: u64, term: u64, leader: u64, text: &str) -> Entry {
    let leader = LeaderTag::new(&u128::from(leader).to_le_bytes()).unwrap();
    Entry { leader, ..Entry::command(index, term, format!("{text} {index:04}").into_bytes()) }
}

/// Writes entries of term 1, in place of any that `G` has from there on.
fn write(vfs: &MemVfs, leader: u64, indexes: RangeInclusive<u64>, text: &str) {
    let engine = open_intact(vfs, without_threads());
    let vote = Vote::new(1, leader.into(), []);
    durably(&engine, WriteBatch::new().vote(G, vote).truncate_suffix(G, Index(*indexes.start())));
    let entries: Vec<_> = indexes.map(|index| entry(index, 1, leader, text)).collect();
    engine.append(G, &entries).and_then(|()| engine.close()).unwrap();
}

fn empty_store(create: &CreateOptions) -> MemVfs {
    let (vfs, engine) = with_group(create, without_threads());
    engine.create_group(OTHER).and_then(|()| engine.close()).unwrap();
    vfs
}

/// A store in which a second leader of term 1 has replaced entries 11 to 20.
fn with_replaced_entries(create: &CreateOptions) -> MemVfs {
    let vfs = empty_store(create);
    write(&vfs, 1, 1..=20, "deposed");
    write(&vfs, 2, 11..=20, "elected");
    vfs
}

/// Appends entries to `G`, each from another leader.
fn change_leaders(engine: &Engine<MemVfs>, count: u64) {
    let last = engine.group(G).unwrap().last.index.0;
    for index in last + 1..=last + count {
        engine.append(G, &[entry(index, index, index, "later")]).unwrap();
    }
}

fn change_leaders_in_opens(vfs: &MemVfs, opens: u64) {
    for _ in 0..opens {
        let engine = open_intact(vfs, without_threads());
        change_leaders(&engine, 1);
        engine.close().unwrap();
    }
}

fn without_segment_of(mut image: Image, text: &str) -> MemVfs {
    let (name, _) = locate(&image, text.as_bytes());
    image.files.remove(&name);
    MemVfs::from_image(image)
}

fn lost_of_term_1(from: u64, to: u64) -> Lost {
    Lost::Entries { group: G, from: Index(from), to: Index(to), term: Some(Term(1)) }
}

/// Checks that the intact store raises no doubt, and that losing the second leader's segment blocks only its group.
fn check_loss_of_replacements(vfs: &MemVfs) {
    let (_, report) = Store::open_read_only_in(vfs.clone()).unwrap();
    assert_eq!((report.is_alarm(), report.caveat), (false, None));

    let damaged = without_segment_of(vfs.image(), "elected 0020");
    let salvage = Salvage::of_vfs(damaged.clone()).unwrap().new_cluster(9).dry_run(&|_, _| ()).unwrap();
    assert!(salvage.has_loss());
    let (engine, report) = Engine::open_in(damaged, without_threads()).unwrap();
    assert_eq!(report.lost, [lost_of_term_1(11, 20)]);
    engine.append(OTHER, &[entry(1, 1, 1, "other")]).unwrap();
    engine.repair(G, &entry(11, 1, 1, "deposed")).unwrap_err();
    let elected: Vec<_> = (11..=20).map(|index| entry(index, 1, 2, "elected")).collect();
    engine.repair_range(G, &elected).unwrap();
    assert_eq!(stored(&engine, G)[10..20], elected);
}

#[test]
fn older_manifests_name_what_a_trimmed_one_omits() {
    let vfs = with_replaced_entries(&fixed());
    change_leaders_in_opens(&vfs, 150);
    check_loss_of_replacements(&vfs);
}

#[test]
fn older_manifests_name_what_the_manifest_of_a_rotation_omits() {
    let vfs = with_replaced_entries(&fixed());
    let engine = open_intact(&vfs, without_threads());
    change_leaders(&engine, 200);
    check_loss_of_replacements(&MemVfs::from_image(vfs.image()));
}

/// Two stores with the same origin, which have since used the same epochs and segment numbers.
fn two_pasts() -> [MemVfs; 2] {
    let origin = empty_store(&fixed()).image();
    [1, 2].map(|draws| {
        let vfs = MemVfs::from_image(origin.clone());
        // The simulated entropy is a counter.
        (0..draws).for_each(|_| drop(vfs.entropy()));
        vfs
    })
}

/// Copies the segment with the abandoned entries into an image. Returns its name too.
fn put_back(mut image: Image, abandoned: &MemVfs) -> (MemVfs, String) {
    let (name, _) = locate(&abandoned.image(), b"abandoned 0020");
    image.files.insert(name.clone(), abandoned.image().files[&name].clone());
    (MemVfs::from_image(image), name)
}

#[test]
fn older_manifests_reveal_a_segment_of_an_abandoned_past() {
    let [current, abandoned] = two_pasts();
    write(&current, 1, 1..=20, "current");
    write(&abandoned, 1, 1..=20, "abandoned");
    change_leaders_in_opens(&current, 150);
    let (mixed, name) = put_back(current.image(), &abandoned);
    assert!(refusal(Engine::open_in(mixed, without_threads())).contains(&Lost::File { name }));
}

#[test]
fn a_segment_of_a_forgotten_open_does_not_stand_in_for_a_lost_one() {
    let [current, abandoned] = two_pasts();
    let restart = || open_intact(&current, without_threads()).close().unwrap();
    restart();
    write(&current, 1, 1..=20, "current");
    write(&abandoned, 1, 1..=20, "abandoned");
    (0..80).for_each(|_| restart());
    let (mixed, _) = put_back(without_segment_of(current.image(), "current 0020").image(), &abandoned);
    let (_, report) = Engine::open_in(mixed, without_threads()).unwrap();
    assert_eq!(report.lost, [lost_of_term_1(1, 20)]);
}

/// Destroys the state header of the segment with entry 21, which ends the chain of manifests as a rewrite does.
fn with_broken_chain(vfs: &MemVfs) -> Image {
    let mut image = vfs.image();
    let (name, offset) = locate(&image, b"later 0021");
    edit(&mut image, &name, |bytes| bytes[512..offset / 512 * 512].fill(0));
    image
}

#[test]
fn entries_that_no_manifest_names_are_reported_as_unconfirmed() {
    let vfs = with_replaced_entries(&fixed());
    change_leaders_in_opens(&vfs, 150);
    let damaged = without_segment_of(with_broken_chain(&vfs), "elected 0020");
    let (_, report) = Store::open_read_only_in(damaged.clone()).unwrap();
    assert!(report.caveat.unwrap().contains("nothing confirms"));
    let salvage = Salvage::of_vfs(damaged.clone()).unwrap().new_cluster(9).dry_run(&|_, _| ()).unwrap();
    assert!(salvage.has_loss());
    assert_eq!(salvage.caveat, report.caveat);
    assert_eq!(Backup::of_vfs(damaged.clone()).unwrap().caveat(), report.caveat);

    // Once a segment is known to be lost, that doubt is a loss.
    let lost = refusal(Engine::open_in(without_segment_of(damaged.image(), "later 0100"), without_threads()));
    assert!(
        lost.contains(&Lost::Entries { group: G, from: Index(1), to: Index(20), term: None }),
        "{lost:?}"
    );
}

#[test]
fn entries_are_unconfirmed_if_the_run_after_them_does_not_record_their_term() {
    // A run cannot record so long a step, and the placeholders of release 61b2db10 record none.
    const LATER_TERM: u64 = 1 << 33;
    let vfs = empty_store(&fixed());
    let write_untagged = |term, indexes: RangeInclusive<u64>, text| {
        let engine = open_intact(&vfs, without_threads());
        durably(&engine, WriteBatch::new().truncate_suffix(G, Index(*indexes.start())));
        let untagged = |index| Entry { leader: LeaderTag::NONE, ..entry(index, term, 0, text) };
        engine.append(G, &Vec::from_iter(indexes.map(untagged))).and_then(|()| engine.close()).unwrap();
    };
    write_untagged(1, 1..=20, "deposed");
    write_untagged(2, 11..=20, "elected");
    (21..=320).for_each(|index| write_untagged(LATER_TERM + index * index, index..=index, "later"));
    let damaged = without_segment_of(with_broken_chain(&vfs), "elected 0020");
    let (_, report) = Store::open_read_only_in(damaged).unwrap();
    assert!(report.caveat.unwrap().contains("nothing confirms"));
}

#[test]
fn an_open_with_room_for_the_manifest_does_not_confirm_entries() {
    let vfs = with_replaced_entries(&fixed());
    change_leaders_in_opens(&vfs, 150);
    let damaged = without_segment_of(with_broken_chain(&vfs), "elected 0020");
    for _ in 0..3 {
        let (engine, report) = Engine::open_in(damaged.clone(), without_threads()).unwrap();
        assert!(report.caveat.unwrap().contains("nothing confirms"));
        durably(&engine, WriteBatch::new().truncate_suffix(G, Index(22)));
        engine.close().unwrap();
    }
}

/// Checks that the newest manifest alone names every entry.
fn check_loss_of_all_older_segments(vfs: &MemVfs) {
    let mut image = vfs.image();
    let mut older = names_ending(&image, ".seg");
    older.pop();
    image.files.retain(|name, _| !older.contains(name));
    let (engine, report) = Engine::open_in(MemVfs::from_image(image), without_threads()).unwrap();
    assert!(matches!(report.lost[0], Lost::Entries { from: Index(1), term: Some(_), .. }));
    engine.append(OTHER, &[entry(1, 1, 1, "other")]).unwrap();
}

#[test]
fn segments_grow_so_that_an_open_writes_the_whole_manifest() {
    let vfs = empty_store(&growing());
    change_leaders_in_opens(&vfs, 200);
    open_intact(&vfs, without_threads()).close().unwrap();
    check_loss_of_all_older_segments(&vfs);
}

#[test]
fn segments_stay_long_enough_for_the_manifest_until_it_is_compacted() {
    let (vfs, engine) = with_group(&growing(), without_threads());
    engine.create_group(OTHER).unwrap();
    change_leaders(&engine, 400);
    engine.merge(&MergePolicy::EAGER).and_then(|_| engine.shrink()).and_then(|_| engine.seal_now()).unwrap();
    check_loss_of_all_older_segments(&vfs);

    compact_to(&engine, G, LogId::new(400, 400));
    engine.shrink().unwrap();
    let image = vfs.image();
    let mut spares = image.files.iter().filter(|(name, _)| name.starts_with("spare-"));
    assert!(spares.all(|(_, file)| file.to_bytes().len() == 16 << 10));
}

#[test]
fn a_full_disk_stops_no_vote_or_restart_and_keeps_the_whole_manifest() {
    let vfs = empty_store(&growing());
    change_leaders_in_opens(&vfs, 200);
    open_intact(&vfs, without_threads()).close().unwrap();
    vfs.set_capacity(Some(1 << 20));
    let free_blocks = vfs.available_space().unwrap() / PAGE as u64;
    vfs.set_capacity(Some((1 << 20) - free_blocks));
    for start in 0..8 {
        let engine = open_intact(&vfs, without_threads());
        (0..20).for_each(|n| engine.save_vote(G, Vote::new(1000 + 20 * start + n, 0, [])).unwrap());
        engine.truncate_suffix(G, Index(200 - start)).and_then(|_| engine.close()).unwrap();
    }
    check_loss_of_all_older_segments(&vfs);
}

/// `BLESS=1` writes the store if it is missing.
#[test]
fn the_golden_packed_manifest_names_the_entries_of_lost_segments() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden-manifest-packed");
    let entries: Vec<_> = (1..=90).map(|index| entry(index, index, index % 3, "packed")).collect();
    if std::env::var_os("BLESS").is_some() && !dir.exists() {
        let (vfs, engine) = with_group(&fixed(), without_threads());
        entries.chunks(15).for_each(|batch| engine.append(G, batch).unwrap());
        engine.close().unwrap();
        open_intact(&vfs, without_threads()).close().unwrap();
        std::fs::create_dir(&dir).unwrap();
        for (name, file) in vfs.image().files.iter().filter(|(name, _)| !name.starts_with("spare-")) {
            std::fs::write(dir.join(name), file.to_bytes()).unwrap();
        }
    }
    let mut image = Image::default();
    read_tree(&dir).iter().for_each(|(name, bytes)| image.put(name, bytes));
    let damaged = without_segment_of(image, "packed 0001");
    let (engine, report) = Engine::open_in(damaged, without_threads()).unwrap();
    assert_eq!(report.lost[0], lost_of_term_1(1, 1));
    repair_lost(&engine, &entries);
    assert_eq!(stored(&engine, G), entries);
}
