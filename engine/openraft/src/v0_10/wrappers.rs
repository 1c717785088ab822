//! The builder and the wrappers, in openraft 0.10's traits.

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::task::{Poll, ready};

use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft_0_10::base::{BoxFuture, BoxStream};
use openraft_0_10::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft_0_10::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft_0_10::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft_0_10::storage::{EntryResponder, RaftStateMachine};
use openraft_0_10::type_config::TypeConfigExt;
use openraft_0_10::type_config::alias::{LogIdOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft_0_10::{Config, OptionalSend, OptionalSync, Raft, RaftSnapshotBuilder};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use tokio::sync::oneshot;

use super::changed::{AppendReply, InitialMembers, StreamReply};
use super::types::{Of, position};
use super::{AnyConfig, Log, Meta, Snapshots, decode_meta, header};
use crate::door::builder::{Source, define_builder, define_start};
use crate::door::keeper::Keeper;
use crate::door::machine::Calls;
use crate::door::network::{Client, Gate, Network};
use crate::door::storage::{Header, Storage};
use crate::group::{Id, io_error};
use crate::supervisor::handle::Handle;
use crate::supervisor::start::{Watching, early_end, watching};
use crate::{Codec, Intent, Machine, Node, OwnSnapshots, Supervisor, entries};

define_builder!(AnyConfig);

impl<C: AnyConfig, V: Vfs> Builder<C, V> {
    /// Opens the store with a [`Supervisor`], whose `start` then starts Raft. `command` must build a command that contains the
    /// given string and changes nothing that matters: a node commits such tokens to learn that it has caught up.
    ///
    /// # Errors
    /// If the directory does not fit the [intent](Self::intent), or the store cannot be opened. The source is the
    /// [`seawall::Error`].
    #[expect(
        clippy::type_complexity,
        reason = "applications name this type, so the documentation shows all of it"
    )]
    pub fn supervise<M: RaftStateMachine<C>>(
        self,
        command: fn(String) -> C::D,
    ) -> io::Result<Supervisor<Raft<C, Machine<M, V>>, V>> {
        self.open_supervisor(command)
    }
}

/// # Starting openraft 0.10
impl<C: AnyConfig, M: RaftStateMachine<C>, V: Vfs> Supervisor<Raft<C, Machine<M, V>>, V>
where
    BTreeMap<C::NodeId, C::Node>: Into<InitialMembers<C>>,
{
    define_start!(
        Raft<C, Machine<M, V>>,
        [],
        [RaftNetworkFactory<C, Network: RaftNetworkV2<C, SnapshotData = M::SnapshotData>>]
    );
}

fn spawn<C: AnyConfig>(task: impl Future<Output = ()> + OptionalSend + 'static) {
    drop(C::spawn(task));
}

impl<C: AnyConfig, M: RaftStateMachine<C>> Calls<M> for Of<C> {
    type Data = M::SnapshotData;

    async fn applied(machine: &mut M) -> io::Result<Option<Id>> {
        Ok(machine.applied_state().await?.0.as_ref().map(position::<C>))
    }

    async fn install(machine: &mut M, meta: &[u8], data: Self::Data) -> io::Result<()> {
        machine.install_snapshot(&decode_meta(meta)?, data).await
    }

    async fn build<V: Vfs>(machine: &mut M, storage: &Storage<V>) -> io::Result<(Header, Self::Data)> {
        let builder = machine.try_create_snapshot_builder(true).await;
        let mut builder = builder.ok_or_else(|| io::Error::other("the state machine builds no snapshot"))?;
        let built = builder.build_snapshot().await?;
        Ok((header::<C, V>(&storage.log.engine, &built.meta)?, built.snapshot))
    }
}

impl<C: AnyConfig, B: RaftSnapshotBuilder<C>, V: Vfs> RaftSnapshotBuilder<C> for Machine<B, V> {
    type SnapshotData = B::SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, B::SnapshotData>> {
        let attempt = self.storage.attempt();
        let built = match B::build_snapshot(self).await {
            Ok(built) => built,
            Err(error) => {
                let (meta, snapshot) = self.storage.outlast_full_disk(attempt).await.ok_or(error)?;
                return Ok(SnapshotOf::<C, _> { meta: decode_meta(&meta)?, snapshot });
            }
        };
        let header = header::<C, V>(&self.storage.log.engine, &built.meta)?;
        let snapshot = self.storage.save(header, built.snapshot).await?;
        Ok(SnapshotOf::<C, _> { meta: built.meta, snapshot })
    }
}

