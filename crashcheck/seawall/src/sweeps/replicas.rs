//! Tests repair from peers, for every combination of corrupt copies of the same entries on several replicas.
//!
//! The matrix follows protocol-aware recovery (Alagappan et al., FAST 2018). It checks that:
//!
//! - The open or one scrub reports exactly the corrupt copies.
//! - A replica with a corrupt entry refuses votes, and refuses a repair with the wrong bytes.
//! - One exchange restores every entry that has an intact copy. The others stay reported as lost, also after a restart.

use std::collections::BTreeSet;

use seawall::vfs::mem::{Image, MemVfs, PAGE};
use seawall::{CreateOptions, Engine, Error, Lost};
use seawall::{Entry, GroupId, Index, Vote};
use seawall_testkit::fixtures::{Log, locate};

use crate::images::{flip_bit, overwrite};
use crate::inject::FaultyVfs;
use crate::options::{create_options, open};
use crate::panics::quiet_result;
use crate::random::{Random, shuffle};
use crate::tally::{Piece, Tally};

/// Entries in each replica's log.
pub const ENTRIES: u64 = 4;
/// The size of an entry, large enough that some sectors hold nothing else.
const ENTRY_BYTES: usize = 1300;
const GROUP: GroupId = GroupId(7);

/// The counters. `of` is the total number of cases and `next` the one to resume at. A case is `healed` if every entry
/// had an intact copy, and otherwise `unavailable`. `damaged` and `repaired` count copies.
const COUNTED: &str = "replicas cases of next healed unavailable damaged repaired wrong seed";

/// How many cases there are.
#[must_use]
pub fn all_cases(replicas: u32) -> u64 {
    1 << (u64::from(replicas) * ENTRIES)
}

/// Runs up to `cases` cases. The seed determines their order and where each copy is corrupted.
pub fn run(
    replicas: u32,
    cases: u64,
    seed: u64,
    piece: &Piece,
    progress: impl FnMut(&Tally) + Send,
) -> Tally {
    let of = all_cases(replicas);
    let last = of.min(piece.first.saturating_add(cases));
    let stores: Vec<Replica> = (0..replicas).map(Replica::new).collect();
    let each = |_, number| {
        let case = RepairCase { number: shuffle(number, of, seed), seed };
        case.run(&stores).unwrap_or_else(|finding| {
            let mut wrong = Tally::of("cases wrong");
            wrong["cases"] = 1;
            wrong.wrong("wrong", finding);
            wrong
        })
    };
    let mut tally = Tally::of(COUNTED);
    let reached = piece.run(&mut tally, 0..last, each, progress);
    (tally["replicas"], tally["seed"]) = (replicas.into(), seed);
    (tally["of"], tally["next"]) = (of, reached.next);
    tally
}

/// Runs the cases in order on this thread and returns the first violation.
#[must_use]
pub fn first_finding(replicas: u32) -> Option<String> {
    let stores: Vec<Replica> = (0..replicas).map(Replica::new).collect();
    (0..all_cases(replicas)).find_map(|number| RepairCase { number, seed: 1 }.run(&stores).err())
}

/// One replica before anything is damaged.
struct Replica {
    image: Image,
    /// For each entry the file and the offset of its bytes.
    places: Vec<(String, u64)>,
}

const LOG: Log = Log::random(ENTRY_BYTES).term(2);

