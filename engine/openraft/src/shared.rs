//! The API that `v0_9` and `v0_10` have in common.
//!
//! The logic is generic, and lives in [`Group`](crate::group::Group). These macros define only the documented types and
//! methods that forward to it, because each version needs its own, with its own bound `$Config` and error type.
//!
//! Names resolve in the calling module, which supplies what differs:
//!
//! | name | meaning |
//! | --- | --- |
//! | `Of<C>` | the [`Types`](crate::entries::Types) of a configuration |
//! | `Meta<C>`, `header`, `decode_meta` | a snapshot's metadata, and its conversion to and from the stored form |
//! | `fallible![T]` | the result of a storage call |
//! | `write_failed`, `save_failed`, `load_failed` | convert an `io::Error` to the error of that result |
//! | `membership_entry` | builds the entry that founds a cluster |

/// Defines `Log`.
macro_rules! define_log {
    ($Config:ident) => {
        /// The log storage of one Raft group.
        ///
        /// A clone is the same log. Keep one to repair the group after openraft has stopped.
        #[derive(Clone)]
        pub struct Log<C, V: Vfs = OsVfs> {
            group: Arc<Group<V>>,
            config: PhantomData<fn() -> C>,
        }

        impl<C: $Config, V: Vfs> Log<C, V> {
            /// Opens the log of a group with the default codec, and creates it if it is new. A migration and a founding need
            /// this, whereas a node uses the [`Builder`].
            ///
            /// # Errors
            /// - [`seawall::Error::WrongEncoding`] if it was written with another codec or kind of node id. Nothing is changed.
            /// - [`seawall::Error::GroupInUse`] while another `Log` of the group or one of its readers exists.
            /// - [`seawall::Error::InvalidOption`] if `group` is 2^63 or more, or the store was opened with an id of another
            ///   type than `NodeId`.
            /// - Any error of a write.
            pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
                Ok(Self { group: entries::open::<Of<C>, V>(node, group, None)?, config: PhantomData })
            }

            /// Like [`Log::open`], with the application's own codec. A log keeps the codec that it was created with.
            ///
            /// # Errors
            /// As [`Log::open`]. The codec is also wrong if it cannot decode the last intact entry.
            pub fn open_with(
                node: &Node<V>,
                group: u64,
                codec: impl Codec<C::Entry>,
            ) -> seawall::Result<Self> {
                Ok(Self {
                    group: entries::open::<Of<C>, V>(node, group, Some(Box::new(codec)))?,
                    config: PhantomData,
                })
            }

            /// The store that holds this log, for its status and to close it.
            #[must_use]
            pub fn store(&self) -> Node<V> {
                Node { engine: self.group.engine.clone(), id: self.group.node_ids.own.clone() }
            }

            /// The application's own records, which can be written atomically with this log.
            #[must_use]
            pub fn records(&self) -> Records<V> {
                Records(self.group.clone())
            }
        }

        /// # Manual recovery
        ///
        /// A [`Supervisor`](crate::Supervisor) does all this by itself.
        impl<C: $Config, V: Vfs> Log<C, V> {
            /// Lets a replacement catch up with a peer, which answers with [`Log::serve`]. For any other store it returns at once,
            /// so call it at every start. It may store the peer's snapshot, so load the state machine only afterwards.
            ///
            /// # Errors
            /// If the transport, the peer or a write fails, if the peer belongs to another cluster or group, or if an entry might
            /// not arrive unchanged. Call it again, with any peer, to resume.
            pub async fn rejoin(&self, peer: impl Transport) -> io::Result<()> {
                self.group.rejoin::<Of<C>>(peer, crate::peer::Pace::AtOnce).await
            }

            /// Repairs all [known corruption](Log::lost) from a peer, which answers with [`Log::serve`]. The group's Raft must not
            /// be running. If entries are not enough it stores the peer's snapshot, so load the state machine only afterwards.
            ///
            /// # Errors
            /// If the transport or the peer fails, or if the peer has neither matching entries nor a snapshot that covers them.
            pub async fn repair_from(&self, peer: impl Transport) -> io::Result<()> {
                self.group.repair_from::<Of<C>>(peer).await
            }

            /// Answers one request of a peer's [`Log::rejoin`] or [`Log::repair_from`].
            ///
            /// `commit` must have the cluster commit any command that contains the given string, and return the entry's index.
            /// Entries may be sent decoded, and a replacement gets only those that this node knows to be committed.
            ///
            /// # Errors
            /// If the request is malformed or for another cluster or group, or a read or `commit` fails. Report it to the peer.
            pub async fn serve<E: Display, F: Future<Output = Result<u64, E>>>(
                &self,
                request: Vec<u8>,
                commit: impl FnOnce(String) -> F,
            ) -> io::Result<Vec<u8>> {
                self.group.serve::<Of<C>, E, F>(request, commit).await
            }

            /// For an application that does not use [`Log::rejoin`]: in a replacement store that has not caught up, the token
            /// that the other nodes must commit next, as a string inside a command. `Raft::new` fails until this is `None`.
            ///
            /// # Errors
            /// As [`seawall::Engine::rejoin_token`].
            #[doc(hidden)]
            pub fn rejoin_token(&self) -> seawall::Result<Option<String>> {
                self.group.engine.rejoin_token(self.group.id)
            }

            /// Gives a recovering group the next entries of a peer, which must know that they are **committed**. Durable on
            /// return. If the peer has purged its log, first save its snapshot and `purge` up to that.
            ///
            /// # Errors
            /// As [`seawall::Engine::catch_up`].
            #[doc(hidden)]
            pub fn catch_up(&self, committed: &[C::Entry]) -> fallible![()] {
                let entries = self.group.encode_committed::<Of<C>>(committed);
                entries.and_then(|entries| self.group.catch_up_durably(entries)).map_err(write_failed)
            }

            /// The corruption that has been found in the group's log or snapshot. The group refuses votes and entries until
            /// this is empty. The indexes are the engine's, which are one higher than openraft's.
            #[must_use]
            pub fn lost(&self) -> Vec<Lost> {
                self.group.lost()
            }

            /// The indexes of the corrupt entries. Fetch them from a peer and pass them to [`Log::repair_all`].
            #[doc(hidden)]
            #[must_use]
            pub fn lost_entries(&self) -> Vec<Range<u64>> {
                self.group.lost_entries()
            }

            /// Repairs a corrupt entry with a peer's copy. Durable on return. Returns `false` if the entry is intact.
            ///
            /// # Errors
            /// If the copy does not match the stored checksum, or the write fails. An entry that is not always encoded to
            /// the same bytes, such as one with a `HashMap`, may never match: [`Log::repair_from`] then uses a snapshot.
            #[doc(hidden)]
            pub fn repair(&self, entry: &C::Entry) -> fallible![bool] {
                self.repair_entries(std::slice::from_ref(entry)).map_err(write_failed)
            }

            /// Like [`Log::repair`] for each entry, but copies each affected segment once instead of once for each entry.
            ///
            /// # Errors
            /// As [`Log::repair`]. The entries before the one that failed are repaired.
            #[doc(hidden)]
            pub fn repair_all(&self, entries: &[C::Entry]) -> fallible![()] {
                self.repair_entries(entries).map(drop).map_err(write_failed)
            }

            fn repair_entries(&self, entries: &[C::Entry]) -> io::Result<bool> {
                self.group.repair(&self.group.encodings::<Of<C>>(entries)?)
            }
        }

        /// openraft drops its log when it stops, which an idle supervisor would otherwise notice only at its next step.
        impl<C, V: Vfs> Drop for Log<C, V> {
            fn drop(&mut self) {
                self.group.watch.note_activity();
            }
        }

        impl<C, V: Vfs> Debug for Log<C, V> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct("Log").finish_non_exhaustive()
            }
        }
    };
}
pub(crate) use define_log;

