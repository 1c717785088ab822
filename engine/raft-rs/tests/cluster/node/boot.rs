//! The life of a node's process: its drawn configuration, its start, its crash, and the replacement of its store.

use std::sync::{Arc, mpsc};

use fastrand::Rng;
use raft::eraftpb::ConfState;
use raft::{Storage, StorageError};
use seawall::vfs::mem::MemVfs;
use seawall::{Compression, Driver, Engine, Error, GroupId, Options};
use seawall_raft::{Group, Supervisor, Writer, usage_error};

use super::{Home, MAX_BATCH_BYTES, Node, Process, Replica, SHARED, STATE, Style};
use crate::disk::Disk;
use crate::external::OwnStore;
use crate::judge::{Event, Judge, Machine};

/// Stores the first state as a migration would: the log is compacted, and no snapshot has its data.
fn start_as_migrated(group: &Group<MemVfs>, conf: &ConfState) -> raft::Result<()> {
    if group.last_index()? == 0 {
        group.start_log_after(1, 1)?;
    }
    let (mut machine, mut writer) = (Machine::default(), Writer::new(group.engine()));
    machine.applied = 1;
    writer.put_record(group, STATE, machine.to_record())?;
    writer.applied(group, 1, conf)?;
    writer.submit()?.wait()
}

impl Node {
    pub(crate) fn new(id: u64, rng: &mut Rng) -> Self {
        let styles = [Style::SavesCommit, Style::SkipsCommit, Style::AppliesFirst, Style::Async];
        let (disk, home) = (Disk::create(id, false), rng.u8(..7));
        let homes = [SHARED, id].map(|group| match home {
            0 | 1 => Home::Snapshot,
            2 | 3 => Home::Durable(Machine::default()),
            4 => Home::Records,
            _ => Home::External(Arc::new(OwnStore::new(group, disk.fuse(), home == 5))),
        });
        Self {
            id,
            disk,
            process: None,
            style: rng.choice(styles).unwrap(),
            compression: rng.choice([Compression::None, Compression::None, Compression::Zstd]).unwrap(),
            is_replacement: false,
            always_bootstraps: rng.bool(),
            has_zeroed_sector: false,
            in_chunks: rng.bool(),
            fetches_beyond: rng.choice([None, None, Some(0), Some(4)]).unwrap(),
            homes,
            // These start as migrated nodes, and must often lead before their first snapshot.
            snapshot_every: rng.choice(if home == 4 { [20, 200, 200] } else { [6, 20, 60] }).unwrap(),
        }
    }

    /// Opens the store. That must work after every crash, also on a full disk.
    pub(crate) fn boot(&mut self, judge: &mut Judge) {
        let options = Options {
            driver: Driver::Caller,
            max_batch_bytes: MAX_BATCH_BYTES,
            max_in_flight_bytes: 2 * u64::from(MAX_BATCH_BYTES),
            zstd_level: None,
            chunk_bytes: 1024,
            ..Options::default()
        };
        let builder = Engine::builder().options(options).compression(self.compression);
        let engine = match builder.catch_up_after_loss(true).open_in(self.disk.vfs.clone()) {
            Ok((engine, _)) => Arc::new(engine),
            Err(_) if self.disk.is_dead() => return,
            // The sector held more than a peer can supply.
            Err(Error::Corrupt { .. }) if self.has_zeroed_sector => return self.replace_store(judge),
            Err(error) => panic!("node {} cannot restart: {error}", self.id),
        };
        if self.disk.is_limited() {
            judge.count(Event::RestartOnFullDisk);
        }
        let [shared, local] = self.homes.clone();
        let groups = [(SHARED, vec![1, 2, 3], shared), (self.id, vec![self.id], local)];
        let replicas = groups.map(|(id, voters, home)| self.open_replica(&engine, (id, voters), home, judge));
        match replicas {
            [Ok(shared), Ok(local)] => {
                let replicas = [shared, local];
                self.process = Some(Process { replicas, engine, callbacks: Vec::new(), out_of_space: false });
            }
            _ if self.disk.is_dead() => {}
            [Err(error), _] | [_, Err(error)] => panic!("node {} cannot open a group: {error}", self.id),
        }
    }