impl Replica {
    fn new(node: u32) -> Self {
        let mem = MemVfs::new();
        let mut seed = *b"replica number 0";
        seed[15] += u8::try_from(node).expect("a few replicas");
        let options = CreateOptions { node: u64::from(node), seed: Some(seed), ..create_options(512) };
        Engine::create_in(&FaultyVfs(mem.clone()), &options).expect("an empty disk");
        let (engine, _) = open(&mem).expect("just created");
        engine.create_group(GROUP).expect("nothing fails");
        for index in 1..=ENTRIES {
            engine.append(GROUP, &[LOG.entry(index)]).expect("nothing fails");
        }
        // This write advances the durable watermark past the entries.
        engine.commit(GROUP, Index(ENTRIES)).expect("nothing fails");
        if node.is_multiple_of(2) {
            engine.close().expect("nothing fails");
        } else {
            drop(engine);
        }
        let image = mem.image();
        let places = (1..=ENTRIES)
            .map(|index| locate(&image, &LOG.entry(index).data))
            .map(|(name, at)| (name, at as u64))
            .collect();
        Self { image, places }
    }
}

#[derive(Clone, Copy)]
struct RepairCase {
    number: u64,
    seed: u64,
}

impl RepairCase {
    /// Returns the entries that are corrupt on this replica.
    fn damaged(self, replica: usize) -> BTreeSet<Index> {
        let hits = |index: &u64| self.number >> (replica as u64 * ENTRIES + index - 1) & 1 == 1;
        (1..=ENTRIES).filter(hits).map(Index).collect()
    }

    /// Returns the replica's image with each corrupt copy hit by a flipped bit, or a sector of zeros or ones.
    fn image(self, replica: usize, Replica { image, places }: &Replica) -> Image {
        let mut image = image.clone();
        for (index, (file, at)) in (1..).zip(places) {
            if !self.damaged(replica).contains(&Index(index)) {
                continue;
            }
            let content = image.files.get_mut(file).expect("a file of the image");
            let drawn = self.number ^ self.seed << 40 ^ (replica as u64) << 32 ^ index << 48;
            let chance = Random::new(drawn).next();
            let sector = usize::try_from(*at).expect("small").div_ceil(PAGE);
            match chance % 4 {
                0 => overwrite(content, sector, &[0; PAGE]),
                1 => overwrite(content, sector, &[0xff; PAGE]),
                _ => flip_bit(content, (at + (chance >> 8) % ENTRY_BYTES as u64) * 8 + (chance >> 4 & 7)),
            }
        }
        image
    }

    fn run(self, replicas: &[Replica]) -> Result<Tally, String> {
        let judged =
            quiet_result(|| self.judge(replicas)).unwrap_or_else(|panic| Err(format!("a panic: {panic}")));
        let count = replicas.len();
        let seed = self.seed;
        judged.map_err(|text| format!("case {:#x} of {count} replicas, seed {seed}: {text}", self.number))
    }

    fn judge(self, replicas: &[Replica]) -> Result<Tally, String> {
        let damaged =
            replicas.iter().enumerate().map(|(n, replica)| MemVfs::from_image(self.image(n, replica)));
        let disks: Vec<MemVfs> = damaged.collect();
        let wanted: Vec<BTreeSet<Index>> = (0..replicas.len()).map(|replica| self.damaged(replica)).collect();
        let engines = open_all(&disks, &wanted)?;
        let mut tally = Tally::of("cases healed unavailable damaged repaired");
        for (replica, engine) in engines.iter().enumerate() {
            if !wanted[replica].is_empty() {
                let told = |e| format!("replica {replica}: {e}");
                refuses_votes(engine).map_err(told)?;
                tally["repaired"] += exchange(engine, &engines, &wanted[replica]).map_err(told)?;
            }
        }
        // The entries that are corrupt on every replica.
        let gone = wanted.iter().skip(1).fold(wanted[0].clone(), |all, own| &all & own);
        let left = vec![gone.clone(); replicas.len()];
        check_all(&engines, &left)?;
        drop(engines);
        for (replica, engine) in open_all(&disks, &left)?.iter().enumerate() {
            match engine.save_vote(GROUP, Vote::new(9, 0, *b"after")) {
                Ok(()) if gone.is_empty() => {}
                Err(Error::Blocked { .. }) if !gone.is_empty() => {}
                other => return Err(format!("replica {replica}, after the exchange, a vote gave {other:?}")),
            }
        }
        tally["cases"] = 1;
        tally["damaged"] = wanted.iter().map(|own| own.len() as u64).sum();
        tally[if gone.is_empty() { "healed" } else { "unavailable" }] = 1;
        Ok(tally)
    }
}