impl<C: AnyConfig, M: RaftStateMachine<C>, V: Vfs> RaftStateMachine<C> for Machine<M, V> {
    type SnapshotData = M::SnapshotData;
    type SnapshotBuilder = Machine<M::SnapshotBuilder, V>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        M::applied_state(self).await
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        // A failed read of the log ends the stream instead, so that it does not look like a change that has failed halfway.
        let mut read = Ok(());
        let readable = stream::poll_fn(|context| {
            let next = if read.is_ok() { ready!(entries.poll_next_unpin(context)) } else { None };
            Poll::Ready(next.and_then(|entry| entry.map_err(|error| read = Err(error)).ok()).map(Ok))
        });
        self.is_changing = true;
        M::apply(self, readable).await?;
        self.is_changing = false;
        read
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        let builder = M::try_create_snapshot_builder(self, force).await?;
        Some(Machine::new(builder, self.storage.clone(), None))
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Machine::new(M::get_snapshot_builder(self).await, self.storage.clone(), None)
    }

    async fn install_snapshot(&mut self, meta: &Meta<C>, data: M::SnapshotData) -> io::Result<()> {
        let data = self.storage.save(header::<C, V>(&self.storage.log.engine, meta)?, data).await?;
        self.is_changing = true;
        M::install_snapshot(self, meta, data).await?;
        self.is_changing = false;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, M::SnapshotData>>> {
        if self.storage.snapshots.is_none() {
            return M::get_current_snapshot(self).await;
        }
        let Some((meta, snapshot)) = self.current::<Of<C>>().await? else { return Ok(None) };
        Ok(Some(SnapshotOf::<C, _> { meta: decode_meta(&meta)?, snapshot }))
    }
}

impl<C, N, SM, V, Call, F> RaftNetworkFactory<C> for Network<N, Raft<C, SM>, V, Call>
where
    C: AnyConfig,
    N: RaftNetworkFactory<C, Network: RaftNetworkV2<C>>,
    SM: RaftStateMachine<C>,
    V: Vfs,
    Call: Fn(C::NodeId, C::Node, Vec<u8>) -> F + OptionalSend + OptionalSync + 'static,
    F: Future<Output = io::Result<Vec<u8>>> + OptionalSend + 'static,
{
    type Network = Client<N::Network, Raft<C, SM>, V, Call>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        let inner = self.inner.new_client(target.clone(), node).await;
        self.client(inner, target, node)
    }

    async fn new_heartbeat_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        let inner = self.inner.new_heartbeat_client(target.clone(), node).await;
        self.client(inner, target, node)
    }

    async fn new_snapshot_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        let inner = self.inner.new_snapshot_client(target.clone(), node).await;
        self.client(inner, target, node)
    }
}

/// Passes if Raft may call the peer. The error makes openraft back off.
async fn check<C, SM, V: Vfs, Call, F>(gate: Arc<Gate<Raft<C, SM>, V, Call>>) -> Result<(), Unreachable<C>>
where
    C: AnyConfig,
    SM: RaftStateMachine<C>,
    Call: Fn(C::NodeId, C::Node, Vec<u8>) -> F + OptionalSend + OptionalSync + 'static,
    F: Future<Output = io::Result<Vec<u8>>> + OptionalSend + 'static,
{
    let Some((task, result)) = gate.due_check().await else { return Ok(()) };
    spawn::<C>(task);
    result.await.map_err(io::Error::other).flatten().map_err(|error| Unreachable::new(&error))
}

type Sent<T, C> = Result<T, RPCError<C>>;

impl<C, N, SM, V, Call, F> RaftNetworkV2<C> for Client<N, Raft<C, SM>, V, Call>
where
    C: AnyConfig,
    N: RaftNetworkV2<C>,
    SM: RaftStateMachine<C>,
    V: Vfs,
    Call: Fn(C::NodeId, C::Node, Vec<u8>) -> F + OptionalSend + OptionalSync + 'static,
    F: Future<Output = io::Result<Vec<u8>>> + OptionalSend + 'static,
{
    type SnapshotData = N::SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Sent<AppendReply<C>, C> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.append_entries(rpc, option).await)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Sent<BoxStream<'s, Sent<StreamReply<C>, C>>, C>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        let Self { inner, gate } = self;
        // A stream stays open while the cluster is idle, so each request needs the check. A refusal ends it with an error.
        let (refusal, refused) = oneshot::channel();
        let checked =
            stream::unfold((input, gate.clone(), refusal), |(mut input, gate, refusal)| async move {
                let request = input.next().await?;
                match check(gate.clone()).await {
                    Ok(()) => Some((request, (input, gate, refusal))),
                    Err(error) => refusal.send(error).ok().and(None),
                }
            });
        let checked: BoxStream<'static, _> = Box::pin(checked.fuse());
        Box::pin(async move {
            let replies = inner.stream_append(checked, option).await.or_else(|e| gate.note(Err(e)))?;
            let last =
                stream::once(async { refused.now_or_never()?.ok().map(|error| Err(RPCError::from(error))) });
            let replies =
                replies.map(move |reply| gate.note(reply)).chain(last.filter_map(std::future::ready));
            Ok(Box::pin(replies) as BoxStream<'s, _>)
        })
    }

    async fn vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Sent<VoteResponse<C>, C> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.vote(rpc, option).await)
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Sent<VoteResponse<C>, C> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.pre_vote(rpc, option).await)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, N::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.full_snapshot(vote, snapshot, cancel, option).await)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Sent<TransferLeaderResponse<C>, C> {
        check(self.gate.clone()).await?;
        self.gate.note(self.inner.transfer_leader(rpc, option).await)
    }

    fn backoff(&self) -> Option<Backoff> {
        self.inner.backoff()
    }
}
