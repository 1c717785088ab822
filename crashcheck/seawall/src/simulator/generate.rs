//! Draws a life from a seed.
//!
//! Each life switches off a random part of the kinds of step, of file and of media fault, and favours some of the others.
//! Rare combinations appear only when the common steps are absent (swarm testing: Groce et al., ISSTA 2012).

pub(super) mod episodes;

use strum::VariantArray;

use super::config::{Config, Setting};
use super::life::Life;
use super::step::probe::{MirrorProbe, Probe};
use super::step::{Calls, Effect, Failure, FileKind, Harm, Job, Kind, Place, Spot, Step};
use crate::random::Random;

/// Draws the life of a seed.
#[must_use]
pub fn life(seed: u64) -> Life {
    let mut random = Random::new(Random::new(seed).next());
    let config = Config::draw(&mut random);
    let length = 100 + random.index(200);
    let focus = (random.below(2) == 0).then(|| focus(&mut random, &config));
    let mut generator = Generator::new(random, &config, weight);
    focus.inspect(|kinds| generator.favour(kinds));
    generator.has_sequels = generator.random.below(3) > 0;
    let mut steps = generator.steps(length);
    for _ in 0..generator.random.below(4) {
        // An early episode meets a store that other faults have not yet ruined.
        let at = 1 + generator.random.index(steps.len()).min(generator.random.index(steps.len()));
        steps.splice(at..at, episodes::draw(&mut generator));
    }
    if config.has(Setting::ManyGroups) {
        steps.splice(0..0, vec![Step::CreateGroup; config.max_groups()]);
    }
    if generator.flag() {
        steps.insert(1, generator.step(Kind::Capacities));
    }
    Life { config, steps }
}

/// Draws the steps of one of the operator's procedures. Each needs several of them in a row, which is otherwise rare.
fn focus(random: &mut Random, config: &Config) -> &'static [Kind] {
    use Kind::*;
    const MIRROR: [&[Kind]; 2] = [
        &[Append, Append, Elect, Corrupt, Outage, FixDisks, Resync, Start],
        &[Append, Append, Append, OnEachFile, GoOnWith, Resync, Resync, Close, Close],
    ];
    const ANY: [&[Kind]; 4] = [
        &[Elect, Elect, Batch, Corrupt, Corrupt, Start, SaveCopy, PutBackFile, CatchUp],
        &[Append, Commit, Start, Corrupt, Checkpoint, Restore, CatchUp],
        &[Elect, Elect, Elect, Commit, Seal, Seal, OnEachFile, Corrupt],
        &[Append, Append, Start, Corrupt, SaveCopy, PutBackFile, PutBackDirectory],
    ];
    let is_of_mirror = config.mirror().is_some() && random.below(4) > 0;
    random.pick::<&[Kind]>(if is_of_mirror { &MIRROR } else { &ANY })
}

/// What tends to follow a step in practice, and may be nothing.
fn sequels(kind: Kind, is_mirrored: bool) -> &'static [&'static [Kind]] {
    use Kind::*;
    match kind {
        // Faults come in bursts and with crashes, and an alarm makes people reach for a backup.
        Corrupt => &[&[], &[], &[Corrupt], &[Start], &[Start, OnEachFile, PutBackFile]],
        Outage | FillDisk => &[&[], &[Append, FixDisks], &[Append, FixDisks, Corrupt, Start]],
        // A mirror is in sync for most of the time.
        Start | Kill | PowerLoss | Salvage | Restore if is_mirrored => &[&[], &[Resync], &[Resync]],
        Resync => &[&[], &[], &[Append, Outage, Append, FixDisks, OnEachFile, Corrupt]],
        OnEachFile => &[&[Corrupt], &[Corrupt], &[PutBackFile]],
        Close => &[&[], &[Append, Append]],
        GoOnWith => &[&[NewDisk], &[Append, Append, Append, OnEachFile, Corrupt]],
        Salvage | Restore => &[&[], &[CatchUp, CatchUp]],
        _ => &[&[]],
    }
}

