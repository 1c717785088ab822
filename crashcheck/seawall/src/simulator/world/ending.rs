//! The end of a life: the faults stop, and the usual remedies must make the store healthy.

use seawall::internals::read_evidence;
use seawall::{Act, Event, Side, Store};

use super::{Flow, Stop, World, completed};
use crate::list;
use crate::oracle::{Check, Fact, Finding, properties};
use crate::simulator::config::Setting;
use crate::simulator::hook::lose_power;
use crate::simulator::step::{FileKind, Step};

/// One remedy can uncover the need for another, as a restart does for a missing file.
const ROUNDS: usize = 6;

impl World {
    pub(super) fn recover(&mut self) -> Result<(), Finding> {
        if let Some(story) = &mut self.story {
            story.push("Then the faults stop.".into());
        }
        self.fix_disks();
        // Damage stays in a pinned segment until it is archived.
        self.config.0.retain(|setting| !matches!(setting, Setting::PinAll | Setting::PinTwo));
        self.cancel_trap();
        self.overlap = None;
        for _ in 0..ROUNDS {
            if completed(self.recover_once())?.is_some() {
                return Ok(());
            }
            self.kill();
            if self.shows_lost_name() {
                note!(self, "the machine is restarted");
                self.reboot(lose_power(&self.machine.disk, 0));
            }
        }
        let is_healthy_in_cache = |dir: &String| {
            let verified =
                Store::open_read_only_in(self.machine.volume(dir)).and_then(|(store, _)| store.verify());
            verified.is_ok_and(|report| report.damage.is_empty())
                && self.machine.footprint(dir).1 != self.machine.read(dir)
        };
        Err(Check::NotRepaired
            .found(format!("after {ROUNDS} rounds of restarts and repairs, {}", self.last_error))
            .with_if(self.dirs.iter().all(is_healthy_in_cache), Fact::OnlyInCache))
    }

    /// Whether a failed directory sync may have left damage on the disk that the cache hides. No call reveals that before a
    /// reboot. But an open must repeat the rename that repaired a single fault, because the audit log records it.
    fn shows_lost_name(&self) -> bool {
        let is_about_damage = |event: &Event| {
            let kind = FileKind::of(event.text.split(':').next().unwrap_or_default());
            matches!(event.act, Act::Mended | Act::Restored | Act::RestoredChunk | Act::Found)
                && matches!(kind, FileKind::Segment | FileKind::Snapshot)
        };
        if !self.is_damaged() || !self.machine.hook().has_lost_names {
            return false;
        }
        let store = &self.ledger.store;
        let log = read_evidence(&self.machine.volume(&self.dirs[0]), &store.id).unwrap_or_default();
        let is_recorded = store.faults == 1
            && !store.is_mixed
            && log.events.iter().any(|noted| is_about_damage(&noted.event));
        let (names, durable) = self.machine.footprint(&self.dirs[0]);
        let is_recycled = |name: &String| FileKind::of(name) == FileKind::Segment && !names.contains(name);
        !is_recorded || durable.files.keys().any(is_recycled)
    }

    fn recover_once(&mut self) -> Flow {
        self.running(Self::read_all)?;
        self.running(Self::repair)?;
        if self.engine().status().mirror.is_some_and(|mirror| mirror.out.is_some())
            && completed(self.running(Self::resync))?.is_none()
        {
            self.new_disk()?;
            return Err(Stop::Interrupted);
        }
        while !self.recovering().is_empty() {
            self.running(|world| world.catch_up(0))?;
        }
        self.running(|world| world.work(Step::Batch))?;
        self.running(Self::close)?;
        self.dirs.clone().iter().try_for_each(|dir| self.verify(dir))
    }

    /// Checks that a directory by itself durably holds everything, and that no reader finds any damage (P34, P43, P44).
    fn verify(&mut self, dir: &str) -> Flow {
        let Some(problem) = self.problem_in(dir)? else { return Ok(()) };
        self.last_error = format!("{dir} is not healthy: {problem}");
        Check::FalseAlarm.ensure(self.is_damaged() || self.has_failed, || self.last_error.clone())?;
        note!(self, "{}", self.last_error);
        Err(Stop::Interrupted)
    }

    fn problem_in(&mut self, dir: &str) -> Result<Option<String>, Finding> {
        let store = match self.open_durable(dir) {
            Ok(store) => store,
            Err(e) => return Ok(Some(e.to_string())),
        };
        match store.verify().map(|report| report.damage) {
            Ok(damage) if damage.is_empty() && !store.report().is_alarm() => {}
            Ok(damage) => {
                return Ok(Some(format!(
                    "{}; verify reports: {}",
                    store.report(),
                    list(damage.first(), "", |it| format!("{}: {}", it.file, it.what))
                )));
            }
            Err(e) => return Ok(Some(format!("verify fails: {e}"))),
        }
        if let Err(finding) = properties::unchanged(&mut self.ledger, &store) {
            // Latent damage can take a member out of service as late as the close.
            let census = self.census();
            let is_out = |side: Side| self.dir(side) == dir && census.is_alone(side.other());
            return if Side::BOTH.into_iter().any(is_out) {
                Ok(Some("it is out of service".into()))
            } else {
                Err(finding)
            };
        }
        match properties::contents(&self.ledger, &store)?.first() {
            Some((lost, e)) => {
                Err(Check::ReadersDisagree.found(format!("verify passes, but {lost} cannot be read: {e}")))
            }
            None => Ok(None),
        }
    }
}
