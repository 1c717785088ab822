//! Finds the classes that have the same cause in different files, so that the text report explains it once.
//!
//! They stay separate classes in the other reports and in baselines. A shell makes all of its writes from one call site, so a
//! known finding in one file could otherwise hide a new one in another.

use std::collections::HashMap;

use crate::explain::classes::Class;
use crate::trace::recording::Recording;
use crashcheck_core::replay::take_out;
use crashcheck_core::trace::{Ino, Op};

/// A cause, without the names of its files.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Cause<'r> {
    needs_sync: bool,
    confirmed: bool,
    only_torn: bool,
    /// The call and the call site of the step that the fix is about.
    call: &'r str,
    site: u32,
    /// The role of the file that this step writes: all calls that the program makes on it, without repetitions.
    role: Vec<&'r str>,
}

/// For each class, the position of the first one with the same cause.
pub(crate) fn leaders(recording: &Recording, classes: &[Class]) -> Vec<usize> {
    let roles = if classes.len() > 1 { roles(recording) } else { HashMap::new() };
    let mut firsts = HashMap::new();
    let leader =
        |(at, class)| cause(recording, class, &roles).map_or(at, |it| *firsts.entry(it).or_insert(at));
    classes.iter().enumerate().map(leader).collect()
}

/// Moves the classes that repeat a cause to the end, so that the others have the same numbers in every report.
pub(crate) fn sort(recording: &Recording, classes: &mut Vec<Class>) {
    let leaders = leaders(recording, classes);
    let mut numbered: Vec<(usize, Class)> = std::mem::take(classes).into_iter().enumerate().collect();
    numbered.sort_by_key(|(at, _)| leaders[*at] != *at);
    classes.extend(numbered.into_iter().map(|(_, class)| class));
}

fn cause<'r>(
    recording: &'r Recording,
    class: &Class,
    roles: &HashMap<Ino, Vec<&'r str>>,
) -> Option<Cause<'r>> {
    // The steps of a nested crash belong to another recording.
    if !class.has_cause() || class.id.contains('/') {
        return None;
    }
    let step = class.after.first().copied().or(class.state.cut.checked_sub(1))?;
    let role = file(&recording.trace.steps.get(step)?.op).and_then(|ino| roles.get(&ino));
    Some(Cause {
        needs_sync: class.missing_sync.is_some(),
        confirmed: class.confirmed,
        only_torn: class.only_torn,
        call: recording.call(step),
        site: Some(recording.metas.get(step)?.site).filter(|site| *site != 0)?,
        role: role.cloned().unwrap_or_default(),
    })
}

fn file(op: &Op) -> Option<Ino> {
    match op {
        Op::Create { ino, .. }
        | Op::Link { ino, .. }
        | Op::Write { ino, .. }
        | Op::SetLen { ino, .. }
        | Op::Zero { ino, .. }
        | Op::SyncAll { ino }
        | Op::SyncData { ino }
        | Op::SyncRange { ino, .. } => Some(*ino),
        _ => None,
    }
}

fn roles(recording: &Recording) -> HashMap<Ino, Vec<&str>> {
    let mut paths = recording.trace.inos.clone();
    let mut roles: HashMap<Ino, Vec<&str>> = HashMap::new();
    for (at, step) in recording.trace.steps.iter().enumerate() {
        let mut files = Vec::from_iter(file(&step.op));
        match &step.op {
            Op::Create { path, ino } | Op::Link { path, ino } => drop(paths.insert(path.clone(), *ino)),
            Op::Remove { path } => files.extend(paths.remove(path)),
            Op::Rename { from, to } => {
                let moved = paths.remove(from).map(|ino| vec![(String::new(), ino)]);
                for (rest, ino) in moved.unwrap_or_else(|| take_out(&mut paths, from)) {
                    paths.insert(format!("{to}{rest}"), ino);
                    files.push(ino);
                }
            }
            _ => {}
        }
        for ino in files {
            let role = roles.entry(ino).or_default();
            if !role.contains(&recording.call(at)) {
                role.push(recording.call(at));
            }
        }
    }
    roles
}
