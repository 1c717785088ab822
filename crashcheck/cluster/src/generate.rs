//! Draws a plan from a seed. Each seed enables only some kinds of fault, so that those few meet often (swarm testing).

use std::time::Duration;

use fastrand::Rng;

use crate::config::{
    Config, Encoding, Fork, Framework, Habits, Home, Ids, Launch, ReadyStyle, SnapshotSource, SpaceCheck,
};
use crate::step::{Change, Damage, Exit, MessageFaults, Plan, Step, Target, When, Who};

type Draw = fn(&mut Generator) -> Step;

/// The seeds that end in this digit restore a backup.
const RESTORE_DIGIT: u64 = 6;
/// Those that end in this one keep a member away through many elections.
const ABSENCE_DIGIT: u64 = 1;
/// Those that end in this one have few faults, so that they reach a fork.
const FORK_DIGIT: u64 = 9;
/// Those that end in these digits run on a platform that copies and wipes volumes.
const PLATFORM_DIGITS: [u64; 2] = [3, 8];

/// The percentage of seeds that enable a kind of step, its weight in those seeds, and how it is drawn.
const KINDS: [(u8, usize, Draw); 17] = [
    (100, 3, Generator::write),
    (65, 4, Generator::crash),
    (30, 2, Generator::restart),
    (65, 4, Generator::damage),
    (50, 3, Generator::partition),
    (35, 4, Generator::change),
    (30, 1, Generator::messages),
    (15, 2, Generator::fill_disk),
    (15, 2, Generator::deny_descriptors),
    (40, 2, |it| Step::Snapshot(it.who())),
    (15, 1, |it| Step::RequestSnapshot(it.one())),
    (15, 1, |it| Step::WriteRecord(it.who())),
    (30, 1, |it| Step::Retire(it.one())),
    (25, 1, |it| Step::LoseDisk(it.one())),
    (12, 1, |_| Step::Split),
    (10, 1, |it| Step::Found(it.one())),
    (100, 1, |it| if it.rng.bool() { Step::Upgrade } else { Step::UseGroup(it.rng.usize(..12)) }),
];

impl Plan {
    /// The plan of a seed.
    #[must_use]
    pub fn draw(framework: Framework, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed).fork();
        let config = draw_config(&mut rng, framework, seed);
        let mut generator = Generator { rng, config };
        let mut steps = generator.steps();
        generator.config.space_check = generator.space_check();
        let Generator { mut rng, mut config } = generator;
        if framework != Framework::RaftRs && rng.u8(..3) == 0 {
            config.nodes.iter_mut().for_each(|habits| habits.keeps_raft = rng.u8(..4) > 0);
        }
        config.scrubs_late = rng.u8(..3) == 0;
        let mut generator = Generator { rng, config };
        if seed % 10 == RESTORE_DIGIT {
            generator.add_restore(&mut steps);
        } else if seed % 10 == ABSENCE_DIGIT {
            generator.add_absence(&mut steps);
        } else if PLATFORM_DIGITS.contains(&(seed % 10)) {
            generator.add_platform(&mut steps);
        } else if seed % 10 == FORK_DIGIT {
            generator.add_fork(&mut steps);
        }
        generator.shrink_limits();
        Self { config: generator.config, steps }
    }

    /// The command that draws this plan again, and prints its trace.
    #[must_use]
    pub fn replay_command(&self) -> String {
        let Config { framework, seed, .. } = self.config;
        format!("cargo run -p seawall-cluster -- --framework {framework} --seed {seed} --verbose")
    }
}

fn pick<T, const N: usize>(rng: &mut Rng, items: [T; N]) -> T {
    rng.choice(items).expect("the list is not empty")
}

