//! The failures of the engine that are known and not fixed yet. A search reports them, but still passes.
//!
//! Each has a life in `tests/lives/known` that must keep failing, so a fix has to delete its line here.

use crate::oracle::Check::*;
use crate::oracle::Fact::*;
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
pub const KNOWN: &[Known] = &[
    Known {
        name: "same-term",
        text: "entries that a leader of the same term truncated return when their replacements are lost",
        checks: &[TruncatedEntry],
        facts: &[Damaged, SameTerm],
    },
    Known {
        name: "salvage",
        text: "a salvage keeps truncated entries as committed",
        checks: &[TruncatedEntry],
        facts: &[Damaged, Salvage],
    },
    Known {
        name: "abandoned-past",
        text: "a file from an abandoned past is accepted",
        checks: &[AbandonedPast],
        facts: &[PutBack],
    },
    Known {
        name: "old-identity",
        text: "an identity file from before a catch-up lets the group vote",
        checks: &[SecondVote],
        facts: &[PutBack, CatchUp],
    },
    Known {
        name: "mirror-tail",
        text: "a mirror drops the end of its log although the other member has it",
        checks: &[SilentLoss],
        facts: &[Mirror, Damaged],
    },
    Known {
        name: "hard-link",
        text: "an open fails if it must repair a file that a checkpoint shares",
        checks: &[NeedlessRefusal],
        facts: &[Damaged, HardLink],
    },
    Known {
        name: "backup-io",
        text: "a missing audit log or an unreadable snapshot file fails a checkpoint or a restore",
        checks: &[NeedlessRefusal],
        facts: &[Damaged, Backup, IoError],
    },
    Known {
        name: "restore",
        text: "damage that a closed store survives fails the restore of a checkpoint",
        checks: &[NeedlessRefusal],
        facts: &[Damaged, Backup, Restore],
    },
    Known {
        name: "restore-reserve",
        text: "a store that was restored with its votes has no reserve, and does not open on a full disk",
        checks: &[NeedlessRefusal],
        facts: &[NoReserve],
    },
    Known {
        name: "checkpoint",
        text: "damage that an open survives fails a checkpoint",
        checks: &[NeedlessRefusal],
        facts: &[Damaged, Backup],
    },
    Known {
        name: "mirror-refusal",
        text: "a mirror is refused although every byte has a copy",
        checks: &[NeedlessRefusal],
        facts: &[Mirror, Damaged],
    },
    Known {
        name: "segment-header",
        text: "the intact footer of a segment without a header is ignored",
        checks: &[NeedlessRefusal, SilentLoss],
        facts: &[Damaged, FooterWithoutHeader],
    },
    Known {
        name: "newest-segment",
        text: "without a current high-water file, a newest segment that has lost its state header is dropped",
        checks: &[SilentLoss],
        facts: &[Damaged, NoStateHeader],
    },
    Known {
        name: "ignored-watermark",
        text: "a segment that was put back ends the log below a watermark in another segment",
        checks: &[SilentLoss],
        facts: &[PutBack, BelowWatermark],
    },
    Known {
        name: "reused-epoch",
        text: "an open repeats the number and the epoch of a lost segment, whose frames then pass their checksums",
        checks: &[WrongBytes],
        facts: &[Damaged, ReusedEpoch],
    },
    Known {
        name: "cached-role",
        text: "an open trusts a role record whose fsync failed, so a power loss leaves two members that ran alone",
        checks: &[FalseAlarm],
        facts: &[BothAlone],
    },
    Known {
        name: "role-record",
        text: "a resync succeeds without restoring a lost role record",
        checks: &[NotRepaired],
        facts: &[Damaged, NoRoleRecord],
    },
    Known {
        name: "moved-entry",
        text: "a resync overwrites the only intact copy of an entry that the other member has in another file",
        checks: &[LastCopyDestroyed],
        facts: &[Mirror, Moved],
    },
    Known {
        name: "guard",
        text: "the guard file refuses the current store, after damage to its last batch or an open on a full disk",
        checks: &[NeedlessRefusal],
        facts: &[Guard],
    },
    Known {
        name: "old-format",
        text: "in segments of the first two releases, truncated entries return when their replacements are lost",
        checks: &[TruncatedEntry],
        facts: &[Damaged, OldFormat],
    },
    Known {
        name: "salvage-duplicate",
        text: "a salvage gives up a corrupt entry whose frame has an intact duplicate",
        checks: &[NeedlessLoss],
        facts: &[Damaged, Salvage],
    },
    Known {
        name: "early-cut",
        text: "a catch-up discards intact entries before any peer has answered",
        checks: &[LastCopyDestroyed],
        facts: &[CatchUp],
    },
    Known {
        name: "unreported-cut",
        text: "a salvage does not report the entries that an interrupted open cut for a catch-up",
        checks: &[SilentLoss],
        facts: &[CatchUp, Salvage],
    },
    Known {
        name: "cached-repair",
        text: "a repair whose directory sync failed is trusted by later opens, and never becomes durable",
        checks: &[NotRepaired],
        facts: &[Damaged, OnlyInCache],
    },
    Known {
        name: "cut-frame",
        text: "a file that ends within a frame costs the intact entries of that frame too, even on the other member",
        checks: &[NeedlessLoss, LastCopyDestroyed],
        facts: &[Damaged, LostInFooter],
    },
];

/// Returns the class of a finding, if it is known.
#[must_use]
pub fn class_of(finding: &Finding) -> Option<&'static Known> {
    let has_facts = |known: &Known| known.facts.iter().all(|fact| finding.facts.contains(fact));
    KNOWN.iter().find(|known| known.checks.contains(&finding.check) && has_facts(known))
}
