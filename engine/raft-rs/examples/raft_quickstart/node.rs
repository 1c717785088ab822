//! One node of raft-rs with its supervisor. The guide shows this file.

use std::io::{self, BufRead};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType, SnapshotMetadata,
};
use raft::{Config, RawNode, SnapshotStatus};
use seawall::repair::Fault;
use seawall_raft::{Action, Group, Running, StateMachine, Supervisor, Wait, is_recoverable};

const TICK: Duration = Duration::from_millis(100);
const STEP: Duration = Duration::from_secs(1);
const SNAPSHOT_ENTRIES: u64 = 50;

pub(crate) trait Network: Clone + Send + Sync + 'static {
    /// Delivers an `Event::Message`, or loses it.
    fn send(&self, message: Message);
    /// Returns the reply of that node's `Supervisor::serve`, or `None` after a failure or a timeout.
    fn call(&self, to: u64, request: &[u8]) -> Option<Vec<u8>>;
}

pub(crate) enum Event {
    Message(Message),
    Proposal(String),
    Action(Result<Action, Fault>),
}

pub(crate) struct Node<N> {
    pub(crate) id: u64,
    pub(crate) group: Group,
    pub(crate) supervisor: Arc<Supervisor>,
    pub(crate) network: N,
    pub(crate) machine: Arc<Mutex<Machine>>,
}

/// The state machine. It outlives each `RawNode`, because it may be the last intact copy.
#[derive(Default)]
pub(crate) struct Machine {
    pub(crate) text: String,
    applied: u64,
    conf: ConfState,
    saved: u64,
}

impl StateMachine for Machine {
    fn applied(&self) -> (u64, ConfState) {
        (self.applied, self.conf.clone())
    }

    fn load(&mut self, metadata: &SnapshotMetadata, data: &mut dyn BufRead) -> io::Result<()> {
        self.text = io::read_to_string(data)?;
        self.conf = metadata.get_conf_state().clone();
        self.applied = metadata.index;
        self.saved = metadata.index;
        Ok(())
    }
}

impl<N: Network> Node<N> {
    /// The Raft thread. `inbox` sends to `events`.
    pub(crate) fn run(&self, inbox: Sender<Event>, events: &Receiver<Event>) -> Result<()> {
        let steps = self.spawn_supervisor(inbox);
        let mut raw: Option<RawNode<Group>> = None;
        let mut next_tick = Instant::now();
        let mut next_step = Some(next_tick); // `None` during a step
        loop {
            let mut result = Ok(());
            match (events.recv_timeout(next_tick.saturating_duration_since(Instant::now())), &mut raw) {
                (Ok(Event::Message(message)), Some(raw)) if self.supervisor.admits(message.from) => {
                    drop(raw.step(message));
                }
                (Ok(Event::Proposal(line)), Some(raw)) => {
                    match self.group.check_proposal(&[], line.as_bytes()) {
                        Ok(()) => drop(raw.propose(Vec::new(), line.into_bytes())),
                        Err(error) => eprintln!("node {} refuses a command: {error}", self.id),
                    }
                }
                (Ok(Event::Action(action)), _) => {
                    let has_more = matches!(action, Ok(Action::Wait(Wait::InProgress)));
                    next_step = Some(Instant::now() + if has_more { Duration::ZERO } else { STEP });
                    result = self.follow(action?, &mut raw);
                }
                _ => {}
            }
            if next_tick <= Instant::now() {
                next_tick = Instant::now() + TICK;
                raw.as_mut().map(RawNode::tick);
            }
            if let Some(raw) = raw.as_mut().filter(|raw| raw.has_ready()) {
                result = self.handle_ready(raw);
            }
            match result {
                Err(error) if is_recoverable(&error) => raw = None, // the supervisor starts it again
                result => result?,
            }
            if next_step.take_if(|due| *due <= Instant::now()).is_some() {
                steps.send(raw.as_ref().map(Running::of))?;
            }
        }
    }

    /// A step calls the peers and can take seconds, so it has a thread of its own.
    fn spawn_supervisor(&self, inbox: Sender<Event>) -> Sender<Option<Running>> {
        let (steps, states) = channel();
        let supervisor = self.supervisor.clone();
        let network = self.network.clone();
        let step = move |state| supervisor.step_concurrently(state, |to, request| network.call(to, request));
        std::thread::spawn(move || {
            states.iter().try_for_each(|state| inbox.send(Event::Action(step(state))).ok())
        });
        steps
    }

    fn follow(&self, action: Action, raw: &mut Option<RawNode<Group>>) -> raft::Result<()> {
        match (action, raw.as_mut()) {
            (Action::Start, _) => {
                let logger = slog::Logger::root(slog::Discard, slog::o!());
                let machine = &mut *self.machine.lock().unwrap();
                *raw = Some(self.group.start(&Config::new(self.id), machine, &logger)?);
            }
            (Action::Wait(reason), _) => eprintln!("node {} waits: {reason}", self.id),
            (Action::Stop, _) => *raw = None,
            (Action::Snapshot, _) => drop(self.save_snapshot()), // the supervisor asks again if it fails
            (Action::TransferLeader(to), Some(raw)) => raw.transfer_leader(to),
            (Action::Propose(token), Some(raw)) => drop(raw.propose(token, Vec::new())),
            _ => {}
        }
        Ok(())
    }

    fn handle_ready(&self, raw: &mut RawNode<Group>) -> raft::Result<()> {
        let mut snapshot_receivers = Vec::new();
        let mut send = |messages: Vec<Message>| {
            for message in messages {
                if message.get_msg_type() == MessageType::MsgSnapshot {
                    snapshot_receivers.push(message.to);
                }
                self.network.send(message);
            }
        };
        let mut ready = raw.ready();
        send(ready.take_messages());
        self.group.persist(&ready, &mut *self.machine.lock().unwrap())?;
        send(ready.take_persisted_messages()); // only after `persist`
        self.apply(raw, ready.take_committed_entries())?;
        let mut light = raw.advance(ready);
        send(light.take_messages());
        self.apply(raw, light.take_committed_entries())?;
        raw.advance_apply();
        for to in snapshot_receivers {
            raw.report_snapshot(to, SnapshotStatus::Finish); // or Raft would never resend a lost one
        }

        let due =
            self.group.snapshot_wanted().unwrap_or(self.machine.lock().unwrap().saved + SNAPSHOT_ENTRIES);
        if raw.raft.raft_log.applied >= due {
            drop(self.save_snapshot()); // a fatal error also fails the next write
        }
        Ok(())
    }

    fn apply(&self, raw: &mut RawNode<Group>, entries: Vec<Entry>) -> raft::Result<()> {
        let mut machine = self.machine.lock().unwrap();
        for entry in entries {
            match entry.get_entry_type() {
                EntryType::EntryNormal => machine.text += &String::from_utf8_lossy(&entry.data),
                EntryType::EntryConfChange => {
                    machine.conf = raw.apply_conf_change(&ConfChange::parse_from_bytes(&entry.data)?)?;
                }
                EntryType::EntryConfChangeV2 => {
                    machine.conf = raw.apply_conf_change(&ConfChangeV2::parse_from_bytes(&entry.data)?)?;
                }
            }
            machine.applied = entry.index;
        }
        Ok(())
    }

    fn save_snapshot(&self) -> raft::Result<()> {
        let mut machine = self.machine.lock().unwrap();
        self.group.save_snapshot(machine.applied, &machine.conf, machine.text.as_bytes())?;
        machine.saved = machine.applied;
        self.group.compact(self.supervisor.compaction_limit(machine.applied))
    }
}
