//! The state machine of a mirror: a queue of calls for each member, and the rule for answering a call.
//!
//! It does no I/O and never blocks; `stream` drives it. `crashcheck/seawall/tla/SeawallMirror.tla` specifies
//! it.
//!
//! - A member in service runs every call in the same order, and never continues past one that failed only
//!   there. So each member alone is a state that a crash could have left.
//! - Once a member is out of service, nothing is answered until the other has durably recorded that it is
//!   alone.
//! - The last member is never taken out of service. Its errors go to the caller.
//! - Calls start to wait for a rejoining member before any badge says that it is in service.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, OnceLock, Weak};

use seawall_format::mirror::{Badge, Role};

use super::dir::Dir;
use crate::sync::{Mutex, lock};
use crate::types::mirror::{MirrorMode, Side, SideFault};

/// The kinds of call that the rule distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A write of this many bytes.
    Write(u64),
    Sync {
        handle: usize,
        all: bool,
    },
    Open,
    Other,
    /// Waits for both members in every mode.
    Barrier,
    /// A call for one member only.
    Own(Side),
    /// A badge write for one member. If it fails, that member cannot continue.
    Badge(Side),
}

impl Kind {
    fn only(self) -> Option<Side> {
        match self {
            Self::Own(member) | Self::Badge(member) => Some(member),
            _ => None,
        }
    }
}

/// What a queued call counts against the lag limit, besides its data.
const CALL_BYTES: u64 = 256;
/// A queued open keeps a file open, so this many of them reach the lag limit.
const MAX_OPENS: u64 = 256;

pub(crate) type Run = Box<dyn Fn(&Dir) -> io::Result<()> + Send + Sync>;

pub(super) struct Task {
    pub number: u64,
    pub run: Run,
    kind: Kind,
    weight: u64,
    succeeded: [OnceLock<bool>; 2],
    errors: Mutex<[Option<io::Error>; 2]>,
}

impl Task {
    fn on(&self, member: Side) -> Option<bool> {
        self.succeeded[member].get().copied()
    }

    fn fault(&self, member: Side) -> SideFault {
        lock(&self.errors)[member].as_ref().expect("the member's error is set and not yet taken").into()
    }
}

/// A member's progress towards being in service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Out,
    /// It runs only calls that are addressed to it.
    Attached,
    /// It repeats the other member's completed calls, and no caller waits for it.
    Following,
    /// Like `Following`, but callers wait for it.
    Joining,
    In,
}

/// One member and its queue. A running call stays at the front.
pub(super) struct MemberQueue {
    pub dir: Arc<Dir>,
    pub phase: Phase,
    /// Why it was last taken out of service.
    pub fault: SideFault,
    pub queue: VecDeque<Arc<Task>>,
    pub bytes: u64,
    pub busy: bool,
    /// The number of calls that have returned.
    pub steps: u64,
}

impl MemberQueue {
    pub(super) fn new(dir: Arc<Dir>, phase: Phase, fault: SideFault) -> Self {
        Self { dir, phase, fault, queue: VecDeque::new(), bytes: 0, busy: false, steps: 0 }
    }

    fn push(&mut self, task: &Arc<Task>) {
        self.bytes += task.weight;
        self.queue.push_back(task.clone());
    }

    fn take(&mut self, at: usize) {
        self.bytes -= self.queue.remove(at).expect("it is in the queue").weight;
    }

    /// Whether its first call failed, and it is waiting for the other member's result.
    fn is_halted(&self) -> bool {
        self.queue.front().is_some_and(|task| task.on(self.dir.member).is_some())
    }

    fn owes(&self, task: &Arc<Task>) -> bool {
        let least = if task.kind.only().is_some() { Phase::Attached } else { Phase::Joining };
        self.phase >= least
            && task.on(self.dir.member).is_none()
            && self.queue.iter().rev().any(|queued| Arc::ptr_eq(queued, task))
    }
}

/// What a caller does next.
pub(super) enum NextStep {
    Done(io::Result<()>),
    /// Wait for this member, however long it takes.
    Needs(Side),
    /// Wait for this member, or take it out of service after the timeout.
    Wants(Side),
}

/// In mode `Either`, if callers run the calls themselves, the members take turns to lead for this many calls.
const TURN: u64 = 8;

