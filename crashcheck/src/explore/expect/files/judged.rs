//! Says which of the changed files the rules judge, and which of the others rule out a pass.

use std::collections::{BTreeMap, BTreeSet};

use super::{Files, LONGEST, Rules, files, has_any};
use crate::explore::expect::sqlite;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::ignored::Ignored;
use crashcheck_core::trace::{Ino, Op};

/// Why no rule applies to a file whose durable data the program replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub(crate) enum Unjudged {
    #[strum(to_string = "is updated in place")]
    InPlace,
    #[strum(to_string = "is truncated and written again")]
    Refilled,
    #[strum(to_string = "may be a log that starts afresh")]
    Log,
    #[strum(to_string = "may be a backup")]
    Backup,
    #[strum(to_string = "may be output that a tool can make again")]
    Output,
}

/// The paths that a program has changed or removed.
#[derive(Debug, Default)]
pub(crate) struct Judged {
    pub(crate) judged: BTreeSet<String>,
    pub(crate) unjudged: BTreeSet<String>,
    /// Those of the unjudged ones that lose durable data.
    pub(crate) at_risk: BTreeMap<String, Unjudged>,
    /// Those that get an acknowledged line, but are too long to be searched for it.
    pub(crate) too_long: BTreeSet<String>,
}

impl Files<'_> {
    pub(crate) fn judged(&self, micro: &MicroTrace, rules: &Rules) -> Judged {
        let cut = micro.steps.len();
        let initial = &self.recording.trace.inos;
        let mut point = CrashPoint::at(micro, cut);
        let state = point.state(&Loss { cut, ..Loss::default() });
        let mut all = Judged { at_risk: self.at_risk(), ..Judged::default() };
        let mut add = |path: &str, is_judged: bool| {
            let is_database = rules.databases.iter().any(|database| sqlite::is_part_of(path, database));
            let set = match is_database || (is_judged && !all.at_risk.contains_key(path)) {
                true => &mut all.judged,
                false => &mut all.unjudged,
            };
            set.insert(path.to_owned());
        };
        for (path, ino, body) in files(&state).filter(|(_, ino, _)| state.changing.contains(ino)) {
            add(path, self.covers(ino) || has_any(body, &self.texts));
            if body.is_some_and(|body| body.len > LONGEST) && self.gets_acknowledged_line(ino) {
                all.too_long.insert(path.to_owned());
            }
        }
        let lasting: BTreeSet<Ino> = self.lives.paths.values().copied().collect();
        for (path, ino) in initial.iter().filter(|(path, _)| !self.lives.paths.contains_key(*path)) {
            if !lasting.contains(ino) {
                add(path, self.superseded.covers(*ino));
            }
        }
        all.at_risk.keys().for_each(|path| add(path, false));
        let ignored = Ignored::new(&rules.ignored).unwrap_or_default();
        all.judged.retain(|path| !ignored.matches(path));
        all.unjudged.retain(|path| !ignored.matches(path));
        all.at_risk.retain(|path, _| all.unjudged.contains(path));
        all.too_long.retain(|path| all.unjudged.contains(path));
        all
    }

    fn gets_acknowledged_line(&self, file: Ino) -> bool {
        let is_acknowledged = |line: &[u8]| self.texts.contains_key(line);
        let writes_one = |op: &Op| match op {
            Op::Write { ino, data, .. } if *ino == file => {
                data.split(|byte| *byte == b'\n').any(is_acknowledged)
            }
            _ => false,
        };
        !self.texts.is_empty() && self.recording.trace.steps.iter().any(|step| writes_one(&step.op))
    }

    fn covers(&self, ino: Ino) -> bool {
        self.published.covers(ino) || self.superseded.covers(ino)
    }

    fn at_risk(&self) -> BTreeMap<String, Unjudged> {
        let in_place = self.overwritten.in_place.iter().map(|ino| (ino, Unjudged::InPlace));
        let refilled = self.overwritten.refilled.iter().map(|ino| (ino, Unjudged::Refilled));
        let mut at_risk = BTreeMap::new();
        for (ino, why) in refilled.chain(in_place) {
            let Some(path) = self.lives.names.get(ino) else { continue };
            let is_new = self.lives.files[ino].is_new;
            let is_scratch = is_new && !self.lives.paths.contains_key(path);
            let is_backup = why == Unjudged::Refilled && self.superseded.backups.contains(ino);
            if !(is_scratch || is_backup || self.covers(*ino)) {
                at_risk.insert(path.clone(), why);
            }
        }
        at_risk.extend(self.superseded.doubts.clone());
        at_risk
    }
}
