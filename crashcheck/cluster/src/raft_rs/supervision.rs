//! Steps a group's supervisor once a second, and does what it returns.

use std::time::Duration;

use seawall::GroupId;
use seawall_raft::{Action, Running, Wait};

use super::Replica;
use crate::application::End;
use crate::config::Home;
use crate::report::Event;

const STEP_INTERVAL: Duration = Duration::from_secs(1);

impl Replica {
    pub(super) fn supervise(&mut self, now: Duration) {
        if now < self.next_step || self.end.is_some() {
            return;
        }
        let mut slowest = Duration::ZERO;
        let running = self.raw.as_ref().map(Running::of);
        let action = match &self.supervisor {
            Some(supervisor) => supervisor.step(running, |to, request| self.call(to, request, &mut slowest)),
            None => Ok(self.unsupervised_action()),
        };
        let is_urgent = matches!(action, Ok(Action::Wait(Wait::InProgress)));
        self.next_step = now + if is_urgent { slowest } else { slowest.max(STEP_INTERVAL) };
        match action {
            _ if !self.context.is_alive() => {}
            Ok(action) => {
                let done = self.act(action);
                self.check(done);
                self.snapshot_if_due();
            }
            Err(fault) => {
                self.stop();
                self.end = Some(End::Fault(fault));
            }
        }
    }

    /// An application without a supervisor runs Raft whenever the store allows it, and repairs nothing.
    fn unsupervised_action(&self) -> Action {
        let status = self.group.engine().group(GroupId(self.id));
        if !status.is_ok_and(|status| status.lost.is_empty() && !status.recovering) {
            Action::Stop
        } else if self.raw.is_none() {
            Action::Start
        } else if self.group.snapshot_wanted().is_some() {
            Action::Snapshot
        } else {
            Action::Continue
        }
    }

    fn act(&mut self, action: Action) -> raft::Result<()> {
        self.waiting = if let Action::Wait(reason) = &action { Some(reason.to_string()) } else { None };
        match (action, &mut self.raw) {
            (Action::Start, None) => self.start()?,
            (Action::Wait(Wait::Failed(error)), None) => return Err(error),
            // The guide asks this for a durable state machine that the store does not know of, as after a founding.
            (Action::Wait(Wait::NoIntactCopy { .. }), None)
                if self.context.habits().home == Home::Records && self.group.must_load_snapshot()? =>
            {
                self.snapshot(0)?;
            }
            (Action::Wait(_), None) | (Action::Continue, Some(_)) => {}
            (Action::Stop, _) => self.stop(),
            (Action::Snapshot, _) => self.snapshot(0)?,
            (Action::TransferLeader(to), Some(raw)) => {
                raw.transfer_leader(to);
                self.context.env.count(Event::LeadershipHandedOver);
            }
            // Raft drops a proposal while it hands the leadership over.
            (Action::Propose(token), Some(raw)) => drop(raw.propose(token, Vec::new())),
            (action, raw) => panic!("the supervisor returns {action:?}, and Raft runs: {}", raw.is_some()),
        }
        Ok(())
    }
}