/// How often a kind of step occurs, relative to the others.
#[must_use]
pub fn weight(kind: Kind) -> usize {
    use Kind::*;
    match kind {
        Probe | Capacities => 0,
        Append | Run => 16,
        Elect | Interrupt => 10,
        Commit | CatchUp | Seal | Corrupt => 6,
        Batch | Snapshot | Compact | Record | Resync | FixDisks => 4,
        Pipeline | Close | Kill | PowerLoss | Start | Overlap | Repair | Outage | SaveCopy | Checkpoint => 3,
        Install | CreateGroup | Read | ReadDuringWrites | Drop | Maintain | Scrub | PutBackFile
        | OnEachFile => 2,
        Burst | ElectAll | FillAuditLog | Invalid | RemoveGroup | Shrink | FillDisk | NewDisk | GoOnWith
        | Restore | Salvage | PutBackDirectory | CopyFromCheckpoint | Mislay | Displace | Repeat => 1,
    }
}

type DrawHarm = fn(&mut Generator) -> Harm;

/// Draws the steps of one life.
pub struct Generator {
    random: Random,
    is_mirrored: bool,
    is_compressed: bool,
    has_guard: bool,
    has_records: bool,
    /// Whether a step is often followed by one of its [`sequels`].
    has_sequels: bool,
    /// Each of these lists repeats an item according to its weight in this life.
    kinds: Vec<Kind>,
    jobs: Vec<Job>,
    places: Vec<Place>,
    files: Vec<FileKind>,
    harms: Vec<DrawHarm>,
}

impl Generator {
    /// A generator for a store with this configuration.
    pub fn new(mut random: Random, config: &Config, weight: impl Fn(Kind) -> usize) -> Self {
        let mirror = usize::from(config.mirror().is_some());
        let guard = usize::from(config.has(Setting::Guard));
        let applies = |kind: &&Kind| match kind {
            Kind::Outage | Kind::Resync | Kind::NewDisk | Kind::GoOnWith => mirror > 0,
            Kind::Record => config.has(Setting::Records),
            Kind::Probe | Kind::CopyFromCheckpoint | Kind::Mislay | Kind::Displace => weight(**kind) > 0,
            _ => true,
        };
        let kinds: Vec<_> =
            Kind::VARIANTS.iter().filter(applies).map(|kind| (*kind, weight(*kind))).collect();
        let jobs = [
            (Job::Maintenance, 4),
            (Job::Timer, 3),
            (Job::Rewrite, 2),
            (Job::Mirror, 6 * mirror),
            (Job::Guard, 2 * guard),
        ];
        let places =
            [(Place::First, 8), (Place::Second, 8 * mirror), (Place::Checkpoint, 2), (Place::Guard, guard)];
        let files = [
            (FileKind::Segment, 12),
            (FileKind::Identity, 2),
            (FileKind::HighWater, 2),
            (FileKind::AuditLog, 1),
            (FileKind::Role, 2 * mirror),
            (FileKind::Snapshot, 3),
            (FileKind::Other, 1),
        ];
        let harms: [(DrawHarm, _); 8] = [
            (|it| Harm::FlipBit(it.random.next() as u16), 4),
            (|it| Harm::Zeros { units: 1 + it.small(4) }, 4),
            (|it| Harm::Garbage { units: 1 + it.small(4) }, 2),
            (|_| Harm::Unreadable, 1),
            (|_| Harm::LostWrite, 1),
            (|_| Harm::MisdirectedWrite, 1),
            (|_| Harm::Truncate, 2),
            (|_| Harm::Delete, 3),
        ];
        Self {
            kinds: swarm(&mut random, &kinds),
            jobs: swarm(&mut random, &jobs),
            places: swarm(&mut random, &places),
            files: swarm(&mut random, &files),
            harms: swarm(&mut random, &harms),
            random,
            is_mirrored: mirror > 0,
            is_compressed: config.has(Setting::Compression),
            has_guard: guard > 0,
            has_records: config.has(Setting::Records),
            has_sequels: false,
        }
    }

