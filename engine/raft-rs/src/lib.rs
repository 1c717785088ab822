//! A [`seawall`] store as the storage of raft-rs (`raft` 0.7), with either of its codecs.
//!
//! A [`Group`] is the [`raft::Storage`] of one Raft group. [`Group::start`] compares your [`StateMachine`] with the store,
//! and then resumes raft at its index, loads the snapshot into it, or refuses to start. [`Group::persist`] makes each
//! `Ready` durable.
//!
//! ```
//! use std::io::{self, BufRead};
//! use std::sync::Arc;
//!
//! use raft::Config;
//! use raft::eraftpb::{ConfState, Entry, SnapshotMetadata};
//! use seawall::{CreateOptions, Engine, Options};
//! use seawall_raft::{Group, StateMachine};
//!
//! #[derive(Default)]
//! struct Text {
//!     bytes: Vec<u8>,
//!     applied: u64,
//!     conf: ConfState,
//! }
//!
//! impl StateMachine for Text {
//!     fn applied(&self) -> (u64, ConfState) {
//!         (self.applied, self.conf.clone())
//!     }
//!
//!     fn load(&mut self, metadata: &SnapshotMetadata, data: &mut dyn BufRead) -> io::Result<()> {
//!         let mut bytes = Vec::new();
//!         data.read_to_end(&mut bytes)?;
//!         *self = Self { bytes, applied: metadata.index, conf: metadata.get_conf_state().clone() };
//!         Ok(())
//!     }
//! }
//!
//! # impl Text {
//! #     fn apply(&mut self, entries: Vec<Entry>) {
//! #         for entry in entries {
//! #             self.bytes.extend(&entry.data[..]);
//! #             self.applied = entry.index;
//! #         }
//! #     }
//! # }
//! # fn main() -> anyhow::Result<()> {
//! # let home = tempfile::tempdir()?;
//! # let dir = home.path().join("data");
//! # let logger = slog::Logger::root(slog::Discard, slog::o!());
//! # let send = drop::<Vec<raft::eraftpb::Message>>;
//! Engine::create(&dir, &CreateOptions::new(7, 1))?; // only once: cluster 7, node 1
//! let (engine, _report) = Engine::open(&dir, Options::default())?;
//! let group = Group::open(&Arc::new(engine), 1)?;
//! group.bootstrap(&ConfState::from(([1], [])), b"initial state")?;
//! let mut text = Text::default();
//! let mut raw = group.start(&Config::new(1), &mut text, &logger)?;
//! raw.campaign()?;
//!
//! group.check_proposal(b"", b", a command")?;
//! raw.propose(Vec::new(), b", a command".to_vec())?;
//!
//! let mut ready = raw.ready();
//! send(ready.take_messages());
//! group.persist(&ready, &mut text)?;
//! send(ready.take_persisted_messages()); // only after `persist`
//! text.apply(ready.take_committed_entries());
//! let mut light = raw.advance(ready);
//! send(light.take_messages());
//! text.apply(light.take_committed_entries());
//! raw.advance_apply();
//! assert_eq!(text.bytes, b"initial state, a command");
//! # Ok(()) }
//! ```
//!
//! Add a [`Supervisor`] to repair the group from its peers, and to let an empty or old store catch up before it votes.
//!
//! # Optional features
//!
//! | to | call |
//! | --- | --- |
//! | share one fsync among many groups, or write without blocking | [`Writer`] |
//! | let the store rely on a state machine that is durable itself | [`Writer::applied`] |
//! | write small values atomically with a `Ready` | [`Writer::put_record`] |
//! | keep snapshots in the application, or build them on demand | [`Group::with_external_snapshots`] |
//! | read old entries outside raft's loop | [`Group::with_async_fetch`] |
//! | send large snapshots | [`Group::in_chunks`] |
//! | start a new cluster after the quorum is lost for good | [`found`] |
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
//! Then either write the same `Ready` again, or drop it and create a new `RawNode` with [`Group::start`]. Prefer the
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
pub use group::{ExternalSnapshots, Fetch, Fetched, Group, StateMachine};
pub use supervisor::{Action, Running, Supervisor, Wait};
pub use writer::{Refused, Writer, Written};
