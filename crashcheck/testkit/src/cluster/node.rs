//! The parts of a node that read the same with both versions of openraft, but have different types.

/// Defines `VERSION` and `KeyValues` for the `openraft` in scope. `$borrow` is the method that reads its metrics,
/// and `$append_reply` makes the result of an append serializable.
macro_rules! define_node {
    ($borrow:ident, $append_reply:path) => {
        use std::collections::BTreeMap;
        use std::sync::Arc;

        use anyhow::Result;
        use futures_util::future::BoxFuture;
        use openraft::{BasicNode, Config, EntryPayload, LogIdOptionExt, SnapshotPolicy};
        use seawall_openraft::Node;

        use super::machine::Machine;
        use super::network::{Link, decode, encode};
        use super::{ALL, Call, GROUP, Network, Peer, Progress, Server, Set, Setup, Version};
        use crate::state_machine::{Application, StateMachine};

        pub(crate) const VERSION: Version = Version {
            start: |setup| Box::pin(start(setup)),
            catch_up: |store, leader| Box::pin(catch_up(store, leader)),
        };

        #[derive(Clone)]
        struct KeyValues(Machine<Meta>, Snapshots<Types>);

        impl Application for KeyValues {
            type Entry = Entry;
            type Meta = Meta;
            type Data = Parcel;

            fn applied(&self) -> io::Result<Meta> {
                Ok(self.0.state().0.clone())
            }

            fn apply(&self, entry: Entry) {
                let (meta, data) = &mut *self.0.state();
                meta.last_log_id = Some(entry.log_id);
                match entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Normal(set) => data.apply(set),
                    EntryPayload::Membership(m) => {
                        meta.last_membership = Membership::new(Some(entry.log_id), m)
                    }
                }
            }

            async fn build(&self) -> io::Result<(Meta, Parcel)> {
                let snapshots = self.1.clone();
                self.0
                    .build(move |meta, write| snapshots.save_with(meta, write).map_err(io::Error::other))
                    .await
            }

            async fn install(&self, _: &Meta, _: Parcel) -> io::Result<()> {
                self.0.load().await
            }

            fn current(&self) -> io::Result<Option<(Meta, Parcel)>> {
                self.0.transfer.current()
            }
        }

        impl openraft::RaftNetworkFactory<Types> for Network {
            type Network = Link;

            async fn new_client(&mut self, to: u64, _: &BasicNode) -> Link {
                Link(self.clone(), to)
            }
        }

        struct Running {
            raft: Raft,
            log: Log<Types>,
            machine: Machine<Meta>,
        }

        async fn start(
            Setup { store, network, timeouts, manual, padding_mib }: Setup,
        ) -> Result<Arc<dyn Server>> {
            let [heartbeat_interval, election_timeout_min, election_timeout_max] = timeouts;
            let mut config = Config {
                heartbeat_interval,
                election_timeout_min,
                election_timeout_max,
                ..Config::default()
            };
            if manual {
                (config.enable_elect, config.snapshot_policy) = (false, SnapshotPolicy::Never);
                config.max_in_snapshot_log_to_keep = 0;
            }
            let id = store.engine().identity().node;
            let create = |snapshots: Snapshots<Types>| {
                StateMachine(KeyValues(Machine::new(snapshots.transfer(), padding_mib), snapshots))
            };
            let (log, state_machine) = Builder::in_store(&store, GROUP, id).open_with(create).await?;
            let machine = state_machine.0.0.clone();
            let raft = Raft::new(id, config.validate()?.into(), network, log.clone(), state_machine).await?;
            Ok(Arc::new(Running { raft, log, machine }))
        }

        async fn catch_up(store: Node, leader: Peer) -> Result<()> {
            Ok(Log::<Types>::open(&store, GROUP)?.rejoin(leader.transport(|| Call::Rejoin)).await?)
        }

        impl Running {
            fn progress(&self) -> Progress {
                let metrics = self.raft.metrics().$borrow().clone();
                Progress {
                    commands: self.machine.state().1.commands,
                    applied: metrics.last_applied.next_index(),
                    snapshot: metrics.snapshot.next_index(),
                    purged: metrics.purged.next_index(),
                    failure: metrics.running_state.err().map(|e| e.to_string()),
                }
            }
        }

        impl Server for Running {
            fn answer(&self, call: Call, body: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
                let (raft, transfer) = (&self.raft, &self.machine.transfer);
                Box::pin(async move {
                    Ok(match call {
                        Call::Append => {
                            encode(&$append_reply(raft.append_entries(decode(&body[..])?).await?))
                        }
                        Call::Vote => encode(&raft.vote(decode(&body[..])?).await?),
                        Call::Transfer => {
                            let install = |vote, meta, parcel| {
                                raft.install_full_snapshot(vote, snapshot((meta, parcel)))
                            };
                            transfer.serve(body, install).await
                        }
                        Call::Rejoin => {
                            let commit = |value| async move {
                                let written = raft.client_write(Set { key: "rejoin".into(), value }).await;
                                written.map(|written| written.log_id.index)
                            };
                            self.log.serve(body, commit).await
                        }
                        Call::Initialize => encode(
                            &raft
                                .initialize(BTreeMap::from(ALL.map(|id| (id, BasicNode::default()))))
                                .await?,
                        ),
                        Call::Write(set) => encode(&raft.client_write(set).await?.log_id.index),
                        Call::Values => encode(&self.machine.state().1.values),
                        Call::Progress => encode(&self.progress()),
                        Call::Snapshot => encode(&raft.trigger().snapshot().await?),
                        Call::Purge(index) => encode(&raft.trigger().purge_log(index).await?),
                        Call::Shutdown => encode(&raft.shutdown().await?),
                    }?)
                })
            }
        }
    };
}
pub(crate) use define_node;
