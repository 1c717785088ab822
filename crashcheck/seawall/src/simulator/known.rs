//! The failures of the engine that are known and not fixed yet. A search reports them, but still passes.
//!
//! Each has a life in `tests/lives/known` that must keep failing, so a fix has to delete its line here.

use crate::oracle::{Check, Fact, Finding};

/// A class of findings.
#[derive(Debug, PartialEq, Eq)]
pub struct Known {
    /// The name of the class, and the start of the names of its lives.
    pub name: &'static str,
    /// What goes wrong.
    pub text: &'static str,
    /// A finding belongs to it if it is of one of these checks and has all of the facts.
    checks: &'static [Check],
    facts: &'static [Fact],
}

/// The first class that matches counts.
pub const KNOWN: &[Known] = &[];

/// Returns the class of a finding, if it is known.
#[must_use]
pub fn class_of(finding: &Finding) -> Option<&'static Known> {
    let has_facts = |known: &Known| known.facts.iter().all(|fact| finding.facts.contains(fact));
    KNOWN.iter().find(|known| known.checks.contains(&finding.check) && has_facts(known))
}
