//! The rule that a crash leaves the old or the new data of a file that the program supersedes.
//!
//! It covers a path that has durable data, and that the program empties or removes and then fills again or converts. The data is
//! durable if it is from before the run, or was synced and acknowledged. An unrelated file with the same bytes must hide nothing.
//! The old data therefore counts only in a file that the program has written later, and the new data only in its own file or in a
//! temporary one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::lives::Lives;
use super::{Bytes, Unjudged, agree_up_to, bytes, files};
use crate::explore::expect::Reason;
use crate::trace::crash_states::{MicroTrace, State};
use crate::trace::ignored::Ignored;
use crate::trace::recording::Recording;
use crashcheck_core::body::Body;
use crashcheck_core::trace::Ino;

mod update;

use update::{Kind, Updates};

/// One superseded path.
#[derive(Debug)]
struct Versions {
    path: String,
    /// The first crash point at which the rule applies.
    since: usize,
    /// The files that have the path, and those to which it is converted.
    heirs: BTreeSet<Ino>,
    /// Each complete form of their data.
    bodies: Vec<Body>,
    /// The data that each update destroys, with the first step that has completed it, unless it is from before the run.
    destroyed: HashMap<Bytes, Option<usize>>,
}

#[derive(Debug, Default)]
pub(super) struct Superseded {
    files: Vec<Versions>,
    /// The data that the program has written to each file, with the last step that has completed it.
    written: HashMap<(Ino, Bytes), usize>,
    /// The files whose last name does not last.
    temporary: BTreeSet<Ino>,
    /// The files that only keep earlier versions of others.
    pub(super) backups: BTreeSet<Ino>,
    /// The paths whose durable data is destroyed, but to which the rule may not apply.
    pub(super) doubts: BTreeMap<String, Unjudged>,
}

impl Superseded {
    /// `in_place` are the files whose durable bytes are overwritten.
    pub(super) fn new(
        recording: &Recording,
        micro: &MicroTrace,
        lives: &Lives,
        in_place: &BTreeSet<Ino>,
        ignored: &Ignored,
    ) -> Self {
        if lives.gaps.is_empty() {
            return Self::default();
        }
        let updates = Updates::new(recording, micro, lives);
        let is_temporary =
            |ino: &Ino| lives.names.get(ino).is_none_or(|name| !lives.paths.contains_key(name));
        let temporary = lives.files.keys().copied().filter(is_temporary).collect();
        let mut all = Self { written: updates.written(), temporary, ..Self::default() };
        for path in lives.gaps.keys().filter(|path| !ignored.matches(path)) {
            all.add(path, &updates, in_place);
        }
        all
    }

    fn add(&mut self, path: &str, updates: &Updates<'_>, in_place: &BTreeSet<Ino>) {
        let mut own = updates.of(path);
        let mut heirs: BTreeSet<Ino> = updates.lives.holders[path].iter().map(|holder| holder.ino).collect();
        if !own.is_empty() && own.iter().all(|update| update.kind == Kind::Backup) {
            return self.backups.extend(heirs);
        }
        own.retain(|update| update.kind != Kind::Removal);
        let Some(since) = own.iter().filter_map(|update| update.durable_since).min() else { return };
        heirs.extend(own.iter().flat_map(|update| &update.conversions));
        let guess = own.iter().find_map(|update| match update.kind {
            Kind::Unclear(guess) => Some(guess),
            _ => None,
        });
        // A store that updates a file in place has its own recovery.
        if let Some(why) = guess.or((!heirs.is_disjoint(in_place)).then_some(Unjudged::InPlace)) {
            self.doubts.insert(path.to_owned(), why);
            return;
        }
        let bodies = heirs.iter().flat_map(|ino| updates.forms(*ino)).cloned().collect();
        let destroyed = own.iter().rev().map(|update| (update.old, update.written)).collect();
        self.files.push(Versions { path: path.to_owned(), since, heirs, bodies, destroyed });
    }

    pub(super) fn covers(&self, ino: Ino) -> bool {
        self.files.iter().any(|versions| versions.heirs.contains(&ino))
    }

    pub(super) fn judge(&self, state: &State<'_>) -> Result<(), Reason> {
        let is_kept = |versions: &Versions| {
            files(state).any(|(_, ino, body)| body.is_some_and(|body| self.keeps(versions, ino, body)))
        };
        match self.files.iter().find(|versions| versions.since <= state.cut && !is_kept(versions)) {
            Some(Versions { path, .. }) => Err(format!("neither the old data of {path} nor the new is left")),
            None => Ok(()),
        }
    }

    /// Whether a file holds one of the versions. This must not depend on the crash point, because a state that several of them
    /// can leave is checked only once.
    fn keeps(&self, versions: &Versions, ino: Ino, body: &Body) -> bool {
        if versions.heirs.contains(&ino) {
            // The program may have gone on to append.
            return versions.bodies.iter().any(|version| begins_with(body, version));
        }
        let own = bytes(Some(body));
        let Some(written) = self.written.get(&(ino, own)) else { return false };
        if self.temporary.contains(&ino) {
            return versions.bodies.iter().any(|version| bytes(Some(version)) == own);
        }
        versions.destroyed.get(&own).is_some_and(|original| *original < Some(*written))
    }
}

fn begins_with(body: &Body, start: &Body) -> bool {
    start.len <= body.len && agree_up_to(body, start, start.len)
}
