//! Hands the application's batches and snapshots to the engine, and reads them back.

use seawall::vfs::Vfs;
use seawall::{Engine, Entry, Error, GroupId, Outcome, Received, SnapshotSender, Vote};
use seawall_testkit::fixtures::receive;
use seawall_testkit::operations::{write_batch, write_snapshot};

use super::background::run_job;
use super::{Flow, Stop, World};
use crate::list;
use crate::oracle::{Act, Check, Excuse, Fact, What, properties};
use crate::simulator::application::{acts, invalid_batches};
use crate::simulator::machine::{Machine, Volume};
use crate::simulator::step::{Job, Size, Step};

const MAX_BURST: u8 = 32;

impl World {
    pub(super) fn work(&mut self, step: Step) -> Flow {
        for batch in self.application.plan(self.ledger.live(), step) {
            let group = batch[0].group;
            // A group's Raft instance does not run before it has caught up.
            if batch.iter().any(|act| self.ledger.is_recovering(act.group)) {
                note!(self, "the group is still recovering");
                return Ok(());
            }
            // Entries that are sent again keep their size, whatever the step asks for.
            if !batch[0].what.is_written() && !self.engine().fits(&write_batch(&batch)) {
                return Ok(());
            }
            match batch[0].what {
                What::Create(_) if self.ledger.store.is_replacement => {
                    let batch = acts(group, [What::Create(None), What::Vote(Vote::new(0, 0, []))]);
                    self.submit(&[batch], |engine| engine.create_new_group(group))?;
                }
                What::Install(_) if matches!(step, Step::Install { transfer: true, .. }) => {
                    self.transfer(batch)?
                }
                _ => self.write(&batch)?,
            }
        }
        Ok(())
    }

    pub(super) fn burst(&mut self, group: u8, batches: u8) -> Flow {
        (0..batches.min(MAX_BURST))
            .try_for_each(|_| self.work(Step::Append { group, entries: 2, size: Size::Text }))
    }

    pub(super) fn elect_all(&mut self, same_term: bool, replaced: u8) -> Flow {
        let groups = self.ledger.live().groups.len() as u8;
        (0..groups).try_for_each(|group| self.work(Step::Elect { group, same_term, replaced, entries: 1 }))
    }

    pub(super) fn try_invalid(&mut self, rank: u8) -> Flow {
        let engine = self.engine();
        let batches = invalid_batches(self.ledger.live(), rank);
        note!(self, "{} invalid batches are tried", batches.len());
        for batch in batches {
            let is_rejected = self.call(|| engine.write(write_batch(&batch)).is_err())?;
            Check::UnsafeCommand
                .ensure(is_rejected, || format!("an invalid batch is accepted: {}", describe(&batch)))?;
        }
        Ok(())
    }

    /// Writes one batch or snapshot, and waits until it is durable.
    pub(super) fn write(&mut self, batch: &[Act]) -> Flow {
        let overlap = self.overlap.take();
        let earlier = self.ledger.store.position;
        self.submit(&[batch.to_vec()], |engine| match batch {
            [act] if act.what.is_written() => write_snapshot(engine, act, || ()).map(drop),
            // This method also reclaims the space, or asks the maintenance thread to.
            [Act { group, what: What::Compact(upto) }] if overlap.is_none() => {
                engine.compact_prefix(*group, *upto)
            }
            _ => write_durably(engine, batch, overlap),
        })?;
        let has_run_timer = overlap == Some(Job::Timer) && !batch[0].what.is_written();
        if has_run_timer { self.promise_watermark(earlier) } else { Ok(()) }
    }

    /// Makes a call that writes these batches in order, and that returns once they are durable.
    pub(super) fn submit(
        &mut self,
        batches: &[Vec<Act>],
        call: impl FnOnce(&Engine<Volume>) -> seawall::Result<()>,
    ) -> Flow {
        note!(self, "{}", describe(&batches.concat()));
        for batch in batches {
            self.ledger.submit(batch).expect("the application writes only valid batches");
        }
        let engine = self.engine();
        let Err(error) = self.call(|| call(&engine))? else {
            self.ledger.acknowledge(engine.status().durable);
            return Ok(());
        };
        let needs_no_space = batches
            .iter()
            .flatten()
            .all(|act| matches!(act.what, What::Vote(_) | What::Truncate(_) | What::Compact(_)));
        Check::FalseAlarm.ensure(!(needs_no_space && self.has_reserve()), || {
            format!("a write that needs no space fails: {error}")
        })?;
        let stop = self.excuse_error("the write", &error);
        if batches.len() > 1 {
            // Some may have been accepted. The application exits, and the next open decides.
            self.kill();
        } else if self.engine.is_some() {
            self.ledger.store.pending.clear();
        }
        Err(stop)
    }

    /// Installs a snapshot on a peer, and transfers it from there.
    fn transfer(&mut self, batch: Vec<Act>) -> Flow {
        let group = batch[0].group;
        let fails = |e| Stop::from(Check::FalseAlarm.found(format!("a healthy peer fails: {e}")));
        let peer = self.peer_with(&batch[0]).map_err(fails)?;
        let sender = peer.snapshot_sender(group).map_err(fails)?;
        let is_batched = self.application.serial().is_multiple_of(2);
        self.submit(&[batch], |engine| {
            let received = if is_batched {
                receive_at_once(engine, group, &sender)?
            } else {
                receive(engine, group, &sender)?
            };
            engine.snapshot_receiver(group).install(received).map(drop)
        })
    }

