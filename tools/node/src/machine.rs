//! The state machine: a map in memory, and snapshots that stay in the store and are sent in chunks.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use prost::Message;
use seawall_openraft::Parcel;
use seawall_openraft::v0_10::Snapshots;
use tokio::task::spawn_blocking;

use crate::kv::Map;
use crate::{Command, Outcome, Refusal, Types, lock};

/// The limit on what one read, or all transactions of one entry, return. It must be the same on all nodes.
pub(crate) const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// A token with this prefix continues with a node's id, a space and its address for clients.
pub(crate) const CLIENT_ADDRESS: &str = "client address ";
/// A token with this prefix continues with the revision to which a founding skips.
pub(crate) const REVISION_FLOOR: &str = "revision floor ";

pub(crate) type Snapshot = SnapshotOf<Types, Parcel>;

#[derive(Clone, Default)]
pub(crate) struct State {
    /// The last entry and the last membership that were applied.
    pub(crate) meta: SnapshotMetaOf<Types>,
    pub(crate) map: Map,
    /// In a snapshot they follow the map. Release ea81978 ignores them there, and does not write them.
    pub(crate) client_addresses: BTreeMap<u64, String>,
}

#[derive(Clone)]
pub(crate) struct Machine {
    snapshots: Snapshots<Types>,
    state: Arc<Mutex<State>>,
}

impl Machine {
    pub(crate) fn new(snapshots: Snapshots<Types>) -> Self {
        Self { snapshots, state: Arc::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Two states need not fit in memory, so this precedes a load. Reads are refused meanwhile, because nothing is applied.
    pub(crate) fn clear(&self) {
        *self.state() = State::default();
    }
}

impl State {
    fn note_client_address(&mut self, token: &str) {
        let published = token.strip_prefix(CLIENT_ADDRESS).and_then(|rest| rest.split_once(' '));
        self.client_addresses
            .extend(published.and_then(|(id, address)| Some((id.parse().ok()?, address.into()))));
    }

    fn execute(&mut self, transactions: Vec<bytes::Bytes>) -> Vec<Outcome> {
        let mut budget = MAX_RESPONSE_BYTES;
        let execute = |encoded: bytes::Bytes| {
            let txn = Message::decode(encoded).map_err(|_| Refusal::Malformed)?;
            Ok(self.map.execute(&txn, &mut budget)?.encode_to_vec().into())
        };
        transactions.into_iter().map(execute).collect()
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Parcel;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.state().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state();
            state.meta.last_log_id = Some(entry.log_id);
            let outcomes = match entry.payload {
                EntryPayload::Normal(Command::Transactions(transactions)) => state.execute(transactions),
                EntryPayload::Normal(Command::Token(token)) => {
                    state.note_client_address(&token);
                    if let Some(Ok(floor)) = token.strip_prefix(REVISION_FLOOR).map(str::parse) {
                        state.map.skip_revisions(floor);
                    }
                    Vec::new()
                }
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Membership(members) => {
                    state.client_addresses.retain(|id, _| members.get_node(id).is_some());
                    state.meta.last_membership =
                        StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                    Vec::new()
                }
            };
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    /// The adapter has stored the snapshot before this call.
    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, _: Parcel) -> io::Result<()> {
        self.clear();
        let transfer = self.snapshots.transfer();
        let read = move || -> io::Result<State> {
            let Some((meta, mut reader)) = transfer.reader()? else { return Ok(State::default()) };
            let map = Map::read_from(&mut reader)?;
            let mut rest = Vec::new();
            reader.read_to_end(&mut rest)?;
            Ok(State { meta, map, client_addresses: postcard::from_bytes(&rest).unwrap_or_default() })
        };
        *self.state() = spawn_blocking(read).await??;
        Ok(())
    }

    /// The adapter answers with the stored snapshot.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Parcel;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let State { meta, map, client_addresses } = self.state().clone();
        let write = move |out: &mut dyn Write| {
            let mut out = BufWriter::new(out);
            map.write_to(&mut out)?;
            out.write_all(&postcard::to_vec(&client_addresses).map_err(io::Error::other)?)?;
            out.flush()
        };
        let snapshots = self.snapshots.clone();
        spawn_blocking(move || snapshots.save_with(&meta, write)).await??;
        let (meta, snapshot) = self
            .snapshots
            .transfer()
            .current()?
            .ok_or_else(|| io::Error::other("the new snapshot is missing"))?;
        Ok(Snapshot { meta, snapshot })
    }
}