/// Defines `Snapshots`.
macro_rules! define_snapshots {
    ($Config:ident) => {
        /// A snapshot's metadata and content.
        type Stored<C> = (Meta<C>, Vec<u8>);

        /// The stored snapshot of a state machine that streams its snapshots, and whose snapshot data is a [`Parcel`](crate::Parcel).
        #[derive(Clone)]
        pub struct Snapshots<C, V: Vfs = OsVfs> {
            group: Arc<Group<V>>,
            config: PhantomData<fn() -> C>,
        }

        impl<C: $Config, V: Vfs> Snapshots<C, V> {
            /// Opens the snapshots of a group.
            ///
            /// # Errors
            /// As [`Log::open`].
            pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
                Ok(Self {
                    group: Group::open(&node.engine, group, Part::Snapshots)?.into(),
                    config: PhantomData,
                })
            }

            /// Stores a snapshot that was built here or received from a peer, in place of an older or a corrupt one. Blocks
            /// until it is durable. Returns `false`, and changes nothing, if a newer one is stored.
            ///
            /// # Errors
            /// If the write fails. A lack of file descriptors is retried first.
            #[doc(hidden)]
            pub fn save(&self, meta: &Meta<C>, content: &[u8]) -> fallible![bool] {
                self.store(meta, |last, header| self.group.save_or_keep(last, header, content))
            }

            /// For snapshots that are too large for memory or for one message.
            #[must_use]
            pub fn transfer(&self) -> Transfer<Meta<C>, V> {
                Transfer::new(&self.group, decode_meta)
            }

            /// Stores what `write` writes, in place of an older or a corrupt snapshot. Blocks until it is durable, and the log accepts
            /// entries meanwhile. Returns `false`, and changes nothing, if a newer one is stored.
            ///
            /// If a supervised store is corrupt or has less than 256 MiB free, a snapshot of up to 128 MiB is also copied to memory.
            ///
            /// # Errors
            /// If `write` or the store fails. `write` can run only once, so the caller must retry a lack of file descriptors.
            pub fn save_with(
                &self,
                meta: &Meta<C>,
                write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
            ) -> fallible![bool] {
                self.store(meta, |last, header| self.group.stream_or_keep(last, header, write))
            }

            fn store(
                &self,
                meta: &Meta<C>,
                save: impl FnOnce(Option<Id>, &[u8]) -> io::Result<bool>,
            ) -> fallible![bool] {
                let saved =
                    header::<C, V>(&self.group.engine, meta).and_then(|(last, header)| save(last, &header));
                saved.map_err(|e| save_failed::<C>(meta, e))
            }

            /// The stored snapshot, if there is one.
            ///
            /// # Errors
            /// If the read fails or the snapshot is corrupt. An older snapshot is never returned in its place.
            #[doc(hidden)]
            pub fn load(&self) -> fallible![Option<Stored<C>>] {
                let Some((meta, content)) = self.group.load_snapshot().map_err(load_failed)? else {
                    return Ok(None);
                };
                Ok(Some((decode_meta(&meta).map_err(load_failed)?, content)))
            }

            /// [`Snapshots::load`] for `get_current_snapshot`. If the snapshot is corrupt, this awaits `rebuild`, which must be the
            /// state machine's `build_snapshot()`. An error would make openraft drop the state machine, which may be the last copy.
            /// For the same reason, it first waits for disk space.
            ///
            /// # Errors
            /// As [`Snapshots::load`], unless the snapshot could be replaced.
            #[doc(hidden)]
            pub async fn load_or_rebuild<T, E: Display>(
                &self,
                rebuild: impl Future<Output = Result<T, E>>,
            ) -> fallible![Option<Stored<C>>] {
                if let Ok(stored) = self.load() {
                    return Ok(stored);
                }
                self.group.rebuild_corrupt_snapshot(rebuild).await;
                self.load()
            }
        }

        impl<C, V: Vfs> Debug for Snapshots<C, V> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct("Snapshots").finish_non_exhaustive()
            }
        }
    };
}
pub(crate) use define_snapshots;

