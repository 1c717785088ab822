//! Describes the survivors of a cluster, and writes their stores.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::sync::OnceLock;

use seawall::vfs::mem::{Image, MemVfs};
use seawall::{
    Compression, CreateOptions, Digest, Engine, Entry, GroupId, Index, LeaderTag, LogId, Vote, WriteBatch,
};
use seawall_testkit::fixtures::{
    G, durably, edit, new_store, newest_segment, noise, open_intact, segments_of, small_chunks, staged,
    with_group,
};

pub(super) const MAX_NODES: usize = 4;
/// The number of entries of each group that a segment holds.
pub(super) const SEGMENT_ENTRIES: u64 = 5;
const VOTE: &[u8] = b"the last vote";

/// Where the snapshots are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Layout {
    /// In the log's group, as with raft-rs.
    OneGroup,
    /// In a second group, as with openraft.
    TwoGroups,
    /// With the application.
    External,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum SnapshotPart {
    Manifest,
    FirstChunk,
    LastChunk,
}

/// One node's copy of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Replica {
    /// The leader of each entry, from index 1 on. See [`Layout::entry`].
    pub leaders: Vec<u64>,
    pub commit: u64,
    pub snapshot: u64,
    pub purged: u64,
    pub corrupt_entries: Vec<u64>,
    pub corrupt_snapshot: Option<SnapshotPart>,
    pub records: Vec<(&'static str, Vec<u8>)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Survivor {
    pub groups: BTreeMap<GroupId, Replica>,
    /// Whether it compresses, with a dictionary of its own.
    pub compresses: bool,
    /// Whether it has begun a catch-up, so that its uncommitted entries are only retained.
    pub is_recovering: bool,
    pub lacks_second_segment: bool,
}

/// Only the other entries can be found in the files of a store that compresses.
pub(super) fn is_compressible(index: u64) -> bool {
    index.is_multiple_of(3)
}

fn text(seed: u64) -> Vec<u8> {
    format!("order {seed} was shipped; ").repeat(40).into_bytes()
}

pub(super) fn state(group: GroupId, index: u64) -> Vec<u8> {
    noise(1 << 40 | group.0 << 8 | index, 1200)
}

fn members(group: GroupId) -> Vec<u8> {
    format!("the members of group {group}").into_bytes()
}

/// How the openraft adapter stores the leader of the last purged entry.
pub(super) fn digest_of(leader: u64) -> Digest {
    let mut digest = Digest([0; 32]);
    digest.0[..8].copy_from_slice(&leader.to_le_bytes());
    digest
}

impl Layout {
    /// Leaders are numbered in the order of their elections. With openraft, several share a term.
    pub(super) fn entry(self, group: GroupId, index: u64, leader: u64) -> Entry {
        let seed = group.0 << 16 | index << 8 | leader;
        let data = if is_compressible(index) { text(seed) } else { noise(seed, 40) };
        if self != Self::TwoGroups {
            return Entry::command(index, leader, data);
        }
        let tag = LeaderTag::new(&leader.to_le_bytes()).unwrap();
        Entry { leader: tag, ..Entry::command(index, 1 + leader / 3, data) }
    }

    pub(super) fn snapshot_group(self, group: GroupId) -> GroupId {
        if self == Self::TwoGroups { GroupId(group.0 | 1 << 63) } else { group }
    }
}

impl Replica {
    pub(super) fn entries(&self, layout: Layout, group: GroupId) -> Vec<Entry> {
        (1..).zip(&self.leaders).map(|(index, leader)| layout.entry(group, index, *leader)).collect()
    }

    fn write_segment(&self, engine: &Engine<MemVfs>, layout: Layout, group: GroupId, segment: usize) {
        // An empty segment would not be sealed.
        engine.save_vote(group, Vote::new(90, segment as u128, [])).unwrap();
        let entries = self.entries(layout, group);
        let Some(entries) = entries.chunks(SEGMENT_ENTRIES as usize).nth(segment) else { return };
        engine.truncate_suffix(group, entries[0].id.index).unwrap();
        engine.append(group, entries).unwrap();
        let last = entries[entries.len() - 1].id.index.0;
        let leader = self.leaders[last as usize - 1];
        if self.leaders.get(last as usize).is_some_and(|next| *next != leader) {
            // The next segment replaces this entry.
            engine.append(group, &[layout.entry(group, last + 1, leader)]).unwrap();
        }
    }

    fn write_state(&self, engine: &Engine<MemVfs>, layout: Layout, group: GroupId) {
        let entries = self.entries(layout, group);
        let id = |index: u64| entries[index as usize - 1].id;
        let mut batch = WriteBatch::new();
        engine.commit(group, Index(self.commit)).unwrap();
        if self.snapshot > 0 {
            let last = id(self.snapshot);
            let content = state(group, self.snapshot);
            let stage = |id| staged(engine, layout.snapshot_group(group), id, &members(group), &content);
            match layout {
                Layout::OneGroup => _ = stage(last).publish().unwrap(),
                Layout::TwoGroups => _ = stage(LogId { index: last.index.next(), ..last }).install().unwrap(),
                Layout::External => {
                    _ = batch.external_snapshot(group, last, digest_of(engine.identity().node))
                }
            }
        }
        if self.purged > 0 {
            if layout == Layout::TwoGroups {
                batch.external_snapshot(
                    group,
                    id(self.purged),
                    digest_of(self.leaders[self.purged as usize - 1]),
                );
            }
            batch.compact_prefix(group, Index(self.purged));
        }
        for (key, value) in &self.records {
            batch.put_record(group, key, value);
        }
        durably(engine, &batch);
    }