    /// Makes these kinds about four fifths of the steps.
    fn favour(&mut self, kinds: &[Kind]) {
        let count = (4 * self.kinds.len()).max(kinds.len());
        self.kinds.extend(kinds.iter().cycle().take(count));
    }

    /// Draws the creation of a few groups, samples for a compression dictionary, and then this many steps.
    pub fn steps(&mut self, length: usize) -> Vec<Step> {
        let mut steps = vec![Step::CreateGroup; 1 + self.random.index(3)];
        steps.extend(self.has_sequels.then_some(Step::SaveCopy));
        steps.extend(self.is_compressed.then(|| self.step(Kind::Burst)));
        let end = steps.len() + length;
        while steps.len() < end {
            let kind = *self.random.pick(&self.kinds);
            let sequel =
                if self.has_sequels { *self.random.pick(sequels(kind, self.is_mirrored)) } else { &[] };
            steps.extend([kind].iter().chain(sequel).map(|kind| self.step(*kind)));
        }
        steps
    }

    /// Draws a step of one kind.
    pub fn step(&mut self, kind: Kind) -> Step {
        let group = self.small(3);
        match kind {
            Kind::Append => Step::Append { group, entries: 1 + self.small(2), size: self.any() },
            Kind::Elect => {
                Step::Elect { group, same_term: self.flag(), replaced: self.small(4), entries: self.small(4) }
            }
            Kind::ElectAll => Step::ElectAll { same_term: self.flag(), replaced: self.small(2) },
            Kind::ReadDuringWrites => {
                Step::ReadDuringWrites { group, reader: self.any(), seed: self.random.byte() }
            }
            Kind::Capacities => Step::Capacities { seed: self.random.byte() },
            Kind::FillAuditLog => Step::FillAuditLog { events: 16 + self.small(6) },
            Kind::Drop => Step::Drop,
            Kind::Commit => Step::Commit { group, lag: self.small(3) },
            Kind::Pipeline => Step::Pipeline {
                steps: 2 + self.small(3),
                seed: self.random.byte(),
                close: self.random.below(4) == 0,
            },
            Kind::Burst => Step::Burst { group, batches: 4 + self.small(3) },
            Kind::Invalid => Step::Invalid { group },
            Kind::Batch => Step::Batch,
            Kind::Snapshot => Step::Snapshot { group, external: self.random.below(3) == 0, size: self.any() },
            Kind::Compact => Step::Compact { group, kept: self.small(2) },
            Kind::Install => Step::Install { group, fit: self.any(), transfer: self.flag() },
            Kind::Record => Step::Record { group, key: self.small(2), bytes: self.small(6) },
            Kind::CreateGroup => Step::CreateGroup,
            Kind::RemoveGroup => Step::RemoveGroup { group },
            Kind::Seal => Step::Seal,
            Kind::Probe => Step::Probe(Probe::Mirror(MirrorProbe::Fault(self.any(), self.any()))),
            Kind::Read => Step::Read,
            Kind::Run => Step::Run(*self.random.pick(&self.jobs)),
            Kind::Overlap => Step::Overlap(*self.random.pick(&self.jobs)),
            Kind::Shrink => Step::Shrink,
            Kind::Maintain => Step::Maintain,
            Kind::Start => Step::Start,
            Kind::Close => Step::Close,
            Kind::Kill => Step::Kill,
            Kind::PowerLoss => Step::PowerLoss { seed: self.random.byte() },
            Kind::Interrupt => self.interrupt(),
            Kind::FillDisk => Step::FillDisk { free: self.small(6) },
            Kind::Outage => Step::Outage(self.any(), self.any()),
            Kind::FixDisks => Step::FixDisks,
            Kind::Corrupt => self.corrupt(),
            Kind::OnEachFile => Step::OnEachFile,
            Kind::Scrub => Step::Scrub,
            Kind::Repair => Step::Repair,
            Kind::Resync => Step::Resync,
            Kind::NewDisk => Step::NewDisk,
            Kind::GoOnWith => Step::GoOnWith(self.any()),
            Kind::Checkpoint => Step::Checkpoint { linked: self.flag() },
            Kind::Restore => Step::Restore { keep_votes: self.flag() },
            Kind::Salvage => {
                Step::Salvage { from: *self.random.pick(&self.places), new_cluster: self.flag() }
            }
            Kind::CatchUp => Step::CatchUp { group },
            Kind::SaveCopy => Step::SaveCopy,
            Kind::PutBackFile => Step::PutBackFile {
                copy: self.small(2),
                member: self.any(),
                file: if self.flag() { self.file() } else { self.any() },
                nth: self.small(3),
            },
            Kind::PutBackDirectory => {
                Step::PutBackDirectory { copy: self.small(2), member: self.flag().then(|| self.any()) }
            }
            Kind::CopyFromCheckpoint => Step::CopyFromCheckpoint { nth: self.small(2) },
            Kind::Mislay => Step::Mislay {
                segments: self.random.byte(),
                comeback: self.any(),
                disk_full: self.random.below(4) == 0,
            },
            Kind::Displace => self.displace(),
            Kind::Repeat => Step::Repeat(self.any()),
        }
    }

