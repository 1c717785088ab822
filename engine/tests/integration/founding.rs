//! Foundings from several stores, without an adapter.

mod generated;
mod stores;

use seawall::vfs::mem::MemVfs;
use seawall::{
    CreateOptions, Engine, Entry, Error, Founding, GroupId, Index, LossCause, Lost, SalvageReport,
};
use seawall_testkit::fixtures::{
    G, Log, aligned_segments_of, edit, locate, open_intact, small_chunks, with_group,
};

use stores::{Layout, Replica, Survivor};

const NEW_CLUSTER: u64 = 9;

fn disks(layout: Layout, survivors: &[Survivor]) -> Vec<MemVfs> {
    (1..).zip(survivors).map(|(node, it)| MemVfs::from_image(it.store(layout, 1, node))).collect()
}

fn founding(disks: &[MemVfs]) -> Founding<MemVfs> {
    let sources = disks.iter().map(|disk| Founding::of_vfs(disk.clone(), NEW_CLUSTER).unwrap());
    sources.reduce(Founding::and).unwrap()
}

fn found(founding: &Founding<MemVfs>) -> seawall::Result<Engine<MemVfs>> {
    let target = MemVfs::new();
    founding.write_in(&target, 1, |_, _| Ok(()))?;
    Ok(open_intact(&target, small_chunks()))
}

fn entries(engine: &Engine<MemVfs>, group: GroupId) -> Vec<Entry> {
    engine.read_present(group, Index(0)..Index(u64::MAX), u64::MAX).unwrap()
}

fn replica(leaders: &[u64], commit: u64) -> Replica {
    Replica { leaders: leaders.to_vec(), commit, ..Replica::default() }
}

fn founding_of(layout: Layout, replicas: [&Replica; 2]) -> Founding<MemVfs> {
    let survivors = replicas.map(|it| Survivor { groups: [(G, it.clone())].into(), ..Survivor::default() });
    founding(&disks(layout, &survivors))
}

fn dry_run(layout: Layout, replicas: [&Replica; 2]) -> seawall::Result<SalvageReport> {
    founding_of(layout, replicas).dry_run()
}

#[test]
fn a_committed_entry_wins_against_a_tail_of_a_later_term() {
    let committed = replica(&[1, 2], 2);
    let founding = founding_of(Layout::OneGroup, [&replica(&[1, 3, 3], 1), &committed]);
    assert_eq!(entries(&found(&founding).unwrap(), G), committed.entries(Layout::OneGroup, G));
}

#[test]
fn an_entry_of_another_leader_repairs_nothing_and_the_error_names_the_loss() {
    let corrupt = Replica { corrupt_entries: vec![2], ..replica(&[3, 4, 4], 1) };
    for layout in [Layout::OneGroup, Layout::TwoGroups] {
        let refused = found(&founding_of(layout, [&replica(&[3, 3], 1), &corrupt])).err().unwrap();
        assert!(refused.to_string().ends_with("entries 2 to 3 of group 1"), "{refused}");
    }
}

#[test]
fn sources_with_other_committed_entries_or_another_codec_are_refused() {
    let encoded = Replica { records: vec![("seawall/openraft/encoding", vec![1])], ..replica(&[1], 1) };
    let diverged = Replica { records: vec![("seawall/history", vec![0; 8])], ..replica(&[1], 1) };
    for other in [replica(&[1, 3], 2), encoded, diverged] {
        let refused = dry_run(Layout::OneGroup, [&replica(&[1, 2], 2), &other]);
        assert!(matches!(refused, Err(Error::InvalidOption { option: "sources", .. })), "{refused:?}");
    }
}

#[test]
fn sources_with_equal_logs_are_refused_if_their_leaderships_differ() {
    let led_by =
        |id| Replica { records: vec![("seawall/history/leaders", vec![2, 2, 0, id])], ..replica(&[1, 2], 2) };
    dry_run(Layout::OneGroup, [&led_by(7), &led_by(7)]).unwrap();
    let refused = dry_run(Layout::OneGroup, [&led_by(7), &led_by(8)]);
    assert!(matches!(refused, Err(Error::InvalidOption { option: "sources", .. })), "{refused:?}");
}

#[test]
fn only_the_first_source_supplies_an_external_snapshot() {
    let behind = replica(&[1], 1);
    let ahead = Replica { snapshot: 3, purged: 3, ..replica(&[1; 4], 4) };
    let report = dry_run(Layout::External, [&behind, &ahead]).unwrap();
    assert_eq!(report.groups[0].cause, Some(LossCause::SnapshotLost));
    assert!(report.caveat.unwrap().contains("first source"));
    assert!(!dry_run(Layout::External, [&ahead, &behind]).unwrap().has_loss());
}

#[test]
fn hashed_node_ids_are_all_kept_and_do_not_order_the_leaders_of_a_term() {
    let with_id = |leaders, key| Replica { records: vec![(key, vec![0; 9])], ..replica(leaders, 1) };
    let replicas =
        [&with_id(&[1, 3], "seawall/openraft/node/3"), &with_id(&[1, 4], "seawall/openraft/node/4")];
    let founding = founding_of(Layout::TwoGroups, replicas).accept_loss();
    assert_eq!(founding.dry_run().unwrap().groups[0].unconfirmed, Some(Index(2)..=Index(2)));
    assert_eq!(found(&founding).unwrap().records(G, "seawall/openraft/node/").unwrap().len(), 2);
}

#[test]
fn unidentified_records_are_a_loss_only_if_the_log_may_have_ended_in_them() {
    const LOG: Log = Log::random(3000);
    let disk = |last, zeroed: Option<u64>| {
        let one_segment = CreateOptions { first_segment_bytes: 1 << 20, ..aligned_segments_of(1 << 20) };
        let (vfs, engine) = with_group(&one_segment, small_chunks());
        (1..=last).for_each(|index| engine.append(G, &[LOG.entry(index)]).unwrap());
        engine.maintain().unwrap();
        let mut image = vfs.image();
        if let Some((name, at)) = zeroed.map(|index| locate(&image, &LOG.entry(index).data)) {
            edit(&mut image, &name, |bytes| bytes[at..at + (96 << 10)].fill(0));
        }
        MemVfs::from_image(image)
    };
    let alone = founding(&[disk(40, Some(3))]).dry_run().unwrap();
    assert!(matches!(alone.lost[..], [Lost::Unnamed { .. }]), "{alone:?}");
    let repaired = found(&founding(&[disk(40, Some(3)), disk(30, None)])).unwrap();
    assert!(entries(&repaired, G) == LOG.entries(1..=40));
    assert!(founding(&[disk(30, None), disk(40, Some(28))]).dry_run().unwrap().has_loss());
}
