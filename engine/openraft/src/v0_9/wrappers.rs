//! The builder and the wrappers, in openraft 0.9's traits.
#![allow(
    deprecated,
    reason = "`install_snapshot` is deprecated only with the feature `generic-snapshot-data`"
)]

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use openraft_0_9::error::{
    Fatal, Infallible, InstallSnapshotError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft_0_9::impls::OneshotResponder;
use openraft_0_9::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft_0_9::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft_0_9::storage::RaftStateMachine;
use openraft_0_9::{
    AsyncRuntime, Config, LogId, OptionalSend, OptionalSync, Raft, RaftSnapshotBuilder, RaftTypeConfig,
    Snapshot, StoredMembership, Vote,
};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;

use super::ids::{Of, decode_meta, position};
use super::{Failure, Log, Meta, Snapshots, header, load_failed, save_failed};
use crate::door::builder::{Source, define_builder, define_start};
use crate::door::keeper::Keeper;
use crate::door::machine::Calls;
use crate::door::network::{Client, Gate, Network};
use crate::door::storage::{Header, Storage};
use crate::group::{Id, io_error};
use crate::supervisor::handle::Handle;
use crate::supervisor::start::{Watching, early_end, watching};
use crate::{Codec, Intent, Machine, Node, OwnSnapshots, Supervisor, entries};

define_builder!(RaftTypeConfig);

impl<C: RaftTypeConfig<Responder = OneshotResponder<C>>, V: Vfs> Builder<C, V> {
    /// Opens the store with a [`Supervisor`], whose `start` then starts Raft. `command` must build a command that contains the
    /// given string and changes nothing that matters: a node commits such tokens to learn that it has caught up.
    ///
    /// # Errors
    /// If the directory does not fit the [intent](Self::intent), or the store cannot be opened. The source is the
    /// [`seawall::Error`].
    pub fn supervise(self, command: fn(String) -> C::D) -> io::Result<Supervisor<Raft<C>, V>> {
        self.open_supervisor(command)
    }
}

/// # Starting openraft 0.9
impl<C: RaftTypeConfig<Responder = OneshotResponder<C>>, V: Vfs> Supervisor<Raft<C>, V> {
    define_start!(Raft<C>, [M: RaftStateMachine<C>,], [RaftNetworkFactory<C>]);
}

fn spawn<C: RaftTypeConfig>(task: impl Future<Output = ()> + OptionalSend + 'static) {
    drop(C::AsyncRuntime::spawn(task));
}

/// A node id need not be `Send`, so only the text is kept.
fn as_io_error(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C>> Calls<M> for Of<C> {
    type Data = C::SnapshotData;

    async fn applied(machine: &mut M) -> io::Result<Option<Id>> {
        Ok(machine.applied_state().await.map_err(as_io_error)?.0.as_ref().map(position))
    }

    async fn install(machine: &mut M, meta: &[u8], data: Self::Data) -> io::Result<()> {
        machine.install_snapshot(&decode_meta(meta)?, Box::new(data)).await.map_err(as_io_error)
    }

    async fn build<V: Vfs>(machine: &mut M, storage: &Storage<V>) -> io::Result<(Header, Self::Data)> {
        let built = machine.get_snapshot_builder().await.build_snapshot().await.map_err(as_io_error)?;
        Ok((header::<C, V>(&storage.log.engine, &built.meta)?, *built.snapshot))
    }
}

async fn save<C: RaftTypeConfig, V: Vfs>(
    storage: &Storage<V>,
    meta: &Meta<C>,
    data: C::SnapshotData,
) -> Result<Box<C::SnapshotData>, Failure<C>> {
    let failed = |e| save_failed::<C>(meta, e);
    let header = header::<C, V>(&storage.log.engine, meta).map_err(failed)?;
    storage.save(header, data).await.map(Box::new).map_err(failed)
}

impl<C: RaftTypeConfig, B: RaftSnapshotBuilder<C>, V: Vfs> RaftSnapshotBuilder<C> for Machine<B, V> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<C>, Failure<C>> {
        let attempt = self.storage.attempt();
        let Snapshot { meta, snapshot } = match B::build_snapshot(self).await {
            Ok(built) => built,
            Err(error) => {
                let (meta, data) = self.storage.outlast_full_disk(attempt).await.ok_or(error)?;
                return Ok(Snapshot {
                    meta: decode_meta(&meta).map_err(load_failed)?,
                    snapshot: Box::new(data),
                });
            }
        };
        let snapshot = save::<C, V>(&self.storage, &meta, *snapshot).await?;
        Ok(Snapshot { meta, snapshot })
    }
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C>, V: Vfs> RaftStateMachine<C> for Machine<M, V> {
    type SnapshotBuilder = Machine<M::SnapshotBuilder, V>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<C::NodeId>>, StoredMembership<C::NodeId, C::Node>), Failure<C>> {
        M::applied_state(self).await
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<C::R>, Failure<C>>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.is_changing = true;
        let responses = M::apply(self, entries).await?;
        self.is_changing = false;
        Ok(responses)
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Machine::new(M::get_snapshot_builder(self).await, self.storage.clone(), None)
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<C::SnapshotData>, Failure<C>> {
        M::begin_receiving_snapshot(self).await
    }

    async fn install_snapshot(
        &mut self,
        meta: &Meta<C>,
        data: Box<C::SnapshotData>,
    ) -> Result<(), Failure<C>> {
        let data = save::<C, V>(&self.storage, meta, *data).await?;
        self.is_changing = true;
        M::install_snapshot(self, meta, data).await?;
        self.is_changing = false;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<C>>, Failure<C>> {
        if self.storage.snapshots.is_none() {
            return M::get_current_snapshot(self).await;
        }
        let Some((meta, data)) = self.current::<Of<C>>().await.map_err(load_failed)? else { return Ok(None) };
        Ok(Some(Snapshot { meta: decode_meta(&meta).map_err(load_failed)?, snapshot: Box::new(data) }))
    }
}

impl<C, N, V, Call, F> RaftNetworkFactory<C> for Network<N, Raft<C>, V, Call>
where
    C: RaftTypeConfig<Responder = OneshotResponder<C>>,
    N: RaftNetworkFactory<C>,
    V: Vfs,
    Call: Fn(C::NodeId, C::Node, Vec<u8>) -> F + OptionalSend + OptionalSync + 'static,
    F: Future<Output = io::Result<Vec<u8>>> + OptionalSend + 'static,
{
    type Network = Client<N::Network, Raft<C>, V, Call>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        let inner = self.inner.new_client(target.clone(), node).await;
        self.client(inner, target, node)
    }
}

/// Passes if Raft may call the peer. The error makes openraft back off.
async fn check<C, V: Vfs, Call, F>(gate: Arc<Gate<Raft<C>, V, Call>>) -> Result<(), Unreachable>
where
    C: RaftTypeConfig<Responder = OneshotResponder<C>>,
    Call: Fn(C::NodeId, C::Node, Vec<u8>) -> F + OptionalSend + OptionalSync + 'static,
    F: Future<Output = io::Result<Vec<u8>>> + OptionalSend + 'static,
{
    let Some((task, result)) = gate.due_check().await else { return Ok(()) };
    spawn::<C>(task);
    result.await.map_err(io::Error::other).flatten().map_err(|error| Unreachable::new(&error))
}

type NodeId<C> = <C as RaftTypeConfig>::NodeId;
type Sent<T, C, E = Infallible> =
    Result<T, RPCError<NodeId<C>, <C as RaftTypeConfig>::Node, RaftError<NodeId<C>, E>>>;

impl<C, N, V, Call, F> RaftNetwork<C> for Client<N, Raft<C>, V, Call>
where
    C: RaftTypeConfig<Responder = OneshotResponder<C>>,
    N: RaftNetwork<C>,
    V: Vfs,
    Call: Fn(C::NodeId, C::Node, Vec<u8>) -> F + OptionalSend + OptionalSync + 'static,
    F: Future<Output = io::Result<Vec<u8>>> + OptionalSend + 'static,
{
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Sent<AppendEntriesResponse<C::NodeId>, C> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.append_entries(rpc, option).await)
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<C>,
        option: RPCOption,
    ) -> Sent<InstallSnapshotResponse<C::NodeId>, C, InstallSnapshotError> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.install_snapshot(rpc, option).await)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C::NodeId>,
        option: RPCOption,
    ) -> Sent<VoteResponse<C::NodeId>, C> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.vote(rpc, option).await)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C::NodeId>, StreamingError<C, Fatal<C::NodeId>>> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.full_snapshot(vote, snapshot, cancel, option).await)
    }

    fn backoff(&self) -> Backoff {
        self.inner.backoff()
    }
}
