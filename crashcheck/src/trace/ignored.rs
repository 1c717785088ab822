//! The files that a search leaves out. Their changes are never lost, and they do not make two states distinct, so every
//! state that is checked is still one that a crash can leave.

use std::collections::{BTreeMap, BTreeSet};

use glob::{MatchOptions, Pattern};

use crate::trace::recording;
use crashcheck_core::replay::Paths;
use crashcheck_core::trace::{Ino, Op, Trace};

/// Shell patterns for paths in the recorded directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ignored(Vec<Pattern>);

impl Ignored {
    pub(crate) fn new(patterns: &[String]) -> Result<Self, glob::PatternError> {
        let plain = |text: &String| Pattern::new(text.trim_start_matches("./").trim_end_matches('/'));
        patterns.iter().map(plain).collect::<Result<_, _>>().map(Self)
    }

    /// The patterns.
    pub(crate) fn texts(&self) -> Vec<String> {
        self.0.iter().map(Pattern::to_string).collect()
    }

    /// Whether a pattern matches the path or a directory above it, or the last component of either.
    pub(crate) fn matches(&self, path: &str) -> bool {
        let how = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        self.0.iter().any(|pattern| {
            let above = path.match_indices('/').map(|(end, _)| &path[..end]);
            above.chain([path]).chain(path.split('/')).any(|part| pattern.matches_with(part, how))
        })
    }

    /// The steps that change only ignored files. A file that is ever changed or named under another path, such as a
    /// temporary file that is renamed, is not ignored.
    pub(crate) fn steps(&self, trace: &Trace) -> BTreeSet<usize> {
        if self.0.is_empty() {
            return BTreeSet::new();
        }
        let (mut paths, mut steps) = (Paths::new(trace), BTreeSet::new());
        let mut changes: BTreeMap<Ino, Vec<usize>> = BTreeMap::new();
        let mut needed: BTreeSet<Ino> =
            trace.inos.iter().filter(|(path, _)| !self.matches(path)).map(|(_, ino)| *ino).collect();
        let mut named: BTreeSet<Ino> = trace.inos.values().copied().collect();
        for (at, step) in trace.steps.iter().enumerate() {
            paths.pass(step);
            let names = recording::names(&step.op);
            match &step.op {
                Op::Write { ino, .. } | Op::SetLen { ino, .. } | Op::Zero { ino, .. } => {
                    changes.entry(*ino).or_default().push(at);
                }
                Op::Create { path, ino } | Op::Link { path, ino } => {
                    named.insert(*ino);
                    needed.extend((!self.matches(path)).then_some(*ino));
                }
                Op::Rename { .. } | Op::Exchange { .. } if names.iter().any(|name| self.matches(name)) => {
                    // What was done in a directory matters once it has a name that is not ignored.
                    if let Some(from) = names
                        .iter()
                        .find(|name| self.matches(name))
                        .filter(|_| !names.iter().all(|name| self.matches(name)))
                    {
                        let is_inside =
                            |name: &&str| name.strip_prefix(from).is_some_and(|rest| rest.starts_with('/'));
                        steps.retain(|step: &usize| {
                            !recording::names(&trace.steps[*step].op).iter().any(is_inside)
                        });
                    }
                    needed.extend(named.iter().filter(|ino| !self.matches(paths.of(**ino))));
                }
                _ => {}
            }
            if !names.is_empty() && names.iter().all(|name| self.matches(name)) {
                steps.insert(at);
            }
        }
        changes.retain(|ino, _| !needed.contains(ino));
        steps.extend(changes.into_values().flatten());
        steps
    }

    /// The first pattern that matches nothing which a step changes.
    pub(crate) fn unused(&self, trace: &Trace) -> Option<String> {
        let is_unused = |pattern: &&Pattern| Self(vec![(*pattern).clone()]).steps(trace).is_empty();
        self.0.iter().find(is_unused).map(Pattern::to_string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crashcheck_core::trace::Step;

    fn ignored(pattern: &str) -> Ignored {
        Ignored::new(&[pattern.to_owned()]).unwrap()
    }

    #[test]
    fn a_pattern_matches_a_path_a_name_or_a_directory() {
        for pattern in ["logs/a.log", "*.log", "logs", "./logs/", "logs/*"] {
            assert!(ignored(pattern).matches("logs/a.log"), "{pattern}");
        }
        for pattern in ["log", "a", "*/*/a.log", "logs*log"] {
            assert!(!ignored(pattern).matches("logs/a.log"), "{pattern}");
        }
    }

    #[test]
    fn a_file_that_is_renamed_to_another_path_is_not_ignored() {
        let create = |path: &str, ino| Op::Create { path: path.to_owned(), ino: Ino(ino) };
        let grow = |ino| Op::SetLen { ino: Ino(ino), len: 1 };
        let rename = Op::Rename { from: "b.tmp".to_owned(), to: "b".to_owned() };
        let steps = [create("a.tmp", 0), grow(0), create("b.tmp", 1), grow(1), rename];
        let trace = Trace { steps: steps.map(Step::from).into(), ..Trace::default() };
        assert_eq!(ignored("*.tmp").steps(&trace), BTreeSet::from([0, 1, 2]));
        let publish = Op::Rename { from: "tmp".to_owned(), to: "snapshot".to_owned() };
        let steps = [Op::CreateDir { path: "tmp".to_owned() }, create("tmp/a", 0), grow(0), publish];
        let moved = Trace { steps: steps.map(Step::from).into(), ..Trace::default() };
        assert_eq!(ignored("tmp").steps(&moved), BTreeSet::from([0]));
        assert_eq!(ignored("*.log").unused(&trace).as_deref(), Some("*.log"));
    }
}