/// Opens and scrubs every replica, and checks that each reports the losses in `wanted`.
fn open_all(disks: &[MemVfs], wanted: &[BTreeSet<Index>]) -> Result<Vec<Engine<FaultyVfs>>, String> {
    let opened: Result<Vec<_>, Error> = disks.iter().map(open).collect();
    let opened = opened.map_err(|e| format!("open refused: {e}"))?;
    for (replica, (engine, report)) in opened.iter().enumerate() {
        if !named(&report.lost).is_subset(&wanted[replica]) {
            return Err(format!(
                "replica {replica}: the report names {:?} of {:?}",
                report.lost, wanted[replica]
            ));
        }
        engine.scrub(u64::MAX).map_err(|e| format!("replica {replica}: scrub: {e}"))?;
    }
    let engines: Vec<_> = opened.into_iter().map(|(engine, _)| engine).collect();
    check_all(&engines, wanted)?;
    Ok(engines)
}

/// The lost entries of the group; anything else that is lost counts as entry 0.
fn named(lost: &[Lost]) -> BTreeSet<Index> {
    lost.iter()
        .flat_map(|lost| match lost {
            Lost::Entries { group: GROUP, from, to, term: Some(term) } if term.0 == 2 => from.0..=to.0,
            _ => 0..=0,
        })
        .map(Index)
        .collect()
}

/// Checks that each replica reports exactly the `lacking` entries as lost, and reads all others correctly.
fn check_all(engines: &[Engine<FaultyVfs>], lacking: &[BTreeSet<Index>]) -> Result<(), String> {
    for (replica, (engine, lacking)) in engines.iter().zip(lacking).enumerate() {
        let said = named(&engine.lost());
        if said != *lacking {
            return Err(format!("replica {replica} says that it lacks {said:?}, and lacks {lacking:?}"));
        }
        for index in (1..=ENTRIES).map(Index) {
            match engine.read(GROUP, index..index.next(), u64::MAX) {
                Ok(read) if !lacking.contains(&index) && read == [LOG.entry(index.0)] => {}
                Err(Error::Damaged { .. }) if lacking.contains(&index) => {}
                other => return Err(format!("replica {replica}, entry {index}: {other:?}")),
            }
        }
    }
    Ok(())
}

/// Checks that a replica with lost entries refuses a vote.
fn refuses_votes(engine: &Engine<FaultyVfs>) -> Result<(), String> {
    match engine.save_vote(GROUP, Vote::new(8, 0, *b"early")) {
        Err(Error::Blocked { .. }) => Ok(()),
        other => Err(format!("a vote despite lost entries returned {other:?}")),
    }
}

/// Repairs a replica from its peers, after checking that wrong bytes are refused. Returns the number repaired.
fn exchange(
    engine: &Engine<FaultyVfs>,
    peers: &[Engine<FaultyVfs>],
    lacking: &BTreeSet<Index>,
) -> Result<u64, String> {
    let mut repaired = 0;
    for index in lacking {
        let mut data = LOG.entry(index.0).data.to_vec();
        data[0] ^= 1;
        match engine.repair(GROUP, &Entry::command(index.0, 2, data)) {
            Err(Error::RepairMismatch { .. }) => {}
            other => return Err(format!("a wrong repair of entry {index} returned {other:?}")),
        }
        let whole = peers.iter().find_map(|peer| peer.read(GROUP, *index..index.next(), u64::MAX).ok());
        let Some(whole) = whole else { continue };
        match engine.repair_range(GROUP, &whole) {
            Ok(1) => repaired += 1,
            other => return Err(format!("the repair of entry {index} gave {other:?}")),
        }
    }
    Ok(repaired)
}
