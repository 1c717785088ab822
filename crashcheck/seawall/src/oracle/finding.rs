//! A failed check, with the circumstances that distinguish one cause from another.

use std::collections::BTreeSet;

use serde::Serialize;
use strum::Display;

use super::ledger::{Damage, StoreRecord};

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, Serialize)]
pub enum Check {
    /// The store has an earlier state than it acknowledged, and does not report that.
    SilentLoss,
    /// The store has a state that it never had.
    WrongState,
    /// A read returned an entry that had been truncated.
    TruncatedEntry,
    /// The store has an entry or a state of a past that was abandoned.
    AbandonedPast,
    /// A read returned bytes that were never written there.
    WrongBytes,
    /// A group that has forgotten its votes accepted a vote or an entry.
    SecondVote,
    /// One result has entries that were never in the log together.
    SplicedRead,
    /// The durable watermark on disk does not cover what it was promised to.
    WatermarkNotSaved,
    /// Two ways of reading the same store disagree.
    ReadersDisagree,
    /// An error or an alarm that no fault explains.
    FalseAlarm,
    /// An open, a checkpoint, a restore or a salvage failed although all that it needs has an intact copy.
    NeedlessRefusal,
    /// Data was given up although it has an intact copy.
    NeedlessLoss,
    /// The remedies did not make the store healthy after the faults had stopped.
    NotRepaired,
    /// An automatic step destroyed the last intact copy of something that may be needed.
    LastCopyDestroyed,
    /// A command that had to be refused succeeded, or a refused one changed something.
    UnsafeCommand,
    /// The engine panicked or hung.
    Panic,
    /// A probe found a violation of this property.
    #[serde(untagged)]
    Probe(&'static str),
}

impl Check {
    /// The property of the fault model that is violated.
    #[must_use]
    pub fn property(self) -> &'static str {
        match self {
            Self::SilentLoss | Self::WrongState => "P1",
            Self::TruncatedEntry => "P3",
            Self::AbandonedPast | Self::WrongBytes => "P4",
            Self::SplicedRead => "P50",
            Self::WatermarkNotSaved => "P15",
            Self::SecondVote => "P31",
            Self::ReadersDisagree => "P43",
            Self::FalseAlarm => "P12",
            Self::NeedlessRefusal | Self::NeedlessLoss | Self::NotRepaired => "P44",
            Self::LastCopyDestroyed => "P45",
            Self::UnsafeCommand => "P46",
            Self::Panic => "P22",
            Self::Probe(property) => property,
        }
    }

    /// A finding of this kind.
    pub fn found(self, text: impl Into<String>) -> Finding {
        Finding { check: self, facts: BTreeSet::new(), text: text.into() }
    }

    /// Fails unless the condition holds.
    pub fn ensure(self, holds: bool, text: impl FnOnce() -> String) -> Result<(), Finding> {
        if holds { Ok(()) } else { Err(self.found(text())) }
    }
}

/// A circumstance of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, Serialize)]
pub enum Fact {
    /// The store is mirrored.
    Mirror,
    /// The store has had a media fault or a file was put back.
    Damaged,
    /// A file or a directory was put back from an earlier copy.
    PutBack,
    /// The failure is in a checkpoint or a restore.
    Backup,
    /// The failure is in a restore.
    Restore,
    /// The failure is in a salvage.
    Salvage,
    /// The failure concerns a group that has to catch up.
    CatchUp,
    /// The guard file refused the store.
    Guard,
    /// The wrong entry has the term of the right one, or two leaders of one term have written the last entry.
    SameTerm,
    /// An earlier release wrote the entry.
    OldFormat,
    /// A mirror member has no intact role record.
    NoRoleRecord,
    /// The open ends below a watermark that has survived.
    BelowWatermark,
    /// The store is healthy in the page cache, but not on the disk.
    OnlyInCache,
    /// A file of the store has an unreadable sector.
    BadSector,
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What went wrong.
    pub check: Check,
    /// The circumstances.
    pub facts: BTreeSet<Fact>,
    /// The details, for people.
    pub text: String,
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({}): {}", self.check, self.check.property(), self.text)
    }
}

impl Finding {
    /// Adds a circumstance.
    #[must_use]
    pub fn with(self, fact: Fact) -> Self {
        self.with_if(true, fact)
    }

    /// Adds what has happened to the store in question.
    #[must_use]
    pub fn with_store(self, store: &StoreRecord) -> Self {
        self.with_if(store.damage > Damage::None, Fact::Damaged).with_if(store.is_mixed, Fact::PutBack)
    }

    /// Adds a circumstance if it applies.
    #[must_use]
    pub fn with_if(mut self, applies: bool, fact: Fact) -> Self {
        self.facts.extend(applies.then_some(fact));
        self
    }
}
