//! An operator's mistakes: files and directories come back from an earlier copy, and commands are repeated.

use crashcheck_core::image::Content;
use seawall::backup::{Backup, Purpose};
use seawall::internals::simulation;
use seawall::{Engine, Position, Salvage, Side};
use seawall_format::segment::is_spare;

use super::{Flow, Stop, World};
use crate::oracle::{Check, Damage, DamagedFile, Directory, OutdatedFile, StoreRecord};
use crate::simulator::step::{Command, FileKind, Place};

const MAX_COPIES: usize = 4;

/// The store's directories at one instant, and what it had acknowledged then.
#[derive(Clone)]
pub(super) struct SavedCopy {
    members: [Directory; 2],
    store: StoreRecord,
    step: u64,
}

impl World {
    pub(super) fn save_copy(&mut self) {
        let members = Side::BOTH.map(|side| self.machine.read(self.dir(side)));
        self.copies.truncate(MAX_COPIES - 1);
        self.copies.push_front(SavedCopy {
            members,
            store: self.ledger.store.clone(),
            step: self.coverage.steps,
        });
    }

    pub(super) fn put_back_file(&mut self, copy: u8, side: Side, kind: FileKind, nth: u8) {
        let now = self.machine.read(self.dir(side)).files;
        let candidates = self.copies.iter().filter_map(|copy| {
            let files = copy.members[side].files.iter().rev();
            let differing =
                files.filter(|(name, content)| FileKind::of(name) == kind && now.get(*name) != Some(content));
            differing.cycle().nth(nth.into()).map(|(name, content)| (copy, name.clone(), content.clone()))
        });
        let Some((copy, name, content)) = candidates.cycle().nth(copy.into()) else { return };
        let origin = copy.store.clone();
        let step = copy.step;
        self.slip("PutBackFile");
        note!(self, "{}/{name} is put back as it was at step {step}", self.dir(side));
        self.put_outdated(side, name, content, &origin);
    }

    /// A checkpoint's newest segment has a closing footer, which must not make the store look cleanly closed there.
    pub(super) fn copy_from_checkpoint(&mut self, nth: u8) -> Flow {
        let Some(checkpoint) = &self.checkpoint else { return Ok(()) };
        let origin = checkpoint.store.clone();
        let mut files = self.machine.read(&checkpoint.dir).files;
        files.retain(|name, _| FileKind::of(name) == FileKind::Segment);
        let Some((name, content)) = files.iter().rev().cycle().nth(nth.into()) else { return Ok(()) };
        let was_intact = self.dirs.len() == 1 && !self.is_damaged();
        self.slip("CopyFromCheckpoint");
        note!(self, "{}/{name} is copied from the checkpoint", self.dirs[0]);
        self.put_outdated(Side::First, name.clone(), content.clone(), &origin);
        let Some(store) = self.open_durable(&self.dirs[0]).ok().filter(|_| was_intact) else { return Ok(()) };
        let report = store.report();
        let is_honest = report.position >= self.ledger.store.position || !report.clean || report.is_alarm();
        Ok(Check::SilentLoss
            .ensure(is_honest, || format!("the store seems to have been closed at {report}"))?)
    }

    fn put_outdated(&mut self, side: Side, name: String, content: Content, origin: &StoreRecord) {
        let is_abandoned = self.ledger.past().all(|version| version != origin.acked);
        self.ledger.store.has_other_past |= is_abandoned && origin.id == self.ledger.store.id;
        if (is_abandoned || origin.diverged[side])
            && self.dirs.len() == 2
            && self.census().is_alone(side.other())
        {
            self.ledger.store.diverged[side] |=
                matches!(FileKind::of(&name), FileKind::Segment | FileKind::HighWater);
        }
        let before = self.machine.read(self.dir(side)).files.remove(&name);
        self.machine.put_file(self.dir(side), &name, Some(&content));
        self.ledger.store.add_damaged(DamagedFile {
            name: name.clone(),
            before,
            after: Some(content.clone()),
        });
        self.ledger.store.has_old_role |= FileKind::of(&name) == FileKind::Role;
        self.ledger.store.has_foreign_spare |= is_spare(&name) && origin.id != self.ledger.store.id;
        self.ledger.store.has_abandoned_spare |= is_spare(&name) && is_abandoned;
        self.ledger.store.damage = Damage::More;
        self.ledger.store.is_mixed = true;
        // An entry that had been lost before the catch-up began may come back, and the saved copy still has it.
        if FileKind::of(&name) == FileKind::Segment {
            self.ledger.store.unanswered.clear();
        }
        self.ledger.store.outdated.push(OutdatedFile { name, content, is_accepted: false });
    }

    /// Removes the segments that were put back into a store without a mirror, as a refused open advises.
    pub(super) fn take_out_segments(&mut self) -> Flow {
        self.forget_replaced_files();
        let outdated = self.ledger.store.outdated.iter().map(|file| file.name.clone());
        let names: Vec<_> = outdated.filter(|name| FileKind::of(name) == FileKind::Segment).collect();
        if names.is_empty() || self.dirs.len() == 2 {
            return Err(Stop::Interrupted);
        }
        for name in names {
            note!(self, "the operator takes out {name}");
            let before = self.machine.read(&self.dirs[0]).files.remove(&name);
            self.machine.put_file(&self.dirs[0], &name, None);
            self.ledger.store.add_damaged(DamagedFile { name, before, after: None });
        }
        self.coverage.remedy("TakeOut");
        Ok(())
    }