    /// Another node of the cluster that has installed this snapshot.
    pub(super) fn peer_with(&self, install: &Act) -> seawall::Result<Engine<Volume>> {
        let mut machine = Machine::new();
        let dir = machine.new_directory("peer");
        let options = seawall::CreateOptions {
            cluster: self.cluster,
            node: u64::MAX,
            ..crate::options::create_options(512)
        };
        Engine::create_in(&machine.volume(&dir), &options)?;
        let (peer, _) = Engine::open_in(machine.volume(&dir), self.config.options())?;
        peer.create_group(install.group)?;
        write_snapshot(&peer, install, || ()).map(|_| peer)
    }

    pub(super) fn read_all(&mut self) -> Flow {
        let engine = self.engine();
        let ledger = self.ledger.clone();
        let unread = self.call(|| properties::contents(&ledger, &*engine))??;
        let Some((lost, error)) = unread.first() else { return Ok(()) };
        note!(self, "{lost} cannot be read: {error}");
        if self.has_failed {
            self.excuse(Excuse::FailedCall);
            return Ok(());
        }
        let census = self.census_for_scan();
        for (lost, error) in &unread {
            properties::unread(&self.ledger, &census, lost, error)?;
        }
        self.excuse(Excuse::ReportedDamage);
        Ok(())
    }

    /// The groups that have to catch up.
    pub(super) fn recovering(&self) -> Vec<GroupId> {
        self.ledger.live().groups.keys().copied().filter(|id| self.ledger.is_recovering(*id)).collect()
    }

    /// Checks that no group that has forgotten its votes accepts a vote or an entry (P31).
    pub(super) fn check_cannot_vote(&mut self) -> Flow {
        for id in self.recovering() {
            let last = self.ledger.live().groups[&id].last;
            let vote = What::Vote(Vote::new(last.term.0, 0, *b"another candidate"));
            for what in [vote, What::Append(Entry::command(last.index.0 + 1, last.term.0, *b"x"))] {
                let engine = self.engine();
                let batch = acts(id, [what]);
                if self.call(|| engine.write(write_batch(&batch)).is_ok())? {
                    let text = format!("accepted before the catch-up: {}", describe(&batch));
                    return Err(Check::SecondVote.found(text).with(Fact::CatchUp).into());
                }
            }
        }
        Ok(())
    }
}

fn receive_at_once(
    engine: &Engine<Volume>,
    group: GroupId,
    sender: &SnapshotSender<Volume>,
) -> seawall::Result<Received<Volume>> {
    let receiver = engine.snapshot_receiver(group);
    let missing = receiver.offer(&sender.manifest())?;
    let chunks: Vec<_> = missing.iter().map(|chunk| sender.chunk(chunk.hash)).collect::<Result<_, _>>()?;
    receiver.put_all(&chunks)?;
    receiver.finish(&sender.manifest())
}

/// Writes a batch. The job runs between the write and the fsync.
pub(super) fn write_durably<V: Vfs>(
    engine: &Engine<V>,
    batch: &[Act],
    overlap: Option<Job>,
) -> seawall::Result<()> {
    let ticket = engine.write(write_batch(batch))?;
    if let Some(job) = overlap {
        let flush = engine.begin_flush()?;
        // A background thread only logs its errors. One that matters poisons the engine.
        drop(run_job(engine, job));
        flush.map(|flush| flush.sync().acknowledge()).transpose()?;
    }
    match ticket.wait() {
        Outcome::Durable => Ok(()),
        outcome => Err(Error::NotAcknowledged { outcome, cause: engine.status().poison.unwrap_or_default() }),
    }
}

pub(super) fn describe(acts: &[Act]) -> String {
    let are_entries =
        |one: &Act, next: &Act| matches!((&one.what, &next.what), (What::Append(_), What::Append(_)));
    let of_run = |run: &[Act]| match (&run[0].what, &run[run.len() - 1].what) {
        (What::Append(first), What::Append(last)) if run.len() > 1 => {
            format!("append {} to {}", first.id, last.id)
        }
        (What::Append(entry), _) => format!("append {}", entry.id),
        (What::Create(_), _) => "create".into(),
        (What::Remove, _) => "remove".into(),
        (What::Vote(vote), _) => format!("vote in term {} with rank {}", vote.key.term, vote.key.rank),
        (What::Record(key, None), _) => format!("delete record {}", key.escape_ascii()),
        (What::Record(key, Some(_)), _) => format!("set record {}", key.escape_ascii()),
        (What::Commit(index), _) => format!("commit {index}"),
        (What::Truncate(from), _) => format!("truncate from {from}"),
        (What::Compact(upto), _) => format!("compact up to {upto}"),
        (What::Snapshot(snapshot), _) => format!("take snapshot {}", snapshot.id),
        (What::Install(snapshot), _) => format!("install snapshot {}", snapshot.id),
    };
    let of_group =
        |acts: &[Act]| format!("group {}: {}", acts[0].group, list(acts.chunk_by(are_entries), ", ", of_run));
    list(acts.chunk_by(|one, next| one.group == next.group), "; ", of_group)
}