fn draw_config(rng: &mut Rng, framework: Framework, seed: u64) -> Config {
    use SnapshotSource::{Live, LogOnly, Own, Stored};
    let nodes = pick(rng, [1, 2, 2, 3, 3, 3, 3, 3, 4, 4, 5]);
    let is_upgrading = rng.u8(..7) == 0;
    let is_large = rng.u8(..30) == 0;
    let unit = pick(rng, [512, 512, 4096]);
    let mut config = Config {
        seed,
        nodes: (0..nodes).map(|_| draw_habits(rng, is_upgrading)).collect(),
        voters: if rng.u8(..4) == 0 { rng.u64(1..=nodes) } else { nodes },
        groups: pick(rng, [1, 1, 1, 1, 2, 3]),
        segment_bytes: match unit {
            _ if is_large => 6 << 20,
            512 => 32 << 10,
            _ => 128 << 10,
        },
        unit,
        snapshot_bytes: if is_large && rng.u8(..3) == 0 { 1200 << 10 } else { pick(rng, [100, 1200, 3000]) },
        kept_entries: pick(rng, [0, 0, 2, 10, 1000]),
        write_every_ms: pick(rng, [None, None, Some(500), Some(2000)]),
        heeds_low_space: rng.bool(),
        catches_up_after_loss: rng.u8(..4) > 0,
        may_lose_quorum: rng.u8(..10) == 0,
        ..Config::plain(framework, nodes)
    };
    if framework != Framework::RaftRs {
        config.snapshots = pick(rng, [Stored, Stored, Stored, Live, Own, Own, LogOnly]);
        config.ids = pick(rng, [Ids::Numbers, Ids::Numbers, Ids::OtherNumbers, Ids::Names]);
        config.checks_peers = rng.bool();
        if rng.u8(..3) == 0 {
            config.encoding = pick(rng, [Encoding::Custom, Encoding::RandomNonce]);
        }
    }
    config
}

fn draw_habits(rng: &mut Rng, is_upgrading: bool) -> Habits {
    use Home::{Durable, External, ExternalLive, Records, Snapshot};
    use ReadyStyle::{AppliesFirst, Async, SavesCommit, SkipsCommit};
    Habits {
        starts_unsupervised: is_upgrading && rng.u8(..8) > 0,
        compresses: rng.u8(..4) == 0,
        snapshot_every: pick(rng, [None, None, Some(6), Some(20)]),
        is_migrated: rng.u8(..4) == 0,
        keeps_raft: false,
        home: pick(rng, [Snapshot, Snapshot, Snapshot, Durable, Records, External, ExternalLive]),
        style: pick(rng, [SavesCommit, SkipsCommit, AppliesFirst, Async]),
        sends_chunks: rng.bool(),
        fetches_beyond: pick(rng, [None, None, Some(0), Some(4)]),
        always_bootstraps: rng.bool(),
    }
}

struct Generator {
    rng: Rng,
    config: Config,
}

impl Generator {
    fn steps(&mut self) -> Vec<Step> {
        let mut enabled = Vec::new();
        for (percent, weight, draw) in KINDS {
            if self.rng.u8(..100) < percent {
                enabled.extend(std::iter::repeat_n(draw, weight));
            }
        }
        let mut steps = vec![self.write(), Step::Wait(300)];
        for _ in 0..self.rng.usize(4..24) {
            let draw = enabled[self.rng.usize(..enabled.len())];
            steps.push(draw(self));
            let longest = self.pick([0, 0, 100, 100, 500, 1500, 3000, 6000]);
            if longest > 0 {
                steps.push(Step::Wait(self.rng.u64(longest / 4..longest)));
            }
        }
        steps
    }

    /// Inserts a backup and a later restore. An operator often restores because the other copies are corrupt.
    fn add_restore(&mut self, steps: &mut Vec<Step>) {
        let backup_at = self.rng.usize(2..=steps.len());
        let restore_at = self.rng.usize(backup_at..=steps.len());
        let mut restore = Vec::new();
        if self.rng.bool() {
            restore.extend([self.write(), Step::Wait(1000), Step::Snapshot(Who::All), Step::Wait(1000)]);
            restore.push(Step::Stop { who: Who::All, exit: Exit::Clean, when: When::Now, down_ms: 1000 });
            let target = self.pick([Target::Snapshot, Target::Snapshot, Target::Committed(5)]);
            restore.extend(std::iter::repeat_n(Step::Damage(Who::All, target, Damage::Bit), 4));
        }
        restore.extend([Step::Restore(self.one()), Step::Wait(self.pick([0, 1000, 12_000]))]);
        steps.splice(restore_at..restore_at, restore);
        let mut backup = vec![Step::BackUp(Who::All)];
        if self.rng.bool() {
            backup.splice(..0, [Step::Snapshot(Who::All), Step::Wait(1000), self.write(), Step::Wait(1000)]);
        }
        steps.splice(backup_at..backup_at, backup);
    }

    fn add_absence(&mut self, steps: &mut Vec<Step>) {
        let absence = [
            Step::Retire(self.one()),
            Step::Elections(self.pick([2, 10, 20, 80])),
            Step::Snapshot(self.who()),
            Step::Wait(self.pick([0, 2000])),
            Step::Start(Who::All),
        ];
        let at = self.rng.usize(2..=steps.len());
        steps.splice(at..at, absence);
    }