/// Defines the methods of `Log` that found a cluster and attach external snapshots.
macro_rules! define_supervised_methods {
    ($Config:ident) => {
        impl<C: $Config> Log<C> {
            /// Founds a new cluster: writes the store of its first node, `id`, into a missing or empty directory. Every group gets
            /// `members` as its voters. Durable on return.
            ///
            /// Start this node with [`Intent::Restart`](crate::Intent::Restart) and a [`Supervisor`]. Start the other members with
            /// [`Intent::NewCluster`](crate::Intent::NewCluster), and do not initialize them.
            ///
            /// # Errors
            /// As [`Founding::write_in`], and [`seawall::Error::InvalidOption`] if `id` is not a member.
            pub fn found<S: Vfs>(
                founding: &Founding<S>,
                dir: impl AsRef<Path>,
                id: &C::NodeId,
                members: &BTreeMap<C::NodeId, C::Node>,
            ) -> seawall::Result<SalvageReport> {
                Self::found_in(founding, &OsVfs::at(dir), id, members, Self::open)
            }
        }

        impl<C: $Config, V: Vfs> Log<C, V> {
            /// Like [`Log::found`], on any file system. `open` must open a log as the application does, for example with its codec.
            ///
            /// # Errors
            /// As [`Log::found`].
            pub fn found_in<S: Vfs>(
                founding: &Founding<S>,
                vfs: &V,
                id: &C::NodeId,
                members: &BTreeMap<C::NodeId, C::Node>,
                open: impl Fn(&Node<V>, u64) -> seawall::Result<Self>,
            ) -> seawall::Result<SalvageReport> {
                let entry = |node_ids: &NodeIds, id| membership_entry::<C>(node_ids, id, members);
                let open = |node: &Node<V>, group| Ok(open(node, group)?.group.clone());
                found::found::<Of<C>, S, V>(founding, vfs, (id, members.keys()), open, entry)
            }

            /// Lets a replacement or a repair use the snapshots of a state machine that stores them itself. Call it on every node after
            /// each open, and do not use [`Snapshots`](super::Snapshots) for this group.
            #[must_use]
            pub fn with_own_snapshots(self, snapshots: impl OwnSnapshots<Meta<C>>) -> Self {
                let engine = self.group.engine.clone();
                let encode = move |meta: &Meta<C>| header::<C, V>(&engine, meta);
                self.group.own_snapshots.get_or_init(|| Hook::new(snapshots, encode, decode_meta));
                self
            }
        }
    };
}
pub(crate) use define_supervised_methods;