    fn open_replica(
        &self,
        engine: &Arc<Engine<MemVfs>>,
        (id, voters): (u64, Vec<u64>),
        home: Home,
        judge: &mut Judge,
    ) -> raft::Result<Replica> {
        let is_new = id != SHARED && engine.group(GroupId(id)).is_err();
        let created = if is_new { engine.create_new_group(GroupId(id)) } else { Ok(()) };
        let opened = created.and_then(|()| Group::open(engine, id));
        let opened = opened.map_err(|error| StorageError::Other(error.into()));
        let (mut group, (sender, fetches)) = (opened?, mpsc::channel());
        if self.in_chunks {
            group = group.in_chunks();
        }
        if let Some(recent) = self.fetches_beyond {
            group = group.with_async_fetch(recent, move |fetch| drop(sender.send(fetch)));
        }
        if let Home::External(store) = &home {
            let was_interrupted = group.initial_state().is_err_and(|error| usage_error(&error).is_some());
            let before = group.applied()?;
            group = group.with_external_snapshots(store.clone())?;
            if was_interrupted {
                let has_moved = group.applied()? > before;
                judge.count(if has_moved {
                    Event::InstallFinishedAtRestart
                } else {
                    Event::InstallCancelledAtRestart
                });
            }
        }
        let supervisor = Supervisor::new(&group, self.id).with_seeds(voters.clone());
        let (conf, rejoins) = (ConfState::from((voters, [])), self.is_replacement && id == SHARED);
        if matches!(home, Home::Records) && !rejoins && group.record(STATE)?.is_none() {
            start_as_migrated(&group, &conf)?;
        }
        if !rejoins || self.always_bootstraps {
            group.bootstrap(&conf, &Machine::default().to_bytes(id))?;
        }
        let machine = if let Home::Durable(machine) = &home { machine.clone() } else { Machine::default() };
        let (reads, in_flight, fetched) = Default::default();
        Ok(Replica { id, supervisor, group, raw: None, machine, home, reads, in_flight, fetches, fetched })
    }

    /// See [`State::dies_after_install`](crate::external::State::dies_after_install).
    pub(crate) fn die_in_next_install(&self, after: Option<bool>) {
        if let Home::External(store) = &self.homes[0] {
            store.state().dies_after_install = after;
        }
    }

    /// Ends a process whose disk calls have begun to fail.
    pub(crate) fn crash(&mut self, rng: &mut Rng, judge: &mut Judge) {
        for (replica, home) in
            self.process.take().iter().flat_map(|process| &process.replicas).zip(&mut self.homes)
        {
            match home {
                Home::Durable(machine) => machine.clone_from(&replica.machine),
                Home::External(store) => {
                    store.state().live.iter_mut().for_each(|live| *live = Machine::default())
                }
                Home::Snapshot | Home::Records => {}
            }
        }
        self.disk.revive();
        if rng.bool() {
            judge.count(Event::Killed);
        } else if self.disk.lose_power(rng) {
            judge.count(Event::PowerLossDroppedWrites);
        }
    }

    /// Does what an operator does after the loss of a disk. The local group has no other copy, and starts anew.
    pub(crate) fn replace_store(&mut self, judge: &mut Judge) {
        self.disk.die_at(0);
        self.process = None;
        (self.disk, self.is_replacement, self.has_zeroed_sector) = (Disk::create(self.id, true), true, false);
        for (home, group) in self.homes.iter_mut().zip([SHARED, self.id]) {
            match home {
                Home::Durable(machine) => *machine = Machine::default(),
                Home::External(store) => {
                    let on_demand = store.state().live.is_some();
                    *store = Arc::new(OwnStore::new(group, self.disk.fuse(), on_demand));
                }
                Home::Snapshot | Home::Records => {}
            }
        }
        judge.forget(self.id);
    }
}