    /// Inserts an image and later faults of the platform. Half of the plans get few other faults, so that peers witness more.
    fn add_platform(&mut self, steps: &mut Vec<Step>) {
        self.use_platform();
        if self.rng.bool() {
            steps.truncate(6);
        }
        let image_at = self.rng.usize(2..=steps.len().min(10));
        for _ in 0..self.rng.u8(1..4) {
            let at = self.rng.usize(image_at..=steps.len());
            steps.splice(at..at, self.platform_fault());
        }
        let mut image = vec![Step::Image(Who::All)];
        (0..3).for_each(|_| image.extend([Step::Write { count: 1, bytes: 30 }, Step::Wait(300)]));
        image.push(Step::Wait(3000));
        steps.splice(image_at..image_at, image);
        if self.config.groups == 1 && self.rng.u8(..3) == 0 {
            steps.iter_mut().for_each(|step| self.shift_to_application(step));
            // The group is then too young for its members to have recorded each other.
            if self.rng.bool() {
                steps.splice(..0, self.forget_a_write(Step::LoseDiskAndVouch, Step::Wait(8000)));
            }
        }
        if self.rng.u8(..3) > 0 {
            self.choose_fork();
        }
    }

    fn use_platform(&mut self) {
        self.config.launch = self.pick([Launch::NewIfEmpty, Launch::Auto, Launch::Auto]);
        self.config.has_guards = self.config.launch == Launch::Auto && self.rng.bool();
        self.config.checks_peers = true;
        self.config.may_lose_quorum = false;
        self.config.nodes.iter_mut().for_each(|habits| habits.starts_unsupervised = false);
    }

    /// A fork needs one intact group, in which three or more nodes vote.
    fn add_fork(&mut self, steps: &mut Vec<Step>) {
        while self.config.nodes.len() < 3 {
            self.config.nodes.push(draw_habits(&mut self.rng, false));
        }
        self.config.voters = self.config.nodes.len() as u64;
        self.config.groups = 1;
        steps.retain(|step| {
            !matches!(step, Step::Damage(..) | Step::Split | Step::Change(..) | Step::Retire(_))
        });
        steps.truncate(10);
        self.use_platform();
        self.choose_fork();
    }

    fn choose_fork(&mut self) {
        let nodes = self.config.nodes.len() as u64;
        let fork = match self.rng.u8(..8) {
            0 if self.config.framework != Framework::RaftRs => Fork::AfterElections,
            1 => Fork::RevertedFollower,
            2 => Fork::ReusedGroupId,
            3 => Fork::WrongList,
            4..7 if nodes > 1 => {
                self.config.voters = self.rng.u64(1..nodes);
                self.pick([Fork::WipedFirstMembers, Fork::RevertedFirstMembers])
            }
            _ => Fork::RevertedMajority,
        };
        self.config.fork = Some(fork);
        self.config.is_fork_idle = fork != Fork::AfterElections && self.rng.u8(..3) == 0;
        self.config.space_check = None;
    }

    fn shrink_limits(&mut self) {
        if self.rng.bool() {
            self.config.shrinks_capacities = true;
            self.config.peer_wait = Duration::from_secs(self.pick([8, 15, 30]));
        }
    }

    /// Lets the application cause a loss of state, or mistake it for a new group.
    fn shift_to_application(&mut self, step: &mut Step) {
        match step {
            Step::Revert(who) if self.rng.u8(..4) > 0 => *step = Step::DeleteReplica(who.clone()),
            Step::LoseDisk(who) if self.rng.bool() => *step = Step::LoseDiskAndVouch(who.clone()),
            _ => {}
        }
    }

    fn platform_fault(&mut self) -> Vec<Step> {
        let forget: fn(Who) -> Step = if self.rng.bool() { Step::Revert } else { Step::LoseDisk };
        let pause = Step::Wait(self.pick([0, 1500, 8000]));
        match self.rng.u8(..6) {
            0 => vec![Step::Clone(self.one())],
            1 => vec![forget(self.who()), pause],
            2 => vec![forget(self.one()), pause, Step::Split],
            3 => vec![Step::Split, pause, forget(self.one())],
            _ => self.forget_a_write(forget, pause),
        }
    }

    /// One follower misses a write, the other forgets it, and the leader is down.
    fn forget_a_write(&mut self, forget: fn(Who) -> Step, pause: Step) -> Vec<Step> {
        vec![
            Step::Partition(Who::Follower(0)),
            self.write(),
            Step::Wait(300),
            forget(Who::Follower(1)),
            Step::Stop { who: Who::Leader, exit: Exit::Kill, when: When::Now, down_ms: 16_000 },
            Step::Reconnect,
            pause,
        ]
    }