/// The items of a [`Handle`](crate::supervisor::handle::Handle) that are the same for both versions of `Raft`.
macro_rules! handle_items {
    () => {
        type NodeId = C::NodeId;
        type Node = C::Node;
        type Command = C::D;
        type Config = Config;
        type Types = Of<C>;

        fn take_over(config: &mut Config, may_elect: bool, may_snapshot: bool) -> Policy {
            let keep = std::mem::replace(&mut config.max_in_snapshot_log_to_keep, u64::MAX);
            let elects = config.enable_elect;
            config.enable_elect &= may_elect;
            let SnapshotPolicy::LogsSinceLast(entries) = config.snapshot_policy else {
                return Policy { keep, elects, ..Policy::default() };
            };
            if !may_snapshot {
                config.snapshot_policy = SnapshotPolicy::Never;
            }
            Policy {
                keep,
                elects,
                takes_snapshots: true,
                deferred_snapshots: (!may_snapshot).then_some(entries),
            }
        }

        fn allow_elections(&self, is_allowed: bool) {
            self.runtime_config().elect(is_allowed);
        }

        fn has_ended(&self) -> bool {
            let mut metrics = self.server_metrics();
            let changes = std::iter::from_fn(|| futures_util::FutureExt::now_or_never(metrics.changed()));
            changes.take(2).any(|change| change.is_err())
        }

        async fn await_start(&self) {
            drop(self.is_initialized().await);
        }

        async fn take_snapshot(&self) {
            drop(tokio::time::timeout(REQUEST_TIMEOUT, self.trigger().snapshot()).await);
        }

        async fn purge(&self, upto: u64) {
            drop(tokio::time::timeout(REQUEST_TIMEOUT, self.trigger().purge_log(upto - 1)).await);
        }

        async fn stop(&self) {
            drop(self.shutdown().await);
        }
    };
}
pub(crate) use handle_items;
