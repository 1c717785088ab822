//! The remedies that keep the store: scrub, resync, repair and catch-up. The ledger plays the peers.

use seawall::{Engine, Entry, Error, GroupId, Lost, SideFault, SnapshotOwner};
use seawall_testkit::observe::View;

use super::{Flow, Stop, World, completed};
use crate::oracle::{Check, Damage, Directory, Fact, Group, Snapshot, What, properties};
use crate::simulator::application::{acts, elected_by};
use crate::simulator::config::Setting;
use crate::simulator::step::Size;

impl World {
    pub(super) fn scrub(&mut self) -> Flow {
        let lost = self.attempt("the scrub", |engine| engine.scrub(u64::MAX))?.lost;
        Check::FalseAlarm
            .ensure(lost.is_empty() || self.is_damaged(), || format!("a scrub reports {lost:?}"))?;
        self.coverage.remedy("Scrub");
        self.check_losses_are_remembered()
    }

    /// Checks that the next open would report the corrupt entries that this run knows of (P13, P43). A second fault could
    /// destroy the record of the first.
    pub(super) fn check_losses_are_remembered(&mut self) -> Flow {
        let Some(Lost::Entries { group, from, .. }) = self.engine().lost().pop() else { return Ok(()) };
        if self.ledger.store.damage > Damage::OneSector || self.dirs.len() == 2 || self.calls_fail() {
            return Ok(());
        }
        let check = |world: &mut Self| {
            let Ok((engine, report)) = world.call_open()? else { return Ok(()) };
            let is_reported = report.lost.iter().any(|lost| lost.group() == Some(group));
            let is_corrupt =
                matches!(View::read(&engine, group, from..from.next()), Err(Error::Damaged { .. }));
            Ok(Check::ReadersDisagree.ensure(is_reported || !is_corrupt, || {
                format!("the open has forgotten that entry {from} of group {group} is corrupt: {report}")
            })?)
        };
        Ok(self.suppose(
            self.machine.disk.after_kill(),
            || "suppose that the node restarts now".into(),
            check,
        )?)
    }

    pub(super) fn resync(&mut self) -> Flow {
        if self.dirs.len() == 1 {
            return Ok(());
        }
        self.attempt("the resync", Engine::resync)?;
        note!(self, "the resync succeeds");
        self.coverage.remedy("Resync");
        self.ledger.store.has_old_role = false;
        if !self.census().has_roles() {
            return Err(Check::NotRepaired
                .found("a member has no role record")
                .with(Fact::NoRoleRecord)
                .into());
        }
        Ok(())
    }

    pub(super) fn new_disk(&mut self) -> Flow {
        self.bring_up()?;
        let Some(out) = self.engine().status().mirror.and_then(|mirror| mirror.out) else { return Ok(()) };
        // The disk is changed between two runs, and only once the other member has recorded that it is alone.
        self.running(Self::close)?;
        if !self.census().is_alone(out.side.other()) {
            return Ok(());
        }
        note!(self, "the {} member gets a new disk", out.side);
        self.replace_directory(out.side, &Directory::default());
        self.ledger.store.held[out.side] = None;
        self.ledger.store.diverged[out.side] = true;
        self.running(|world| world.attempt("the resync", Engine::resync_new_disk))?;
        self.coverage.remedy("NewDisk");
        Ok(())
    }

    /// Tries every local remedy, and then asks a peer for what is still lost.
    pub(super) fn repair(&mut self) -> Flow {
        let before = self.durable_census();
        if self.dirs.len() == 2 && self.config.has(Setting::LazyReads) {
            // A supervisor does not wait for the mirror.
            for lost in self.engine().lost() {
                self.repair_entries(&lost)?;
            }
        }
        // A peer can help even if the other member cannot.
        completed(self.resync())?;
        // What the peer supplies would hide a copy that the resync has destroyed.
        self.check_last_copies(before)?;
        if self.engine.is_none() {
            return Err(Stop::Interrupted);
        }
        self.scrub()?;
        let state = self.ledger.live().clone();
        let is_covered = |lost: &Lost| matches!(lost, Lost::Entries { group, from, .. } if *from <= state.groups[group].floor());
        // A local repair may compact the entries that a snapshot covers, or may not. The application does that itself.
        for id in self.engine().lost().iter().filter(|lost| is_covered(lost)).filter_map(Lost::group) {
            self.write(&acts(id, [What::Compact(state.groups[&id].floor())]))?;
        }
        let mut census = self.census();
        // Without its role record, nothing vouches for a member that is out of service.
        if let Some(out) = self
            .engine()
            .status()
            .mirror
            .and_then(|mirror| mirror.out)
            .filter(|out| out.fault == SideFault::Foreign && !census.has_roles())
        {
            census.exclude(out.side);
        }
        let left = self.attempt("the local repair", Engine::repair_locally)?;
        // A store whose active segment was deleted can repair nothing until it is restarted.
        self.check_engine()?;
        for lost in left {
            if !self.calls_fail() {
                self.excuse(properties::loss(&self.ledger, &census, &lost)?);
            }
            note!(self, "a peer supplies {lost}");
            match lost {
                Lost::Entries { .. } => self.repair_entries(&lost)?,
                Lost::SnapshotPointer { group, .. } => self.repair_snapshot(group, &state.groups[&group])?,
                _ => continue,
            }
            self.coverage.remedy("Repair");
        }
        if self.engine().lost().is_empty() {
            self.forget_replaced_files();
        }
        Ok(())
    }