    fn pick<T, const N: usize>(&mut self, items: [T; N]) -> T {
        pick(&mut self.rng, items)
    }

    fn space_check(&mut self) -> Option<SpaceCheck> {
        let is_due = self.rng.u8(..4) == 0 && !self.config.has_large_entries();
        is_due.then(|| self.pick([SpaceCheck::OwnData, SpaceCheck::PausingClients, SpaceCheck::FullLeader]))
    }

    fn one(&mut self) -> Who {
        match self.rng.u8(..3) {
            0 => Who::Leader,
            1 => Who::Follower(self.rng.usize(..4)),
            _ => Who::Nodes(vec![self.rng.u64(self.config.node_ids())]),
        }
    }

    fn who(&mut self) -> Who {
        match self.rng.u8(..12) {
            0..2 => Who::All,
            2..5 => Who::Same,
            5 => Who::Others,
            6 => Who::Nodes(self.config.node_ids().filter(|_| self.rng.bool()).collect()),
            _ => self.one(),
        }
    }

    fn write(&mut self) -> Step {
        if self.config.has_large_entries() {
            let bytes = self.pick([30, 900, 400 << 10, 1100 << 10]);
            return Step::Write { count: if bytes > 1 << 20 { 1 } else { 3 }, bytes };
        }
        let bytes = self.pick([1, 30, 30, 300, 300, 900, 3000, 3000, 64 << 10]);
        Step::Write { count: self.pick([1, 1, 2, 4, 10]), bytes }
    }

    fn down_ms(&mut self) -> u64 {
        self.pick([50, 200, 200, 1000, 1000, 4000, 12_000, 40_000])
    }

    fn crash(&mut self) -> Step {
        let when = match self.rng.u8(..10) {
            0..3 => When::Now,
            3..7 => When::Acknowledged,
            7..9 => When::DiskCall(self.rng.u64(1..20)),
            _ => When::Install(self.rng.u64(1..4)),
        };
        let exit = self.pick([Exit::Kill, Exit::PowerLoss]);
        Step::Stop { who: self.who(), exit, when, down_ms: self.down_ms() }
    }

    fn restart(&mut self) -> Step {
        Step::Stop { who: self.who(), exit: Exit::Clean, when: When::Now, down_ms: self.down_ms() }
    }

    fn damage(&mut self) -> Step {
        let back = self.pick([0, 0, 0, 1, 2, 5, 12]);
        let target = match self.rng.u8(..14) {
            0..4 => Target::Committed(back),
            4..8 => Target::Newest(back),
            8..10 => Target::LastFrame,
            10..12 => Target::Snapshot,
            12 => Target::Unused,
            _ => Target::Anywhere,
        };
        let damage = self.pick([Damage::Bit, Damage::Bit, Damage::Bit, Damage::Zeroed, Damage::Unreadable]);
        Step::Damage(self.who(), target, damage)
    }

    fn partition(&mut self) -> Step {
        match self.rng.u8(..6) {
            0..3 => Step::Partition(self.who()),
            3 => Step::CutLink(self.one(), self.rng.u64(self.config.node_ids())),
            _ => Step::Reconnect,
        }
    }

    fn change(&mut self) -> Step {
        match self.rng.u8(..10) {
            0 => Step::Change(self.one(), Change::MakeLearner),
            1..4 => Step::Change(self.who(), Change::MakeVoter),
            4..6 => Step::Change(self.who(), Change::Remove),
            6..8 => Step::Change(self.one(), Change::Move),
            _ => Step::DeleteRemoved,
        }
    }

    fn messages(&mut self) -> Step {
        Step::Messages(MessageFaults {
            raft: self.pick([0, 2, 10]),
            lost: self.pick([0, 3, 30]),
            slow: self.pick([0, 0, 20, 100]),
            repeated: self.pick([0, 30]),
        })
    }

    fn fill_disk(&mut self) -> Step {
        let free_bytes = self.pick([0, 4000, 12_000, 100_000]);
        if self.rng.u8(..4) == 0 { Step::FreeResources } else { Step::FillDisk(self.who(), free_bytes) }
    }

    fn deny_descriptors(&mut self) -> Step {
        // A longer lack would delay openraft by whole seconds, because its adapter backs off.
        let most = if self.config.framework == Framework::RaftRs { 60 } else { 5 };
        Step::DenyDescriptors(self.who(), self.rng.u64(1..most))
    }
}
