//! Takes checkpoints, and restores the newest one.

use seawall::backup::{Backup, Purpose};
use seawall::internals::simulation;
use seawall::{Driver, Engine, Error, Options, Store};
use seawall_format::segment::parse_name;

use super::{Flow, Stop, World};
use crate::oracle::{Check, Damage, Excuse, Fact, Finding, Ledger, State, StoreRecord, properties};
use crate::simulator::machine::Volume;

/// A checkpoint, and what the store had acknowledged when it was taken.
pub(super) struct Checkpoint {
    pub dir: String,
    pub store: StoreRecord,
}

impl World {
    pub(super) fn take_checkpoint(&mut self, linked: bool) -> Flow {
        let engine = self.engine();
        let own = self.machine.volume(&self.dirs[0]).0;
        let linked = linked && self.dirs.len() == 1;
        let dir = self.machine.new_directory("checkpoint");
        let taken = self.write_directory(&dir, |to| {
            let share = || if linked { own.share_with(&to.0) } else { Ok(false) };
            simulation::checkpoint(&engine, to, share, |path| own.link(path, &to.0))
        })?;
        if let Err(e) = taken {
            // A write to the store itself may have hit a bad sector.
            if engine.status().poison.is_some() && !matches!(e, Error::Corrupt { .. }) {
                return Err(self.excuse_error("the checkpoint", &e));
            }
            let census = self.census();
            // The files may no longer show that there was a later segment, but the running store knows.
            if let Error::Io { path, .. } = &e
                && self.is_damaged()
                && census
                    .directories()
                    .all(|it| it.files.keys().filter_map(|name| parse_name(name)).max() < parse_name(path))
            {
                self.excuse(Excuse::StateLost);
                return Err(Stop::Interrupted);
            }
            return Err(self.excuse_command(&self.ledger.clone(), &census, &e, &[Fact::Backup]));
        }
        note!(self, "the checkpoint is in {dir}");
        let store = StoreRecord { diverged: [false; 2], ..self.ledger.store.clone() };
        let copy = self.inspect(&dir);
        if copy.as_ref().is_ok_and(|copy| self.is_unconfirmed(&self.ledger.clone(), copy)) {
            self.machine.put_files(&dir, &[].into());
            return Err(Stop::Interrupted);
        }
        copy.and_then(|copy| holds(self.ledger.of_copy(store.clone()), &copy))
            .map_err(|it| it.with(Fact::Backup))?;
        self.discard_checkpoint();
        self.checkpoint = Some(Checkpoint { dir, store });
        self.coverage.remedy(if linked { "LinkedCheckpoint" } else { "Checkpoint" });
        Ok(())
    }

    /// Whether a checkpoint has wrong entries and warns of them, so that the operator does not use it.
    fn is_unconfirmed(&mut self, ledger: &Ledger, copy: &Store<Volume>) -> bool {
        let is_excused = |it: Finding| properties::is_unconfirmed(&ledger.store, copy.report().caveat, &it);
        let is_unconfirmed =
            ledger.store.damage > Damage::None && properties::contents(ledger, copy).is_err_and(is_excused);
        if is_unconfirmed {
            self.excuse(Excuse::Unconfirmed);
        }
        is_unconfirmed
    }

    /// Whether a checkpoint could be opened for writing if it were not marked as one.
    fn opens_as_store(&self, dir: &str) -> bool {
        let machine = self.machine.branch(self.machine.disk.after_kill());
        machine.put_file(dir, "BACKUP", None);
        Engine::open_in(machine.volume(dir), Options { driver: Driver::Caller, ..Options::default() }).is_ok()
    }

    pub(super) fn discard_checkpoint(&mut self) {
        self.checkpoint.take().inspect(|old| self.machine.put_files(&old.dir, &[].into()));
    }

    pub(super) fn restore(&mut self, keep_votes: bool) -> Flow {
        let Some((from, mut origin)) = self.checkpoint.as_ref().map(|it| (it.dir.clone(), it.store.clone()))
        else {
            note!(self, "there is no checkpoint");
            return Ok(());
        };
        let (mut source, census) = self.source(&from, origin.clone());
        self.require_known_past(&census, &origin)?;
        if self.inspect(&from).is_ok_and(|copy| self.is_unconfirmed(&source, &copy)) {
            return Err(Stop::Interrupted);
        }
        let volume = self.machine.volume(&from);
        let purpose = if keep_votes { Purpose::Original } else { Purpose::Replacement };
        let dir = self.machine.new_directory("store");
        note!(self, "the operator restores {from} into {dir}");
        let written =
            self.write_directory(&dir, |to| Backup::of_vfs(volume)?.write_in(to, purpose, &|_, _| ()))?;
        if let Some(error) = written.as_ref().err().filter(|_| !self.calls_fail()) {
            Check::NeedlessRefusal.ensure(!self.opens_as_store(&from), || {
                format!("a closed store with these files opens, but the restore fails: {error}")
            })?;
        }
        written.map_err(|e| self.excuse_command(&source, &census, &e, &[Fact::Backup, Fact::Restore]))?;
        if origin.damage > Damage::None && census.is_tail_gone(&origin) {
            self.excuse(Excuse::AboveWatermark);
            origin.acked =
                properties::earlier_version(&source, &self.inspect(&from)?).unwrap_or(origin.acked);
            source.store.acked = origin.acked;
        }
        let in_backup =
            |finding: Finding| finding.with(Fact::Backup).with(Fact::Restore).with_store(&source.store);
        let store = self.inspect(&dir).map_err(in_backup)?;
        let state = if keep_votes {
            self.excuse(Excuse::AcceptedLoss);
            self.delete_guard();
            self.application.abandon_past(source.acked());
            State::clone(source.acked())
        } else {
            let is_new = store.identity().store != origin.id;
            Check::SecondVote
                .ensure(is_new, || "a replacement has the old store's id, and so its tokens".into())?;
            properties::restored(&source, &census, &properties::outline(&store)?).map_err(in_backup)?
        };
        let is_replacement = origin.is_replacement || !keep_votes;
        self.adopt(dir, &store, state, StoreRecord { is_replacement, ..origin });
        self.coverage.remedy(if keep_votes { "RestoreWithVotes" } else { "Restore" });
        Ok(holds(self.ledger.clone(), &store).map_err(in_backup)?)
    }
}

/// Checks that a copy has the acknowledged state, and reports whatever of it cannot be read (P41, P42).
fn holds(mut ledger: Ledger, copy: &Store<Volume>) -> Result<(), Finding> {
    properties::unchanged(&mut ledger, copy)?;
    let report = copy.report();
    Check::FalseAlarm.ensure(!report.is_alarm() || ledger.store.damage > Damage::None, || {
        format!("the copy reports {report}")
    })?;
    let unread = properties::contents(&ledger, copy)?;
    let unreported = unread.iter().find(|(lost, _)| report.lost.iter().all(|it| it.group() != lost.group()));
    unreported.map_or(Ok(()), |(lost, e)| {
        Err(Check::ReadersDisagree.found(format!("the copy does not report {lost}: {e}")))
    })
}
