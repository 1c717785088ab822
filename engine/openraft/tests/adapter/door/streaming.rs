//! A single node whose state machine streams its snapshots.

use std::io;
use std::sync::{Arc, Mutex};

use seawall::vfs::mem::MemVfs;
use seawall_openraft::v0_10::{Builder, Snapshots};
use seawall_openraft::{Intent, Machine, Supervisor};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::noise;
use seawall_testkit::state_machine::{Application, StateMachine};
use tokio::time::sleep;

use super::nodes::{PATIENCE, config, members, open_store};
use super::openraft::errors::{ReplicationClosed, StreamingError};
use super::openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use super::openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use super::openraft::type_config::alias::{SnapshotOf, VoteOf};
use super::openraft::{self, BasicNode, EntryPayload};
use super::{Entry, Membership, Meta, Sent, Types};

type Parcel = seawall_openraft::Parcel<MemVfs>;
type Raft = openraft::Raft<Types, Machine<StateMachine<Draining>, MemVfs>>;

/// A state machine whose snapshot builder gives up its content, as one with an iterator does.
#[derive(Clone)]
struct Draining {
    meta: Arc<Mutex<Meta>>,
    content: Arc<Mutex<Vec<u8>>>,
    snapshots: Snapshots<Types, MemVfs>,
}

impl Application for Draining {
    type Entry = Entry;
    type Meta = Meta;
    type Data = Parcel;

    fn applied(&self) -> io::Result<Meta> {
        Ok(self.meta.lock().unwrap().clone())
    }

    fn apply(&self, entry: Entry) {
        let mut meta = self.meta.lock().unwrap();
        meta.last_log_id = Some(entry.log_id);
        if let EntryPayload::Membership(members) = entry.payload {
            meta.last_membership = Membership::new(meta.last_log_id, members);
        }
    }

    async fn build(&self) -> io::Result<(Meta, Parcel)> {
        let content = std::mem::take(&mut *self.content.lock().unwrap());
        self.snapshots.save_with(&self.applied()?, |out| out.write_all(&content))?;
        Ok(self.snapshots.transfer().current()?.unwrap())
    }

    async fn install(&self, _: &Meta, _: Parcel) -> io::Result<()> {
        unreachable!("the node has no peer, and does not restart")
    }

    fn current(&self) -> io::Result<Option<(Meta, Parcel)>> {
        Ok(None)
    }
}

struct NoPeers;

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &BasicNode) -> Self {
        Self
    }
}

impl RaftNetworkV2<Types> for NoPeers {
    type SnapshotData = Parcel;

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendResult<Types>> {
        unreachable!()
    }

    async fn vote(&mut self, _: VoteRequest<Types>, _: RPCOption) -> Sent<VoteResponse<Types>> {
        unreachable!()
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, Parcel>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!()
    }
}

#[tokio::test(start_paused = true)]
async fn a_streamed_snapshot_that_does_not_fit_is_stored_whole_later() {
    let disk = MemVfs::new();
    let content = noise(1, 800_000);
    let builder = Builder::<Types, _>::in_store(&open_store(&disk, 1, Intent::Auto), 1, 1);
    let supervisor: Supervisor<Raft, _> =
        builder.first_members(members(&[1])).supervise(|token| token).unwrap();
    let snapshots = supervisor.snapshots().unwrap();
    let machine = Draining {
        meta: Arc::default(),
        content: Arc::new(content.clone().into()),
        snapshots: snapshots.clone(),
    };
    let call = |_, _, _| std::future::pending();
    let (raft, _ended) = supervisor.start(config(1), NoPeers, StateMachine(machine), call).await.unwrap();
    raft.wait(Some(PATIENCE)).applied_index_at_least(Some(1), "an election").await.unwrap();

    disk.set_capacity(Some(disk.leave_free(8)));
    raft.trigger().snapshot().await.unwrap();
    sleep(PATIENCE).await;
    disk.set_capacity(None);
    raft.wait(Some(PATIENCE)).metrics(|it| it.purged.is_some(), "a purge").await.unwrap();
    let (_, mut reader) = snapshots.transfer().reader().unwrap().unwrap();
    let mut stored = Vec::new();
    io::copy(&mut reader, &mut stored).unwrap();
    assert!(stored == content, "{} of {} bytes", stored.len(), content.len());
}