    pub(super) fn put_back_directory(&mut self, copy: u8, member: Option<Side>) {
        let Some(copy) = self.copies.iter().cycle().nth(copy.into()).cloned() else { return };
        // What was not a member of this mirror can only come back as a whole.
        let is_member = |side: &Side| {
            copy.store.id == self.ledger.store.id
                && copy.members[*side].files.contains_key(seawall_format::mirror::NAME)
        };
        let member = member.filter(is_member);
        self.slip(if member.is_some() { "PutBackMember" } else { "PutBackStore" });
        for side in Side::BOTH.into_iter().take(self.dirs.len()).filter(|side| member != Some(side.other())) {
            self.replace_directory(side, &copy.members[side]);
            note!(self, "the node now uses {}, a copy from step {}", self.dir(side), copy.step);
        }
        let Some(side) = member else {
            self.ledger.store = StoreRecord { is_rolled_back: true, is_rewound: true, ..copy.store };
            self.has_lost_reserve = true;
            return self.application.abandon_past(self.ledger.live());
        };
        let store = &mut self.ledger.store;
        store.damage = Damage::More;
        store.is_mixed = true;
        store.diverged[side] = true;
        store.has_old_role = true;
        store.promised = Position(0);
        store.damaged.extend(copy.store.damaged);
        for (name, content) in copy.members[side].files.clone() {
            if matches!(FileKind::of(&name), FileKind::Role | FileKind::HighWater) {
                store.outdated.push(OutdatedFile { name, content, is_accepted: false });
            }
        }
    }

    /// Gives a stopped node another directory with these files.
    pub(super) fn replace_directory(&mut self, side: Side, copy: &Directory) {
        let dir = self.machine.new_directory(["store", "mirror"][side]);
        if copy.files.keys().any(|name| FileKind::of(name) == FileKind::Segment) {
            self.machine.by_hand(|disk| disk.create_dir(&format!("{dir}/{}", seawall_format::snapshot::DIR)));
        }
        self.machine.put_files(&dir, &copy.files);
        self.machine.hook().loses_names = (self.dirs.len() == 1).then(|| dir.clone());
        let old = std::mem::replace(&mut self.dirs[[0, 1][side]], dir);
        self.machine.put_files(&old, &[].into());
    }

    fn slip(&mut self, name: &'static str) {
        self.kill();
        self.coverage.fault(name);
    }

    /// A file stops being an excuse once it has been repaired, replaced or deleted.
    pub(super) fn forget_replaced_files(&mut self) {
        if self.is_damaged() {
            let census = self.census();
            let durable = self.census_of(self.machine.disk.durable_image());
            let store = &mut self.ledger.store;
            store.outdated.retain(|file| census.has_file(file, None));
            store
                .damaged
                .retain(|file| census.directories().chain(durable.directories()).any(|it| file.is_in(it)));
        }
    }

    /// Runs a command whose target is the running store or its checkpoint. It must be refused, and change nothing (P46).
    pub(super) fn repeat(&mut self, command: Command) -> Flow {
        self.bring_up()?;
        // The lock is on a file, so it goes with that file.
        if command == Command::Open && self.is_damaged() {
            return Ok(());
        }
        // Nor can a lock on a dead disk keep the other half of a split mirror from running alone.
        let is_split =
            |side: Side| self.ledger.store.diverged[side] && self.machine.is_dead(self.dir(side.other()));
        if command == Command::Open && Side::BOTH.into_iter().any(is_split) {
            return Ok(());
        }
        let store = self.machine.volume(&self.dirs[0]);
        let checkpoint = self.dir_at(Place::Checkpoint);
        let target = checkpoint
            .clone()
            .filter(|_| command == Command::Checkpoint)
            .unwrap_or_else(|| self.dirs[0].clone());
        let before = self.machine.footprint(&target);
        // The new disk of a mirror member is not in use until its resync has begun.
        if before.0.is_empty() {
            return Ok(());
        }
        let is_accepted = match (command, checkpoint.map(|dir| self.machine.volume(&dir))) {
            (Command::Create, _) => {
                Engine::create_in(&store, &self.config.create_options(self.cluster, self.node)).is_ok()
            }
            (Command::Open, _) => self.call_open()?.is_ok(),
            (Command::Checkpoint, Some(to)) => {
                simulation::checkpoint(&self.engine(), &to, || Ok(false), |_| false).is_ok()
            }
            (Command::Restore, Some(from)) => Backup::of_vfs(from)
                .and_then(|it| it.write_in(&store, Purpose::Replacement, &|_, _| ()))
                .is_ok(),
            (Command::Salvage, Some(from)) => {
                Salvage::of_vfs(from).and_then(|it| it.accept_loss().write_in(&store, &|_, _| ())).is_ok()
            }
            (_, None) => return Ok(()),
        };
        self.coverage.fault("RepeatedCommand");
        Check::UnsafeCommand
            .ensure(!is_accepted, || format!("the command succeeds although {target} is in use"))?;
        Check::UnsafeCommand.ensure(self.machine.footprint(&target) == before, || {
            format!("a refused command has changed {target}")
        })?;
        note!(self, "the command is refused");
        self.check_engine()
    }
}
