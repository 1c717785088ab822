//! The kinds of data that release 8781872 added: guard files, history ids, and salvaged and founded stores.
//!
//! None of them needs a new format feature. Each case therefore has an ordinary `store`, on which older releases take turns too.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use fastrand::Rng;
use raft::eraftpb::ConfState;
use raft::{GetEntriesContext, Storage};
use seawall::replica::{Fault, Members, Replica, Role, Summary};
use seawall::vfs::os::OsVfs;
use seawall::{
    Builder, CreateOptions, Engine, Entry, Error, Founding, GroupId, Index, Outcome, Salvage, Store, Vote,
    WriteBatch,
};
use seawall_raft::Group;
use serde_json::{Value, json};

use crate::workload::{self, Describe};
use crate::{Kind, case, store};

pub(crate) const KINDS: &[Kind] = &[
    Kind { name: "guard-file", write: write_guarded, take_turn: guarded_turn },
    Kind { name: "history-id", write: write_histories, take_turn: histories_turn },
    Kind { name: "salvaged", write: write_salvaged, take_turn: salvaged_turn },
    Kind { name: "raft-rs-founded", write: write_founded, take_turn: founded_turn },
];

/// The common workload leaves this group alone.
const GROUP: GroupId = GroupId(9);
/// A group that has committed other entries than its peers.
const DIVERGED: GroupId = GroupId(10);
const NEW_CLUSTER: u64 = 8;
/// The file of a case that has the expected history id.
const HISTORY: &str = "HISTORY";
/// The file of a case that lists the events with which the audit log must begin.
const EVENTS: &str = "EVENTS";

fn open(store: &Path) -> Result<Arc<Engine>> {
    Ok(Arc::new(Engine::open(store, workload::options())?.0))
}

fn expect_current_content(case: &Path) -> Result<()> {
    case::expect(case, &[Store::open_read_only(case.join("store"))?.0.describe()?])
}

/// Creates a group with three committed entries of term 1.
fn add_group(engine: &Engine, group: GroupId) -> Result<()> {
    engine.create_group(group)?;
    let mut batch = WriteBatch::new();
    batch.vote(group, Vote::new(1, 0, []));
    for index in 1..=3 {
        batch.append(group, Entry::command(index, 1, format!("payment {index}").into_bytes()));
    }
    batch.commit(group, Index(3));
    ensure!(engine.write(batch)?.wait() == Outcome::Durable, "a batch did not become durable");
    Ok(())
}

fn guarded(case: &Path) -> Builder {
    Engine::builder().options(workload::options()).guard_file(case.join("guard"))
}

fn previous_owner(rng: &mut Rng) -> CreateOptions {
    CreateOptions { node: 5, ..workload::create_options(rng) }
}

/// The guard file has a record of another node in its header. Only its newer slot shows that `old-copy` is outdated.
fn write_guarded(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    let store = case.join("store");
    let mut rng = Rng::with_seed(15);
    store::fill(&case, &store, workload::options(), 16)?.close()?;

    let other = tempfile::tempdir()?;
    guarded(&case).create(&other, &previous_owner(&mut rng))?;
    guarded(&case).open(&other)?.0.close()?;

    let (engine, _) = guarded(&case).open(&store)?;
    case::save(&case.join("old-copy"), &case::load(&store)?)?;
    add_group(&engine, GROUP)?;
    engine.close()?;
    expect_current_content(&case)
}

fn guarded_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let opened = guarded(case).open(case.join("old-copy")).map(drop);
    ensure!(matches!(opened, Err(Error::RolledBack { .. })), "opening an old copy returned {opened:?}");
    for options in [workload::create_options(rng), previous_owner(rng)] {
        let created = guarded(case).create(tempfile::tempdir()?, &options);
        ensure!(matches!(created, Err(Error::Guard { .. })), "creating a second store returned {created:?}");
    }
    store::take_turn(case, rng)?;
    Ok(guarded(case).open(case.join("store"))?.0.close()?)
}

/// The history id, as the replica reports it to its peers.
fn history_id(replica: &Replica) -> Result<String> {
    let summary = replica.summary(4, Role::Stopped, Members::default())?;
    let id = &serde_json::from_slice::<Value>(&summary.encode())?["history"];
    ensure!(id.is_u64(), "the group has no history id");
    Ok(format!("{id}\n"))
}

fn check_history(case: &Path, replica: &Replica) -> Result<()> {
    let found = history_id(replica)?;
    let expected = fs::read_to_string(case.join(HISTORY))?;
    ensure!(found == expected, "found the history id:\n{found}expected:\n{expected}");
    Ok(replica.check()?)
}

