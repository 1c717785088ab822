//! Decides whether an open was allowed to fail, and counts how often it would have been.

use seawall::{Error, Side};

use super::{Stop, World};
use crate::list;
use crate::oracle::properties::{self, Attempt};
use crate::oracle::{Census, Check, Excuse, Finding};
use crate::simulator::config::Setting;
use crate::simulator::machine::Machine;
use crate::simulator::step::FileKind;

impl World {
    pub(super) fn refused(&mut self, before: &Machine, census: &Census, error: &Error) -> Stop {
        note!(self, "the open is refused: {error}");
        self.coverage.outcome("refused");
        match self.excuse_refusal(before, census, error) {
            Ok(excuse) => self.excuse(excuse),
            Err(finding) => return self.survive(finding).map_or_else(Stop::Failed, |()| Stop::Interrupted),
        }
        Stop::Interrupted
    }

    fn excuse_refusal(
        &mut self,
        before: &Machine,
        census: &Census,
        error: &Error,
    ) -> Result<Excuse, Finding> {
        let is_intact = self.dirs.len() == 1 && !self.is_damaged();
        Check::FalseAlarm.ensure(!(is_intact && matches!(error, Error::Corrupt { .. })), || {
            format!("an intact store is refused: {error}")
        })?;
        if self.may_fail_to_open(census) {
            return Ok(Excuse::FailedCall);
        }
        // Evicting the page cache keeps the footprint, and syncing it keeps what a read returns.
        let is_same = |dir: &String| {
            before.footprint(dir) == self.machine.footprint(dir) || before.read(dir) == self.machine.read(dir)
        };
        // A frame whose fsync failed may leave the page cache after the open has accepted the store, and begun to write.
        let was_evicted = || {
            let cached = before.disk.image().files;
            let now = self.machine.disk.image().files;
            before.image_after_eviction().files.iter().any(|(path, evicted)| {
                FileKind::of(path) == FileKind::Segment
                    && cached[path] != *evicted
                    && now.get(path) == Some(evicted)
            })
        };
        let is_unchanged =
            !matches!(error, Error::Corrupt { .. }) || self.dirs.iter().all(is_same) || was_evicted();
        Check::UnsafeCommand.ensure(is_unchanged, || {
            let old = before.disk.image().files;
            let changed =
                self.machine.disk.image().files.into_iter().filter(|(path, now)| old.get(path) != Some(now));
            format!(
                "an open that refused the store has changed it: {}",
                list(changed, ", ", |(path, _)| path)
            )
        })?;
        let attempt = self.kind_of_open();
        self.ledger.store.chosen = None;
        // What only the page cache has can reveal a loss too.
        let cached = self.census_of(before.disk.image());
        let excuse = properties::refusal(&self.ledger, census, attempt, error);
        excuse.or_else(|_| properties::refusal(&self.ledger, &cached, attempt, error)).or_else(|finding| {
            // The scan has read a watermark there, and then evicted the frame with the record headers that it covers.
            let is_evicted = cached.watermark() > census.watermark();
            let obstacle = census.obstacle_up_to(cached.watermark(), &self.ledger);
            obstacle.filter(|_| is_evicted).ok_or(finding)
        })
    }

    /// Whether a failed call or a full disk may have failed an open of this store.
    fn may_fail_to_open(&mut self, census: &Census) -> bool {
        // An open evicts a role record whose fsync has failed.
        let durable = (self.dirs.len() == 2 && !self.failed_in.is_empty())
            .then(|| self.census_of(self.machine.disk.durable_image()));
        // A member that runs alone depends on the other's disk only for copies of what it has lost.
        let is_needless = |dir: &String| {
            let side = Side::BOTH.into_iter().find(|side| self.dirs.len() == 2 && self.dir(*side) == dir);
            let chosen = self.ledger.store.chosen;
            side.is_some_and(|side| {
                census.is_alone(side.other())
                    && durable.as_ref().is_some_and(|it| it.is_alone(side.other()))
                    && !census.is_alone(side)
                    && chosen != Some(side)
                    && (!census.has_damage_on(side.other(), &self.ledger.store)
                        || census.can_run_alone(side.other(), &self.ledger.store))
            })
        };
        let has_damage = self.is_damaged() && census.needs_space(&self.ledger);
        // A mirror has to write role records before either member may run alone.
        let lacks_roles = self.dirs.len() == 2 && !census.has_roles();
        let lacks_reserve = self.has_lost_reserve && !census.has_spares(&self.ledger.store);
        let needs_space = lacks_roles || has_damage || self.has_failed || lacks_reserve;
        self.has_lacked_descriptor
            || !self.failed_in.iter().all(is_needless)
            || (self.machine.is_full() && needs_space)
    }

    fn kind_of_open(&self) -> Attempt {
        match self.ledger.store.chosen {
            Some(side) => Attempt::Member(side),
            None if self.config.has(Setting::CatchUp) => Attempt::CatchUp,
            None => Attempt::Open,
        }
    }

    /// Counts whether the oracle would have objected to every error, had this open of a damaged store been refused.
    pub(super) fn count_strictness(&mut self, before: &Machine, census: &Census) {
        if !self.is_damaged() {
            return;
        }
        let cached = self.census_of(before.disk.image());
        let excuse = self.may_fail_to_open(census).then_some(Excuse::FailedCall);
        let ground = |census| {
            properties::grounds(&self.ledger, census, self.kind_of_open()).first().map(|it| it.excuse)
        };
        match excuse.or_else(|| ground(census)).or_else(|| ground(&cached)) {
            Some(excuse) => *self.coverage.lenient_opens.entry(excuse).or_default() += 1,
            None => self.coverage.strict_opens += 1,
        }
    }
}
