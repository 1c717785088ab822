//! A history in which each position has one record, so that the state at any of them can be made again.

use std::io::{Read, Write};

use anyhow::{Result, ensure};
use seawall::vfs::Vfs;
use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Digest, Driver, Engine, Entry, GroupId, Index, Options, Store, Vote};

const GROUP: GroupId = GroupId(1);

/// A snapshot is published at each multiple of `round`.
#[derive(Clone, Copy)]
pub(crate) struct History {
    pub round: u64,
    pub segment_bytes: u64,
}

impl History {
    pub(crate) fn create_options(self, node: u64) -> CreateOptions {
        CreateOptions {
            segment_bytes: self.segment_bytes,
            first_segment_bytes: self.segment_bytes,
            unit: 512,
            ..CreateOptions::new(1, node)
        }
    }

    /// Writes the records up to a position.
    pub(crate) fn run_to<V: Vfs>(self, engine: &Engine<V>, end: u64) -> Result<()> {
        for position in engine.status().durable.0 + 1..=end {
            let Ok(group) = engine.group(GROUP) else {
                engine.create_group(GROUP)?;
                continue;
            };
            let (last, term, mut random) =
                (group.last, 1 + position / self.round, fastrand::Rng::with_seed(position));
            let mut bytes = |len| (0..len).map(|_| random.u8(..)).collect::<Vec<_>>();
            match position % self.round {
                0 => {
                    let mut writer = engine.snapshot_writer(GROUP, last, b"members")?;
                    writer.write_all(&bytes(self.segment_bytes / 16))?;
                    writer.publish()?;
                }
                1 => engine.compact_prefix(GROUP, Index(last.index.0 - 2))?,
                2 => engine.save_vote(GROUP, Vote::new(term, 0, []))?,
                6 => engine.truncate_suffix(GROUP, last.index)?,
                8 => engine.commit(GROUP, last.index)?,
                _ => engine.append(GROUP, &[Entry::command(last.index.0 + 1, term, bytes(3_000))])?,
            }
        }
        Ok(())
    }

    /// The digest at each of these positions, which ascend, of a store that was never killed, pinned or archived.
    pub(crate) fn digests(self, positions: impl IntoIterator<Item = u64>) -> Result<Vec<Digest>> {
        let vfs = MemVfs::new();
        Engine::create_in(&vfs, &self.create_options(1))?;
        let (engine, _) =
            Engine::open_in(vfs.clone(), Options { driver: Driver::Caller, ..Options::default() })?;
        positions
            .into_iter()
            .map(|end| self.run_to(&engine, end).and_then(|()| digest(vfs.clone())))
            .collect()
    }
}

/// A hash of all that a store holds.
pub(crate) fn digest<V: Vfs>(vfs: V) -> Result<Digest> {
    let (store, report) = Store::open_read_only_in(vfs)?;
    ensure!(!report.is_alarm(), "{report}");
    let group = store.group(GROUP)?;
    let mut all = format!("{:?}", (report.position, group.purged, group.commit, &group.vote)).into_bytes();
    for entry in store.read(GROUP, group.first..group.last.index.next(), u64::MAX)? {
        write!(all, "{} {}", entry.id, Digest::of(&entry.data))?;
    }
    if group.snapshot.is_some() {
        store.snapshot_reader(GROUP)?.read_to_end(&mut all)?;
    }
    Ok(Digest::of(&all))
}