fn write_histories(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    let engine = Arc::new(store::fill(&case, &case.join("store"), workload::options(), 17)?);
    let members = Members { index: 1, voters: [4, 5, 6].into(), ..Members::default() };
    for group in [GROUP, DIVERGED] {
        add_group(&engine, group)?;
        // The first leader chooses the id.
        let replica = Replica::new(&engine, group, group);
        replica.review(&replica.summary(4, Role::Leader, members.clone())?, &[])?;
    }
    fs::write(case.join(HISTORY), history_id(&Replica::new(&engine, GROUP, GROUP))?)?;

    let replica = Replica::new(&engine, DIVERGED, DIVERGED);
    let own = replica.summary(4, Role::Follower, members)?;
    let peer_with_other_term = |node: u64| {
        let mut peer = json!(own);
        peer["node"] = json!(node);
        peer["terms"] = json!([[1, 3, 2]]);
        serde_json::from_value::<Summary>(peer)
    };
    let verdict = replica.review(&own, &[peer_with_other_term(5)?, peer_with_other_term(6)?]);
    ensure!(verdict == Err(Fault::OtherHistory), "the divergence was not detected");
    case::expect(&case, &[engine.describe()?])
}

fn histories_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    store::take_turn(case, rng)?;
    let engine = open(&case.join("store"))?;
    let verdict = Replica::new(&engine, DIVERGED, DIVERGED).check();
    ensure!(verdict == Err(Fault::OtherHistory), "the check of a diverged group returned {verdict:?}");
    check_history(case, &Replica::new(&engine, GROUP, GROUP))
}

fn describe_events(case: &Path) -> Result<String> {
    let events = Store::evidence_in(&OsVfs::at(case.join("store")))?.events;
    let events = events.into_iter().map(|noted| noted.event);
    Ok(events
        .map(|it| format!("{:?}, group {}, index {}: {}\n", it.act, it.group.0, it.index.0, it.text))
        .collect())
}

/// Salvages a store with a corrupt entry in both ways. The replacement takes no ordinary writes, so it is a case within the case.
fn write_salvaged(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    let source = tempfile::tempdir()?;
    let engine = store::fill(&case, source.path(), workload::options(), 18)?;
    add_group(&engine, GROUP)?;
    engine.close()?;

    let mut files = case::load(source.path())?;
    let payload = b"payment 3";
    for bytes in files.values_mut() {
        while let Some(at) = bytes.windows(payload.len()).position(|window| window == payload) {
            bytes[at] ^= 1;
        }
    }
    case::save(source.path(), &files)?;

    let write = |case: &Path, salvage: Salvage| {
        fs::create_dir_all(case)?;
        let report = salvage.accept_loss().write_to(case.join("store"), &|_, _| ())?;
        ensure!(report.has_loss(), "the salvage lost nothing");
        fs::write(case.join(EVENTS), describe_events(case)?)?;
        expect_current_content(case)
    };
    write(&case, Salvage::of(&source)?.new_cluster(NEW_CLUSTER))?;
    write(&case.join("replacement"), Salvage::of(&source)?)
}

fn salvaged_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let replacement = case.join("replacement");
    for case in [case, &replacement] {
        let found = describe_events(case)?;
        let expected = fs::read_to_string(case.join(EVENTS))?;
        ensure!(found.starts_with(&expected), "found the events:\n{found}expected:\n{expected}");
    }
    store::inspect(&replacement, &replacement.join("store"))?;
    ensure!(open(&replacement.join("store"))?.group(GROUP)?.recovering, "the replacement may vote");
    store::take_turn(case, rng)
}

fn write_founded(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    let source = tempfile::tempdir()?;
    Engine::create(&source, &workload::create_options(&mut Rng::with_seed(19)))?;
    Group::open(&open(source.path())?, GROUP.0)?.bootstrap(&ConfState::from(([4, 5, 6], [])), b"state")?;
    fs::create_dir_all(&case)?;
    seawall_raft::found(&Founding::of(&source, NEW_CLUSTER)?, case.join("store"), 1, &[1, 2, 3])?;

    // The id is read from a copy, so that the first reader is also the first to open the store.
    let copy = tempfile::tempdir()?;
    case::save(copy.path(), &case::load(&case.join("store"))?)?;
    fs::write(case.join(HISTORY), history_id(&Replica::new(&open(copy.path())?, GROUP, GROUP))?)?;
    expect_current_content(&case)
}

fn founded_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    store::take_turn(case, rng)?;
    let engine = open(&case.join("store"))?;
    let group = Group::open(&engine, GROUP.0)?;
    let voters = group.initial_state()?.conf_state.voters;
    ensure!(voters == [1, 2, 3], "the founder starts with the voters {voters:?}");
    let last = group.last_index()?;
    group.entries(last, last + 1, None, GetEntriesContext::empty(false))?;
    let replica = Replica::new(&engine, GROUP, GROUP);
    ensure!(replica.must_compact_to() == Some(Index(last)), "the index of the founding is lost");
    check_history(case, &replica)
}