    fn repair_entries(&mut self, lost: &Lost) -> Flow {
        let Lost::Entries { group, from, to, .. } = *lost else { return Ok(()) };
        let entries: Vec<Entry> =
            self.ledger.live().groups[&group].entries.range(from..=to).map(|(_, it)| it.clone()).collect();
        self.attempt("the repair", |engine| engine.repair_range(group, &entries)).map(drop)
    }

    /// Supplies the corrupt chunks or, without a manifest, the whole snapshot.
    fn repair_snapshot(&mut self, id: GroupId, group: &Group) -> Flow {
        let snapshot = group
            .snapshot
            .clone()
            .ok_or_else(|| Check::FalseAlarm.found("a snapshot that never existed is lost"))?;
        let engine = self.engine();
        let Ok(chunks) = self.call(|| engine.snapshot_reader(id).map(|reader| reader.chunks().to_vec()))?
        else {
            return self.write(&acts(id, [What::Snapshot(Snapshot { digest: None, ..snapshot })]));
        };
        let mut rest = &snapshot.content[..];
        for raw in chunks.iter().map_while(|chunk| rest.split_off(..chunk.raw_len as usize)) {
            self.attempt("the repair", |engine| engine.repair_chunk(id, raw))?;
        }
        Ok(())
    }

    /// Stores what the peers have committed, up to an entry with the group's next token.
    pub(super) fn catch_up(&mut self, rank: u8) -> Flow {
        let Some(id) = self.recovering().into_iter().cycle().nth(rank.into()) else { return Ok(()) };
        let mut entries = self.fetch(id)?;
        let mut group = self.ledger.live().groups[&id].clone();
        group.last = entries.last().map_or(group.last, |entry| entry.id);
        let vote = self.application.new_vote(&group, false);
        let carrier = self.application.entry(id, elected_by(&vote), group.last.index.next(), Size::Small);
        let is_second = self.first_tokens.contains(&id);
        let mut batches: Vec<_> =
            entries.iter().map(|entry| acts(id, [What::Append(entry.clone())])).collect();
        let end = [What::Append(carrier.clone()), What::Commit(carrier.id.index)];
        batches.push(acts(id, end.into_iter().chain(is_second.then(|| What::Vote(vote.clone())))));
        entries.push(carrier);
        self.submit(&batches, |engine| {
            // A token is random. The entry stands for an encrypted one, which keeps the token off the disk.
            let token = engine.rejoin_token(id)?.unwrap_or_default();
            let plain = |at| if at + 1 == entries.len() { token.as_bytes() } else { &[] };
            engine.catch_up_encoded(id, &entries, plain, |_| vote.clone())
        })?;
        self.ledger.store.peers.remove(&id);
        self.first_tokens.insert(id);
        if is_second {
            self.coverage.remedy("CatchUp");
        }
        Ok(())
    }

    /// Returns the peers' entries after the group's last. If they have compacted those, installs their snapshot first.
    fn fetch(&mut self, id: GroupId) -> Flow<Vec<Entry>> {
        self.ledger.store.unanswered.retain(|group| *group != id);
        let Some(peer) = self.ledger.store.peers.get(&id).cloned() else { return Ok(Vec::new()) };
        let is_behind = self.ledger.live().groups[&id].last.index < peer.purged.index;
        if let Some(snapshot) = peer.snapshot.clone().filter(|_| is_behind) {
            let index = snapshot.id.index;
            self.write(&match snapshot.owner {
                SnapshotOwner::Owned => acts(id, [What::Install(Snapshot { digest: None, ..snapshot })]),
                SnapshotOwner::External => acts(id, [What::Snapshot(snapshot), What::Compact(index)]),
            })?;
        }
        let last = self.ledger.live().groups[&id].last;
        let following =
            peer.entries.range(last.index.next()..).filter(|_| peer.term(last.index) == Some(last.term));
        Ok(following.map(|(_, entry)| entry.clone()).collect())
    }
}