pub(super) struct MemberQueues {
    pub queues: [MemberQueue; 2],
    pub mode: MirrorMode,
    pub max_lag_bytes: u64,
    pub store: [u8; 16],
    pub generation: u64,
    /// The numbers of the last call issued, and of the last call for both members that was answered.
    pub issued: u64,
    pub answered: u64,
    /// The latest write of an `Alone` badge. No call is answered until it completes.
    pub fence: Option<Arc<Task>>,
    /// For each member, a read that exceeded the timeout. It is alive until that read returns.
    pub overdue: [Weak<()>; 2],
    /// Why the mirror has stopped making calls.
    pub stopped: Option<String>,
}

impl MemberQueues {
    pub(super) fn is_in(&self, member: Side) -> bool {
        self.queues[member].phase == Phase::In
    }

    pub(super) fn is_overdue(&self, member: Side) -> bool {
        self.overdue[member].strong_count() > 0
    }

    pub(super) fn issue(&mut self, kind: Kind, run: Run) -> Arc<Task> {
        self.issued += 1;
        let weight = match kind {
            Kind::Write(bytes) => CALL_BYTES + bytes,
            Kind::Open => CALL_BYTES + self.max_lag_bytes.min(u64::from(u32::MAX)) / MAX_OPENS,
            _ => CALL_BYTES,
        };
        let (succeeded, errors) = Default::default();
        let task = Arc::new(Task { number: self.issued, run, kind, weight, succeeded, errors });
        for lane in self.queues.iter_mut().filter(|lane| lane.phase != Phase::Out && self.stopped.is_none()) {
            if kind.only().map_or(lane.phase == Phase::In, |member| member == lane.dir.member) {
                lane.push(&task);
            }
        }
        task
    }

    pub(super) fn issue_role(&mut self, member: Side, role: Role) -> Arc<Task> {
        let badge = Badge { store: self.store, generation: self.generation, side: member, role };
        self.issue(Kind::Badge(member), Box::new(move |dir| dir.write_role(&badge)))
    }

    /// The call that a member may start now.
    pub(super) fn next(&self, member: Side) -> Option<&Arc<Task>> {
        let lane = &self.queues[member];
        let may = self.stopped.is_none() && lane.phase != Phase::Out && !lane.busy && !lane.is_halted();
        lane.queue.front().filter(|_| may)
    }

    /// Records the result of a member's first call.
    pub(super) fn finish(&mut self, member: Side, task: &Arc<Task>, result: io::Result<()>) {
        if self.queues[member].phase == Phase::Out {
            return;
        }
        assert!(Arc::ptr_eq(task, &self.queues[member].queue[0]), "calls run in queue order");
        let (other, succeeded) = (member.other(), result.is_ok());
        lock(&task.errors)[member] = result.err();
        task.succeeded[member].set(succeeded).expect("a call is made once");
        let is_shared = task.kind.only().is_none();
        let follows = is_shared && matches!(self.queues[other].phase, Phase::Following | Phase::Joining);
        match (succeeded, self.is_in(other), task.on(other)) {
            (true, is_in, there) => {
                self.queues[member].take(0);
                if is_in && there == Some(false) {
                    self.put_out(other, task.fault(other));
                } else if follows {
                    self.forward(other, task);
                }
            }
            // This may be the caller's error, which the other member will return too.
            (false, true, None) if is_shared => {}
            (false, true, Some(false)) => self.queues.iter_mut().for_each(|lane| lane.take(0)),
            (false, true, _) => self.put_out(member, task.fault(member)),
            // The last member lacks a call that may have been answered, or cannot record that it is alone.
            (false, false, there) if there == Some(true) || task.kind == Kind::Badge(member) => {
                let (mine, theirs) = (task.fault(member), &self.queues[other].fault);
                self.stopped = Some(format!("the {member} side {mine}, and the {other} side {theirs}"));
            }
            (false, false, _) => {
                self.queues[member].take(0);
                // The effect of the failed call is unknown, so the rejoining member cannot reproduce it.
                if follows && matches!(task.kind, Kind::Write(_) | Kind::Sync { .. }) {
                    self.put_out(other, SideFault::Behind);
                }
            }
        }
    }

    /// Queues a call that has completed on the other member for a rejoining one.
    fn forward(&mut self, member: Side, task: &Arc<Task>) {
        let lane = &mut self.queues[member];
        let is_following = lane.phase == Phase::Following;
        // Nothing relies on it yet, so a later sync can replace an earlier one. This lets it catch up.
        if is_following
            && matches!(task.kind, Kind::Sync { .. })
            && let Some(at @ 1..) = lane.queue.iter().rposition(|queued| queued.kind == task.kind)
        {
            lane.take(at);
        }
        lane.push(task);
        if is_following && lane.bytes > self.max_lag_bytes {
            self.put_out(member, SideFault::Stalled);
        }
    }

