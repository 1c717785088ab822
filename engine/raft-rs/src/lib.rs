//! A [`seawall`] store as the storage of raft-rs (`raft` 0.7), with either of its codecs.
//!
//! A [`Group`] is the [`raft::Storage`] of one Raft group. A [`Writer`] collects the readies of any number of groups and
//! makes them durable together, usually with one fsync. A [`Supervisor`] repairs a group from its peers and lets a
//! replacement catch up, and [`found`] starts a new cluster from one store after the quorum is lost for good.
//!
//! ```
//! # use std::sync::Arc;
//! # use raft::{Config, RawNode, eraftpb::ConfState};
//! # use seawall::{CreateOptions, Engine, Options};
//! use seawall_raft::{Group, Writer};
//! # fn main() -> anyhow::Result<()> {
//! # let dir = tempfile::tempdir()?;
//! # let logger = slog::Logger::root(slog::Discard, slog::o!());
//! # let (send, apply) = (drop::<Vec<raft::eraftpb::Message>>, drop::<Vec<raft::eraftpb::Entry>>);
//! # Engine::create(&dir, &CreateOptions::new(1, 1))?;
//! let engine = Arc::new(Engine::open(&dir, Options::default())?.0);
//! let group = Group::open(&engine, 1)?;
//! group.bootstrap(&ConfState::from(([1], [])), b"initial state")?;
//! let config = Config { id: 1, applied: group.applied()?, ..Config::default() };
//! let mut raw = RawNode::new(&config, group, &logger)?;
//! raw.campaign()?;
//!
//! raw.store().check_proposal(b"", b"a command")?;
//! raw.propose(Vec::new(), b"a command".to_vec())?;
//!
//! let (mut ready, mut writer) = (raw.ready(), Writer::new(&engine));
//! send(ready.take_messages());
//! writer.ready(raw.store(), &ready)?; // and the readies of other groups
//! writer.submit()?.wait()?;
//! send(ready.take_persisted_messages()); // only after `wait`
//! apply(ready.take_committed_entries());
//! let mut light = raw.advance(ready);
//! send(light.take_messages());
//! apply(light.take_committed_entries());
//! raw.advance_apply();
//! # assert_eq!(raw.raft.raft_log.applied, 3);
//! # Ok(()) }
//! ```
//!
//! # Asynchronous readies
//!
//! Use [`Written::on_durable`] instead of `wait`, call `advance_append_async`, and call `on_persist_ready` after the
//! callback. A `Ready` with a snapshot is the exception: wait for it and call `advance_apply` before the next `tick` or
//! `step`, because raft-rs panics if it campaigns in between.
//!
//! # Restarting
//!
//! The configuration is stored with the snapshot. Load the state machine from the snapshot and pass [`Group::applied`] as
//! `Config::applied`. Raft then delivers the committed entries after it again, including configuration changes. If the
//! state machine is durable itself, call [`Group::resume_at`] first, or store its index and the configuration with
//! [`Writer::applied`]. Saving the commit index is optional in all cases.
//!
//! # Optional features
//!
//! | to | call |
//! | --- | --- |
//! | store the applied index and the configuration without a snapshot | [`Writer::applied`] |
//! | write small values atomically with a `Ready` | [`Writer::put_record`] |
//! | keep snapshots in the application, or build them on demand | [`Group::with_external_snapshots`] |
//! | read old entries outside raft's loop | [`Group::with_async_fetch`] |
//! | send large snapshots | [`Group::in_chunks`] |
//!
//! # Handling errors
//!
//! A failed read does not panic raft. Raft waits and reads again, and the application sees the cause in [`Group::lost`]
//! or [`Group::take_read_error`]. `has_ready` stays true while committed entries cannot be read, so do not spin on it.
//!
//! If a write returns an error, do not advance the `Ready` or send its persisted messages. [`Writer::submit_partial`]
//! reports which groups were refused, so that the others continue. If [`is_recoverable`] is false, stop the node and
//! reopen the store. Otherwise [`engine_error`] gives the cause:
//!
//! | cause | what to do |
//! | --- | --- |
//! | `NoSpace` | Save a snapshot and compact. The vote, the entries that fit and their commit index were stored. |
//! | `OutOfDescriptors` | Try again later. |
//! | `Blocked` | Drop the `RawNode`, and let the [`Supervisor`] repair what [`Group::lost`] lists. |
//! | `TooLarge` | The entry can never be stored. Call [`Group::check_proposal`] before proposing. |
//!
//! Then either write the same `Ready` again, or drop it and create a new `RawNode` from [`Group::resume_at`]. Prefer the
//! latter on a full disk: the new node delivers the entries that were stored, and they can be compacted in turn.
#![expect(
    clippy::field_reassign_with_default,
    reason = "the two codecs generate different structs, and only this form compiles with both"
)]
#![deny(missing_docs)]

mod conf_change;
mod convert;
mod error;
mod founding;
mod group;
mod import;
mod records;
#[cfg(any(feature = "prost-codec", feature = "protobuf-codec"))]
mod stored_fields;
mod supervisor;
mod terms;
mod writer;

pub use error::{UsageError, engine_error, is_recoverable, usage_error};
pub use founding::{found, found_in};
pub use group::{ExternalSnapshots, Fetch, Fetched, Group};
pub use supervisor::{Action, Running, Supervisor, Wait};
pub use writer::{Refused, Writer, Written};
