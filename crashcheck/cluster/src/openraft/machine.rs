//! The state machine of the openraft application, which is kept in memory, and its snapshots.

use std::io::{self, Cursor, Read};
use std::sync::{Arc, Mutex};

use seawall_openraft::OwnSnapshots;
use seawall_testkit::state_machine::Application;
use serde::{Deserialize, Serialize};

use super::openraft::{EntryPayload, LogIdOptionExt};
use super::{Entry, LogId, Membership, Meta, Snapshots, meta_of, node_of};
use crate::application::Context;
use crate::config::SnapshotSource;
use crate::disk::Saved;
use crate::env::lock;
use crate::report::{Event, Kind};
use crate::state::{Members, State};

type Snapshot = (Meta, Cursor<Vec<u8>>);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) applied: Option<LogId>,
    pub(super) membership: Membership,
}

#[derive(Default)]
pub(super) struct Contents {
    position: Position,
    pub(super) state: State,
}

impl Contents {
    fn parse(group: u64, bytes: &[u8]) -> Self {
        let (position, rest) = postcard::take_from_bytes(bytes).expect("a snapshot was read back changed");
        Self { position, state: State::from_snapshot(group, rest) }
    }
}

pub(super) fn members_of(stored: &Membership) -> Members {
    let membership = stored.membership();
    let votes = |id| membership.voter_ids().any(|voter| voter == id);
    let mut parts =
        membership.get_joint_config().iter().map(|ids| ids.iter().copied().map(node_of).collect());
    Members {
        voters: parts.next_back().unwrap_or_default(),
        outgoing: parts.next_back().unwrap_or_default(),
        learners: membership.nodes().map(|(id, _)| *id).filter(|id| !votes(*id)).map(node_of).collect(),
    }
}

/// A group's snapshot in the application's own storage.
#[derive(Clone)]
pub(super) struct OwnStorage {
    pub(super) context: Arc<Context>,
    pub(super) group: u64,
}

impl OwnStorage {
    fn load(&self) -> Option<Snapshot> {
        let bytes = self.context.disk.saved(self.group)?.bytes;
        Some((meta_of(Contents::parse(self.group, &bytes).position), Cursor::new(bytes.to_vec())))
    }
}

impl OwnSnapshots<Meta> for OwnStorage {
    fn current(&self) -> io::Result<Option<(Meta, Box<dyn Read + Send>)>> {
        Ok(self.load().map(|(meta, content)| (meta, Box::new(content) as _)))
    }

    fn install(&self, meta: Meta, content: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        assert_eq!(meta, meta_of(Contents::parse(self.group, &bytes).position));
        self.context
            .disk
            .install(self.group, Saved { index: meta.last_log_id.next_index(), bytes: bytes.into() })
    }
}

#[derive(Clone)]
pub(super) struct Machine {
    own: OwnStorage,
    /// `None` if the application stores its snapshots itself.
    snapshots: Option<Snapshots>,
    pub(super) contents: Arc<Mutex<Contents>>,
}

impl Machine {
    /// Starts from the durable snapshot.
    pub(super) fn open(own: OwnStorage, snapshots: Option<Snapshots>) -> io::Result<Self> {
        let machine = Self { own, snapshots, contents: Arc::default() };
        machine.load()?.inspect(|(_, content)| machine.restore(content.get_ref()));
        Ok(machine)
    }

    fn load(&self) -> io::Result<Option<Snapshot>> {
        let Some(snapshots) = &self.snapshots else { return Ok(self.own.load()) };
        Ok(snapshots.load().map_err(io::Error::other)?.map(|(meta, content)| (meta, Cursor::new(content))))
    }

    fn save(&self, snapshots: &Snapshots, meta: &Meta, bytes: &[u8]) -> io::Result<bool> {
        // Only `save` retries a lack of file descriptors.
        let saved =
            if !self.own.context.disk.exposure().no_descriptors && self.own.context.node.is_multiple_of(2) {
                snapshots.save_with(meta, |out| out.write_all(bytes))
            } else {
                snapshots.save(meta, bytes)
            };
        saved.map_err(io::Error::other)
    }