    /// Takes a member out of service, unless it is the last one.
    pub(super) fn put_out(&mut self, member: Side, fault: SideFault) {
        let (other, was) = (member.other(), self.queues[member].phase);
        if was == Phase::Out || !self.is_in(other) {
            return;
        }
        tracing::warn!(target: "seawall::vfs::mirrored::lanes", "the {member} member of the mirror {fault}");
        let lane = &mut self.queues[member];
        (lane.phase, lane.fault, lane.bytes) = (Phase::Out, fault, 0);
        if self.queues[other].is_halted() {
            self.queues[other].take(0);
        }
        failpoint!(MirrorOutUnsaid, return);
        if was >= Phase::Joining {
            self.record_degraded(other);
        }
    }

    /// Queues the badge that records that this member is alone.
    fn record_degraded(&mut self, member: Side) {
        metrics::gauge!("seawall_mirror_sides_in").set(1.0);
        self.generation += 1;
        self.fence = Some(self.issue_role(member, Role::Alone));
    }

    /// Puts a joining member in service. It now gets calls when they are issued, not after the other has run
    /// them.
    pub(super) fn let_in(&mut self, member: Side) {
        assert_eq!(self.queues[member].phase, Phase::Joining, "only a joining member enters service");
        let waiting = self.queues[member.other()].queue.clone();
        waiting
            .iter()
            .filter(|task| task.kind.only().is_none())
            .for_each(|task| self.queues[member].push(task));
        self.queues[member].phase = Phase::In;
    }

    /// A member's role while both are in service.
    pub(super) fn role(&self, member: Side) -> Role {
        match (self.mode, member) {
            (MirrorMode::Both, _) | (MirrorMode::Standby, Side::First) => Role::Awaited,
            (MirrorMode::Either, _) | (MirrorMode::Standby, Side::Second) => Role::Trailing,
        }
    }

    fn is_awaited(&self, member: Side, task: &Task) -> bool {
        let lane = &self.queues[member];
        self.role(member) == Role::Awaited
            || lane.phase == Phase::Joining
            || lane.bytes > self.max_lag_bytes
            || task.kind == Kind::Barrier
    }

    pub(super) fn answer(&mut self, task: &Arc<Task>) -> NextStep {
        if let Some(why) = &self.stopped {
            return NextStep::Done(Err(io::Error::other(why.clone())));
        }
        let owing = |task| Side::BOTH.map(|member| self.queues[member].owes(task).then_some(member));
        if let Some([Some(member), _] | [_, Some(member)]) = self.fence.as_ref().map(owing) {
            return NextStep::Needs(member);
        }
        match owing(task) {
            [Some(_), Some(_)] if self.mode == MirrorMode::Either && task.number / TURN % 2 == 1 => {
                return NextStep::Needs(Side::Second);
            }
            [Some(member), Some(_)] => return NextStep::Needs(member),
            [Some(member), None] | [None, Some(member)] => {
                let other = member.other();
                if self.is_in(other) && task.kind == Kind::Badge(member) {
                    return NextStep::Wants(member);
                } else if !self.is_in(other) || task.on(other) != Some(true) {
                    return NextStep::Needs(member);
                } else if self.is_awaited(member, task) {
                    return NextStep::Wants(member);
                }
            }
            [None, None] => {}
        }
        if task.kind.only().is_none() {
            self.answered = self.answered.max(task.number);
        }
        if Side::BOTH.into_iter().any(|member| task.on(member) == Some(true)) {
            return NextStep::Done(Ok(()));
        }
        let error = lock(&task.errors).iter_mut().find_map(Option::take);
        NextStep::Done(Err(error.unwrap_or_else(|| io::Error::other("that mirror member is out of service"))))
    }

    /// Whether a member has completed every call that was answered.
    pub(super) fn is_current(&self, member: Side) -> bool {
        self.has_done(member, self.answered)
    }

    /// Whether a member is in service and has completed the call with this number.
    pub(super) fn has_done(&self, member: Side, number: u64) -> bool {
        self.is_in(member) && self.queues[member].queue.front().is_none_or(|task| task.number > number)
    }
}
