//! Losses that a salvage must name although no damaged byte shows them.

use super::*;

/// A closed store in which each group has committed six entries, of which 3 and 4 are in the second segment.
fn committed(groups: u64) -> Image {
    let (vfs, engine) = with_group(&aligned_segments_of(1 << 20), small_chunks());
    (2..=groups).for_each(|group| engine.create_group(GroupId(group)).unwrap());
    for indexes in [1..=2, 3..=4, 5..=6] {
        for group in (1..=groups).map(GroupId) {
            append(&engine, group, indexes.clone(), 1);
            engine.commit(group, Index(*indexes.end())).unwrap();
        }
        engine.seal_now().unwrap();
    }
    engine.close().unwrap();
    vfs.image()
}

fn without_second_segment(mut image: Image) -> Image {
    image.files.remove(&locate(&image, &LOG.entry(3).data).0);
    image
}

fn restored(image: &Image) -> Image {
    written_from(image, Purpose::Replacement).image()
}

fn lost_by_salvage(image: &Image) -> Vec<Lost> {
    salvage(image, Some(NEW_CLUSTER)).0.lost
}

#[test]
fn the_entries_that_a_replacement_was_made_without_stay_lost() {
    assert_eq!(lost_by_salvage(&restored(&committed(1))), []);
    let damaged = without_second_segment(committed(1));
    let salvaged = |image: &Image| salvage(image, None).1.image();
    for first in [restored(&damaged), salvaged(&damaged)] {
        let exact = written_from(&first, Purpose::Original).image();
        for image in [restored(&first), salvaged(&first), exact, first] {
            let lost = Lost::Entries { group: G, from: Index(3), to: Index(6), term: None };
            assert_eq!(lost_by_salvage(&image), [lost]);
        }
    }
}

#[test]
fn omitted_entries_count_until_the_catch_up_has_fetched_them() {
    let vfs = MemVfs::from_image(restored(&without_second_segment(committed(1))));
    for (fetched, is_lost) in [(3..=5, true), (6..=6, false)] {
        let engine = open_intact(&vfs, small_chunks());
        engine.catch_up(G, &LOG.entries(fetched), |_| Vote::new(1, 0, [])).unwrap();
        engine.close().unwrap();
        let lost = Lost::Entries { group: G, from: Index(6), to: Index(6), term: None };
        assert_eq!(lost_by_salvage(&vfs.image()), Vec::from_iter(is_lost.then_some(lost)));
    }
}

#[test]
fn a_loss_is_reported_for_each_group_that_the_audit_log_cannot_clear() {
    const GROUPS: u64 = 20;
    let many = restored(&without_second_segment(committed(GROUPS)));
    let mut unaudited = restored(&without_second_segment(committed(1)));
    unaudited.files.remove("EVIDENCE");
    for (image, groups) in [(many, GROUPS), (unaudited, 1)] {
        for image in [restored(&image), image] {
            let lost = lost_by_salvage(&image);
            let is_named = |group| lost.iter().any(|lost| lost.group() == Some(GroupId(group)));
            assert!((1..=groups).all(is_named), "{lost:?}");
        }
    }
}

#[test]
fn the_votes_and_records_that_lost_state_may_have_held_are_named() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    let mut batch = WriteBatch::new();
    batch.vote(G, Vote::new(7, 0, *b"for A")).put_record(G, "peer", "address");
    durably(&engine, &batch);
    engine.seal_now().and_then(|_| engine.maintain()).unwrap();
    (1..=3).for_each(|index| append(&engine, G, index..=index, 7));
    engine.maintain().unwrap();
    let mut image = vfs.image();
    let name = newest_segment(&image);
    zero(&mut image, &name, SECTOR, 2 * SECTOR);
    let (report, to) = salvage(&image, Some(NEW_CLUSTER));
    assert_eq!(store(&to).group(G).unwrap().vote, None);
    assert!(report.lost.ends_with(&[Lost::Vote { group: G }, Lost::GroupEvent { group: G }]), "{report:?}");
}

#[test]
fn uncommitted_entries_are_unconfirmed_if_the_end_of_the_log_is_lost() {
    let (vfs, engine) = with_group(&small(), small_chunks());
    append(&engine, G, 1..=3, 1);
    engine.commit(G, Index(1)).and_then(|()| engine.seal_now()).unwrap();
    engine.truncate_suffix(G, Index(2)).and_then(|()| engine.close()).unwrap();
    let mut image = vfs.image();
    image.files.remove(&newest_segment(&image));
    let (report, _) = salvage(&image, Some(NEW_CLUSTER));
    assert_eq!(report.groups[0].unconfirmed, Some(Index(2)..=Index(3)));
}

#[test]
fn an_audit_log_that_starts_again_clears_no_group() {
    let mut image = restored(&without_second_segment(committed(1)));
    image.files.remove("EVIDENCE");
    let exact = written_from(&image, Purpose::Original);
    image.files.remove("HIGHWATER");
    for vfs in [MemVfs::from_image(image), exact] {
        Engine::open_in(vfs.clone(), small_chunks()).unwrap().0.close().unwrap();
        assert_eq!(lost_by_salvage(&vfs.image()), [Lost::Vote { group: G }]);
    }
}

#[test]
fn an_audit_log_that_has_lost_its_newest_events_clears_no_group() {
    use seawall_format::evidence::{NAME, SECOND_RING, place};
    let mut image = restored(&without_second_segment(committed(1)));
    let mut bytes = image.read(NAME).unwrap();
    for ring in [0, SECOND_RING] {
        bytes[(ring + place(2)) as usize..(ring + SECOND_RING) as usize].fill(0);
    }
    image.put(NAME, &bytes);
    let exact = written_from(&image, Purpose::Original).image();
    for image in [restored(&image), exact, image] {
        assert_eq!(lost_by_salvage(&image), [Lost::Vote { group: G }]);
    }
}