    fn displace(&mut self) -> Step {
        Step::Displace {
            nth: self.small(5),
            open: if self.flag() { self.random.byte() } else { 0 },
            by: (self.random.below(4) > 0).then(|| self.small(8)),
            then: (self.random.below(3) > 0).then(|| self.any()),
        }
    }

    fn interrupt(&mut self) -> Step {
        let effect = match self.random.below(8) {
            0 | 1 => Effect::PowerLoss { seed: self.random.byte() },
            2 => Effect::PowerLossAtEach { seed: self.random.byte() },
            3 => Effect::Kill,
            _ => Effect::Fail(self.any()),
        };
        let calls = match effect {
            Effect::Fail(_) if self.random.below(3) == 0 => self.any(),
            Effect::Fail(Failure::KeptClean | Failure::Reverted | Failure::Partial) => Calls::Syncs,
            Effect::Fail(Failure::NoDescriptors) => Calls::Opens,
            _ => Calls::Changes,
        };
        let file = (self.random.below(4) == 0).then(|| self.file());
        let is_narrow = file.is_some() || matches!(calls, Calls::Syncs | Calls::Opens);
        Step::Interrupt { calls, file, skipped: self.small(if is_narrow { 4 } else { 6 }), effect }
    }

    fn corrupt(&mut self) -> Step {
        let at = match self.random.below(4) {
            0 => Spot::Start(self.small(5)),
            1 => Spot::End(self.small(2)),
            _ => Spot::Written(self.small(5)),
        };
        let harm = (*self.random.pick(&self.harms))(self);
        Step::Corrupt {
            place: *self.random.pick(&self.places),
            file: self.file(),
            nth: self.small(3),
            at,
            harm,
        }
    }

    /// A number of at most this many bits. Each length is equally likely, which favours small numbers.
    fn small(&mut self, bits: u64) -> u8 {
        let length = self.random.below(bits + 1);
        self.random.below(1 << length) as u8
    }

    fn flag(&mut self) -> bool {
        self.random.below(2) == 0
    }

    fn any<T: VariantArray + Copy>(&mut self) -> T {
        *self.random.pick(T::VARIANTS)
    }

    fn file(&mut self) -> FileKind {
        *self.random.pick(&self.files)
    }
}

/// Switches off up to two thirds of the items and favours a few. Returns each as often as its new weight says.
fn swarm<T: Copy>(random: &mut Random, weighted: &[(T, usize)]) -> Vec<T> {
    let percent_off = random.below(67);
    let mut items = Vec::new();
    while items.is_empty() {
        for (item, weight) in weighted {
            let factor = if random.below(100) < percent_off { 0 } else { *random.pick(&[1, 1, 1, 4]) };
            items.extend(std::iter::repeat_n(*item, weight * factor));
        }
    }
    items
}
