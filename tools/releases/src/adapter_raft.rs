//! Stores that are written and read through the adapter for raft-rs.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState};
use raft::{GetEntriesContext, Storage};
use seawall::{Engine, Options};
use seawall_raft::{Group, Writer};

use crate::case;
use crate::workload::{bytes, create_options, summary};

fn configuration(rng: &mut Rng) -> ConfState {
    let (voters, learners, voters_outgoing) = (vec![4, rng.u64(5..)], vec![2], vec![4, 1]);
    ConfState { voters, learners, voters_outgoing, auto_leave: true, ..ConfState::default() }
}

/// One term: a vote, one entry of each type, a snapshot of the first, and a compaction.
fn lead(engine: &Arc<Engine>, group: &Group, rng: &mut Rng) -> Result<()> {
    let (term, last) = (group.initial_state()?.hard_state.term + 2, group.last_index()?);
    let types = [EntryType::EntryNormal, EntryType::EntryConfChange, EntryType::EntryConfChangeV2];
    let entry = |(index, kind)| {
        let (data, context) = (bytes(rng, 0..200).into(), bytes(rng, 0..3).into());
        let mut entry = Entry { index, term, data, context, sync_log: rng.bool(), ..Entry::default() };
        entry.set_entry_type(kind);
        entry
    };
    let entries: Vec<_> = (last + 1..).zip(types).map(entry).collect();
    let mut writer = Writer::new(engine);
    writer.hard_state(group, &HardState { term, vote: rng.u64(1..), ..HardState::default() })?;
    writer.entries(group, &entries)?;
    writer.commit(group, last + 2)?;
    writer.submit()?.wait()?;
    group.save_snapshot(last + 1, &configuration(rng), &bytes(rng, 100..900))?;
    Ok(group.compact(last - 1)?)
}

fn describe(group: &Group) -> Result<String> {
    let state = group.initial_state()?;
    let mut text = format!("{:?}\n{:?}\n", state.hard_state, state.conf_state);
    let (first, last) = (group.first_index()?, group.last_index()?);
    for entry in group.entries(first, last + 1, None, GetEntriesContext::empty(false))? {
        let Entry { index, term, sync_log, data, context, .. } = &entry;
        let (kind, data, context) = (entry.get_entry_type(), summary(data), summary(context));
        writeln!(text, "{kind:?} {index} in term {term}, sync {sync_log}, data {data}, context {context}")?;
    }
    let snapshot = group.snapshot(0, 0)?;
    writeln!(text, "{:?}, {}", snapshot.get_metadata(), summary(&snapshot.data))?;
    Ok(text)
}

/// Opens the store, checks it unless it is new, and adds two terms.
fn visit(case: &Path, closes: bool, rng: &mut Rng) -> Result<()> {
    let (engine, report) = Engine::open(case.join("store"), Options::default())?;
    ensure!(!report.is_alarm(), "the open reports: {report}");
    let is_new = !case.join("EXPECTED").exists();
    let engine = Arc::new(engine);
    let group = Group::open(&engine, 1)?;
    if is_new {
        group.bootstrap(&configuration(rng), b"first state")?;
    } else {
        case::check(case, &describe(&group)?)?;
    }
    lead(&engine, &group, rng)?;
    lead(&engine, &group, rng)?;
    case::expect(case, &[describe(&group)?])?;
    drop(group);
    if closes {
        Arc::into_inner(engine).context("the store is still in use")?.close()?;
    }
    Ok(())
}

pub(crate) fn write(dir: &Path, _: usize) -> Result<()> {
    let mut rng = Rng::with_seed(9);
    for (name, closes) in [("closed", true), ("killed", false)] {
        std::fs::create_dir_all(dir.join(name))?;
        Engine::create(dir.join(name).join("store"), &create_options(&mut rng))?;
        visit(&dir.join(name), closes, &mut rng)?;
    }
    Ok(())
}

pub(crate) fn take_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    visit(case, rng.bool(), rng)
}
