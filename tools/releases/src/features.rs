//! The kinds of data that release ea81978 added: stores with format features, and incremental archives.

mod adapters;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use fastrand::Rng;
use seawall::backup::Purpose;
use seawall::{Compression, Engine, Entry, Feature, GroupId, Outcome, WriteBatch};
use seawall_archive::{Archive, Format, Retention};

use crate::workload::{self, Describe};
use crate::{Kind, case, store};

pub(crate) const KINDS: &[Kind] = &[
    Kind { name: "application-records", write: |dir, _| write(dir, Feature::ApplicationRecords), take_turn },
    Kind { name: "compressed-entries", write: |dir, _| write(dir, Feature::CompressedEntries), take_turn },
    Kind { name: "four-features", write: write_four_features, take_turn },
    Kind { name: "incremental-archive", write: write_archive, take_turn: archive_turn },
    Kind {
        name: "openraft-codec",
        write: |dir, _| adapters::write(dir, adapters::codec_turn),
        take_turn: adapters::codec_turn,
    },
    Kind {
        name: "raft-rs-applied",
        write: |dir, _| adapters::write(dir, adapters::applied_turn),
        take_turn: adapters::applied_turn,
    },
];

/// The group that uses the features. The common workload leaves it alone.
const GROUP: GroupId = GroupId(9);
/// The file of a case that lists the expected application records.
const RECORDS: &str = "RECORDS";
/// Enough entries to train the dictionary, and to compress some with it.
const ENTRIES: u64 = 100;

fn describe_records(engine: &Engine) -> Result<String> {
    let line = |(key, value): &(Vec<u8>, Vec<u8>)| format!("{key:?}: {}\n", workload::summary(value));
    Ok(engine.records(GROUP, b"")?.iter().map(line).collect())
}

fn change_records(engine: &Engine, rng: &mut Rng) -> Result<()> {
    for _ in 0..6 {
        let mut batch = WriteBatch::new();
        batch.delete_record(GROUP, [rng.u8(..8)]).put_record(
            GROUP,
            [rng.u8(..8)],
            workload::bytes(rng, 0..10),
        );
        ensure!(engine.write(batch)?.wait() == Outcome::Durable, "a batch did not become durable");
    }
    Ok(())
}

/// Uses each feature that the store has, and records the expected state.
fn add(case: &Path, store: &Path, engine: &Engine, rng: &mut Rng) -> Result<()> {
    let [has_records, compresses] =
        [Feature::ApplicationRecords, Feature::CompressedEntries].map(|feature| engine.has_feature(feature));
    if compresses {
        engine.set_compression(Compression::Zstd)?;
    }
    let (last, mut text) = (engine.group(GROUP)?.last.index.0, String::new());
    for index in last + 1..=last + ENTRIES {
        text = format!(r#"{{"account":{index},"state":"open","balance":{}}}"#, rng.u16(..)).repeat(20);
        engine.append(GROUP, &[Entry::command(index, 1, text.as_bytes().to_vec())])?;
        // Earlier changes end up in state headers, and the last ones only in frames.
        if has_records && index.is_multiple_of(ENTRIES / 2) {
            change_records(engine, rng)?;
        }
    }
    let is_plain = case::load(store)?.values().any(|file| String::from_utf8_lossy(file).contains(&text));
    ensure!(is_plain != compresses, "the last entry must be compressed exactly if compression is on");
    fs::write(case.join(RECORDS), describe_records(engine)?)?;
    case::expect(case, &[engine.describe()?])
}

fn begin(case: &Path, store: &Path, engine: &Engine, features: &[Feature]) -> Result<()> {
    engine.create_group(GROUP)?;
    for feature in features {
        engine.enable_feature(*feature)?;
    }
    add(case, store, engine, &mut Rng::with_seed(10))
}

/// Opens a store, checks its content and adds to it.
fn extend(case: &Path, store: &Path, rng: &mut Rng) -> Result<Engine> {
    store::inspect(case, store)?;
    let engine = store::extend(case, store, workload::options(), rng)?;
    let (found, expected) = (describe_records(&engine)?, fs::read_to_string(case.join(RECORDS))?);
    ensure!(found == expected, "found the records:\n{found}expected:\n{expected}");
    add(case, store, &engine, rng)?;
    Ok(engine)
}

fn write(dir: &Path, feature: Feature) -> Result<()> {
    for (name, closes) in [("closed", true), ("killed", false)] {
        let (case, store) = (dir.join(name), dir.join(name).join("store"));
        let engine = store::fill(&case, &store, workload::options(), 11)?;
        begin(&case, &store, &engine, &[feature])?;
        if closes {
            engine.close()?;
        }
    }
    Ok(())
}

/// Starts from a golden store of release 948f855, because no other has legacy checksums.
fn write_four_features(dir: &Path, _: usize) -> Result<()> {
    let (case, store) = (dir.join("0"), dir.join("0/store"));
    case::save(&case, &case::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/948f855/closed/0"))?)?;
    let (engine, _) = Engine::open(&store, workload::options())?;
    ensure!(engine.has_feature(Feature::LegacyChecksums), "the store has no legacy checksums");
    begin(
        &case,
        &store,
        &engine,
        &[Feature::ExactPayloads, Feature::ApplicationRecords, Feature::CompressedEntries],
    )?;
    Ok(engine.close()?)
}

fn take_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let engine = extend(case, &case.join("store"), rng)?;
    if rng.bool() {
        engine.close()?;
    }
    Ok(())
}

/// Pushes several small changes, with a prune among them.
fn push(case: &Path, archive: &Archive, engine: &Engine, rng: &mut Rng) -> Result<()> {
    for round in 0..5 {
        case::expect(case, &[workload::run(engine, 2, rng)?])?;
        archive.push(engine)?;
        if round == 2 {
            ensure!(!archive.prune(&Retention::keep_last(2))?.removed.is_empty(), "nothing was pruned");
        }
    }
    Ok(())
}

fn write_archive(dir: &Path, _: usize) -> Result<()> {
    let (case, scratch) = (dir.join("0"), tempfile::tempdir()?);
    let engine = store::fill(&case, scratch.path(), workload::options(), 12)?;
    begin(&case, scratch.path(), &engine, &[Feature::ApplicationRecords, Feature::CompressedEntries])?;
    let archive = Archive::create(case.join("archive"))?.with_format(Format::Incremental);
    push(&case, &archive, &engine, &mut Rng::with_seed(13))
}

fn archive_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let (archive, scratch) = (Archive::open(case.join("archive"))?, tempfile::tempdir()?);
    let damage = archive.verify()?.damage;
    ensure!(damage.is_empty(), "verification reports: {damage:?}");
    archive.restore(None, scratch.path(), Purpose::Original)?;
    push(case, &archive, &extend(case, scratch.path(), rng)?, rng)
}
