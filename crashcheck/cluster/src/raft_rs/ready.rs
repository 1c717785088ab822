//! Handles one `Ready` of each group with one writer, in each of the styles that raft-rs allows.

use std::collections::BTreeMap;
use std::sync::mpsc;

use raft::eraftpb::Message;
use raft::{RawNode, Ready};
use seawall::vfs::mem::MemVfs;
use seawall_raft::Writer;

use super::{Replica, Replicas, Server};
use crate::application::flush;
use crate::config::ReadyStyle;
use crate::env::lock;
use crate::report::Event;

/// Receives the result of an asynchronous write.
pub(super) type Callback = mpsc::Receiver<raft::Result<()>>;

/// A `Ready` that was submitted, and is not known to be durable.
pub(super) struct InFlight {
    number: u64,
    messages: Vec<Message>,
}

impl Server {
    pub(super) fn handle_readies(&self, replicas: &mut Replicas) {
        let has_ready = replicas.values().any(|replica| replica.raw.as_ref().is_some_and(RawNode::has_ready));
        let written = if has_ready { self.write_readies(replicas) } else { self.complete_writes(replicas) };
        if let Err(error) = written {
            replicas.values().next().and_then(|replica| replica.check::<()>(Err(error)));
            replicas.values_mut().for_each(Replica::stop);
        } else if has_ready {
            for replica in replicas.values().filter(|replica| replica.raw.is_some()) {
                replica.snapshot_if_due();
                replica.check(replica.group.take_read_error().map_or(Ok(()), Err));
            }
        }
    }

    fn write_readies(&self, replicas: &mut Replicas) -> raft::Result<()> {
        let style = self.context.habits().style;
        let mut writer = Writer::new(&self.engine);
        let mut readies = BTreeMap::new();
        for replica in replicas.values_mut() {
            readies.extend(replica.begin(&mut writer).map(|ready| (replica.id, ready)));
            replica.save_record(&mut writer)?;
        }
        let (written, refusals) = writer.submit_partial()?;
        for refused in refusals {
            readies.remove(&refused.group);
            replicas.get_mut(&refused.group).expect("only these groups have written").refuse(refused.error);
        }
        let has_snapshot = readies.values().any(|ready| !ready.snapshot().is_empty());
        let accepted = replicas.values_mut().filter_map(|it| readies.remove(&it.id).map(|ready| (it, ready)));
        if style == ReadyStyle::Async {
            let (sender, receiver) = mpsc::channel();
            written.on_durable(move |result| drop(sender.send(result)));
            lock(&self.callbacks).push(receiver);
            accepted.for_each(|(replica, ready)| replica.advance_async(ready));
            // Raft must not be ticked between a snapshot and its `on_persist_ready`.
            return if has_snapshot || self.context.env.percent(50) {
                self.complete_writes(replicas)
            } else {
                Ok(())
            };
        }
        written.wait()?;
        let mut writer = Writer::new(&self.engine);
        for (replica, ready) in accepted {
            if let Some(commit) = replica.advance(ready).filter(|_| style == ReadyStyle::SavesCommit) {
                writer.commit(&replica.group, commit)?;
            }
        }
        writer.submit()?.wait()
    }

    /// Does the work of the engine's commit thread, and reports to Raft what has become durable.
    fn complete_writes(&self, replicas: &mut Replicas) -> raft::Result<()> {
        let callbacks = std::mem::take(&mut *lock(&self.callbacks));
        if !callbacks.is_empty() {
            flush(&self.engine);
            callbacks.iter().try_for_each(|callback| callback.recv().expect("each callback is called"))?;
            replicas.values_mut().for_each(Replica::on_persisted);
        }
        Ok(())
    }
}

impl Replica {
    /// Gives up a `Ready` and its `RawNode`.
    fn refuse(&mut self, error: raft::Error) {
        self.check::<()>(Err(error));
        self.stop();
    }

    /// Takes a `Ready`, and gives it to the writer.
    fn begin(&mut self, writer: &mut Writer<MemVfs>) -> Option<Ready> {
        let mut ready = self.raw.as_mut().filter(|raw| raw.has_ready())?.ready();
        self.send(ready.take_messages());
        self.reads.extend(ready.take_read_states());
        let mut added = writer.ready(&self.group, &ready);
        if added.is_ok() && !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            added = self.load(metadata.index, metadata.get_conf_state().clone());
            self.context.env.count(Event::SnapshotInstalled);
        }
        added.map_err(|error| self.refuse(error)).ok()?;
        if self.context.habits().style == ReadyStyle::AppliesFirst {
            self.apply(ready.take_committed_entries());
            self.snapshot_if_due();
        }
        Some(ready)
    }

    /// Finishes a `Ready` that is durable, and returns the commit index of the light ready.
    fn advance(&mut self, mut ready: Ready) -> Option<u64> {
        self.apply(ready.take_committed_entries());
        self.send(ready.take_persisted_messages());
        let mut light = self.raw.as_mut()?.advance(ready);
        self.send(light.take_messages());
        self.apply(light.take_committed_entries());
        self.raw.as_mut()?.advance_apply();
        light.commit_index()
    }

    fn advance_async(&mut self, mut ready: Ready) {
        self.apply(ready.take_committed_entries());
        self.in_flight.push(InFlight { number: ready.number(), messages: ready.take_persisted_messages() });
        let has_snapshot = !ready.snapshot().is_empty();
        let Some(raw) = &mut self.raw else { return };
        raw.advance_append_async(ready);
        if !has_snapshot {
            raw.advance_apply();
        }
    }

    fn on_persisted(&mut self) {
        for InFlight { number, messages } in std::mem::take(&mut self.in_flight) {
            self.raw.iter_mut().for_each(|raw| raw.on_persist_ready(number));
            self.send(messages);
        }
        self.raw.iter_mut().for_each(RawNode::advance_apply);
    }
}