    fn damage(&self, image: &mut Image, layout: Layout, group: GroupId) {
        let entries = self.entries(layout, group);
        for index in &self.corrupt_entries {
            corrupt(image, &entries[*index as usize - 1].data);
        }
        let content = state(group, self.snapshot);
        let bytes = match self.corrupt_snapshot {
            Some(SnapshotPart::Manifest) => &members(group),
            Some(SnapshotPart::FirstChunk) => &content[..8],
            Some(SnapshotPart::LastChunk) => {
                // The last chunk may be too short to be found.
                let ends = content.rchunks(8).take(3);
                return assert!(ends.map(|end| corrupt(image, end)).sum::<usize>() > 0);
            }
            None => return,
        };
        assert_eq!(corrupt(image, bytes), 1);
    }
}

/// Flips a bit in every copy of these bytes, and returns their number. `skip_until` is fast even without optimisation.
fn corrupt(image: &mut Image, bytes: &[u8]) -> usize {
    let mut copies = Vec::new();
    for name in image.files.keys() {
        let content = image.read(name).unwrap();
        let mut rest = &content[..];
        while rest.skip_until(bytes[0]).unwrap() > 0 {
            if rest.starts_with(&bytes[1..]) {
                copies.push((name.clone(), content.len() - rest.len()));
            }
        }
    }
    copies.iter().for_each(|(name, at)| edit(image, name, |content| content[*at] ^= 1));
    copies.len()
}

fn options(cluster: u64, node: u64) -> CreateOptions {
    CreateOptions { cluster, node, seed: Some([node as u8; 16]), ..segments_of(128 << 10) }
}

/// An empty store of cluster 1 with a dictionary. Training one is slow, so each node does it once.
fn trained(node: u64) -> MemVfs {
    static IMAGES: [OnceLock<Image>; MAX_NODES] = [const { OnceLock::new() }; MAX_NODES];
    let train = || {
        let (vfs, engine) = with_group(&options(1, node), small_chunks());
        engine.set_compression(Compression::Zstd).unwrap();
        let samples: Vec<_> = (1..=100).map(|index| Entry::command(index, 1, text(index << node))).collect();
        samples.chunks(4).for_each(|batch| engine.append(G, batch).unwrap());
        engine.remove_group(G).unwrap();
        engine.close().unwrap();
        vfs.image()
    };
    MemVfs::from_image(IMAGES[node as usize - 1].get_or_init(train).clone())
}

impl Survivor {
    pub(super) fn store(&self, layout: Layout, cluster: u64, node: u64) -> Image {
        let vfs = if self.compresses { trained(node) } else { new_store(&options(cluster, node)) };
        let engine = open_intact(&vfs, small_chunks());
        if self.compresses {
            engine.set_compression(Compression::Zstd).unwrap();
        }
        for group in self.groups.keys() {
            engine.create_group(*group).unwrap();
            if layout == Layout::TwoGroups {
                engine.create_group(layout.snapshot_group(*group)).unwrap();
            }
        }
        let mut second_segment = None;
        for segment in 0..3 {
            self.groups
                .iter()
                .for_each(|(group, replica)| replica.write_segment(&engine, layout, *group, segment));
            if segment == 1 {
                second_segment = Some(newest_segment(&vfs.image()));
            }
            if segment < 2 {
                engine.seal_now().unwrap();
            }
        }
        self.groups.iter().for_each(|(group, replica)| replica.write_state(&engine, layout, *group));
        for group in self.groups.keys() {
            engine.save_vote(*group, Vote::new(99, 1, VOTE)).unwrap();
        }
        engine.close().unwrap();
        let mut image = if self.is_recovering { begin_catch_up(vfs.image()) } else { vfs.image() };
        image.files.retain(|name, _| !self.lacks_second_segment || Some(name) != second_segment.as_ref());
        self.groups.iter().for_each(|(group, replica)| replica.damage(&mut image, layout, *group));
        image
    }
}

/// Destroys all votes, and opens the store for a catch-up.
fn begin_catch_up(mut image: Image) -> Image {
    corrupt(&mut image, VOTE);
    let vfs = MemVfs::from_image(image);
    let (engine, _) =
        Engine::builder().options(small_chunks()).catch_up_after_loss(true).open_in(vfs.clone()).unwrap();
    assert!(engine.group(GroupId(1)).unwrap().recovering);
    engine.close().unwrap();
    vfs.image()
}
