//! The only reasons for which the oracle accepts a loss or a refusal. A test requires each in `docs/design/testing.md`.

use serde::Serialize;
use strum::{Display, VariantArray};

/// A rule of the fault model that allows what the engine did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, Serialize, VariantArray)]
pub enum Excuse {
    /// A call returned an error while system calls failed or the disk was full.
    FailedCall,
    /// A call on a damaged store returned an error.
    ReportedDamage,
    /// An entry or snapshot has no intact copy on this node, so a peer had to supply it.
    NoLocalCopy,
    /// Frames above every surviving watermark are destroyed, which looks like a torn write.
    AboveWatermark,
    /// The whole store was rolled back, and no guard file had recorded anything newer.
    UnguardedRollback,
    /// The operator let each mirror member run alone, and only the abandoned one can be read.
    SplitMirror,
    /// The operator chose a mirror member, restored old votes, or accepted the report of a salvage.
    AcceptedLoss,
    /// Every copy of a vote, an application record, a snapshot pointer or a group's creation or removal is destroyed.
    ControlRecordLost,
    /// Records are destroyed together with every copy of their headers.
    UnidentifiedRecords,
    /// An unreadable sector may hide an acknowledged frame.
    UnreadableTail,
    /// No sector of a file can be read, so the disk may be offline.
    UnreadableFile,
    /// The newest segment or its state header is gone.
    StateLost,
    /// Nothing identifies some of the live entries.
    SegmentLost,
    /// A trimmed log manifest omits entries, and a segment is deleted or of another past. The engine has warned of that.
    Unconfirmed,
    /// Every copy of the identity is destroyed.
    IdentityLost,
    /// Nothing shows that a remaining mirror member has every acknowledged write.
    MemberInDoubt,
    /// A file or directory is from an earlier time or another past.
    OutdatedFile,
    /// The guard file is damaged.
    GuardLost,
}