    fn restore(&self, bytes: &[u8]) {
        let contents = Contents::parse(self.own.group, bytes);
        self.own.context.observe(self.own.group, contents.state, &members_of(&contents.position.membership));
        *lock(&self.contents) = contents;
    }

    fn serialize(&self) -> Snapshot {
        let Contents { position, state } = &*lock(&self.contents);
        let mut bytes = postcard::to_vec(position).expect("a position can be serialized");
        bytes.extend(state.to_snapshot(self.own.group, self.own.context.env.config.snapshot_bytes));
        (meta_of(position.clone()), Cursor::new(bytes))
    }
}

impl Application for Machine {
    type Entry = Entry;
    type Meta = Meta;
    type Data = Cursor<Vec<u8>>;

    fn applied(&self) -> io::Result<Meta> {
        Ok(meta_of(lock(&self.contents).position.clone()))
    }

    fn apply(&self, entry: Entry) {
        let OwnStorage { ref context, group } = self.own;
        let Contents { position, state } = &mut *lock(&self.contents);
        context.check_next_index(group, *state, entry.log_id.index + 1);
        position.applied = Some(entry.log_id);
        let mut checksum = 0;
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) if command.checksum() == command.proposed => {
                checksum = command.proposed
            }
            EntryPayload::Normal(command) => {
                context.fail(Kind::LostWrite, group, format_args!("{command} was changed"))
            }
            EntryPayload::Membership(members) => {
                position.membership = Membership::new(position.applied, members)
            }
        }
        *state = state.after(entry.log_id.leader_id.term, checksum);
        context.observe(group, *state, &members_of(&position.membership));
    }

    async fn build(&self) -> io::Result<Snapshot> {
        let (meta, content) = self.serialize();
        let bytes = content.get_ref().as_slice();
        if let Some(snapshots) = &self.snapshots {
            self.save(snapshots, &meta, bytes)?;
        } else {
            let saved = Saved { index: meta.last_log_id.next_index(), bytes: bytes.into() };
            self.own.context.disk.save(self.own.group, saved)?;
        }
        self.own.context.env.count(Event::SnapshotSaved);
        Ok((meta, content))
    }

    async fn install(&self, meta: &Meta, content: Self::Data) -> io::Result<()> {
        let env = &self.own.context.env;
        if let Some(snapshots) = &self.snapshots {
            self.save(snapshots, meta, content.get_ref())?;
        } else {
            if env.config.snapshots == SnapshotSource::Own {
                // The application's own disk is not in step with the store's.
                tokio::time::sleep(env.millis(5..80)).await;
            }
            self.own.install(meta.clone(), &mut content.get_ref().as_slice())?;
        }
        self.restore(content.get_ref());
        env.count(Event::SnapshotInstalled);
        Ok(())
    }

    fn current(&self) -> io::Result<Option<Snapshot>> {
        if self.own.context.env.config.snapshots == SnapshotSource::Live {
            return Ok(Some(self.serialize()).filter(|(meta, _)| meta.last_log_id.is_some()));
        }
        self.load()
    }

    async fn current_for_raft(&self) -> io::Result<Option<Snapshot>> {
        let is_stored = self.own.context.env.config.snapshots == SnapshotSource::Stored;
        let Some(snapshots) = self.snapshots.as_ref().filter(|_| is_stored) else { return self.current() };
        let stored = snapshots.load_or_rebuild(self.build()).await.map_err(io::Error::other)?;
        Ok(stored.map(|(meta, content)| (meta, Cursor::new(content))))
    }

    fn empty_snapshot(&self) -> io::Result<Self::Data> {
        Ok(Cursor::default())
    }
}
