//! The options and status values of a mirrored store. The API calls each of its two members a *side*.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

pub use seawall_format::mirror::Side;
use serde::Serialize;

/// When a write is acknowledged while both members are healthy. Every write is sent to both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorMode {
    /// When both members have it. Acknowledged data is on two disks.
    Both,
    /// When either member has it. A slow disk does not delay writes, but the newest writes may be on one disk only.
    Either,
    /// When the first member has it. The second follows asynchronously, and takes over if the first fails or stalls.
    Standby,
}

/// A second copy of the store, ideally on another device: see [`Options::mirror`](crate::Options::mirror).
///
/// **The mirror is experimental.** Its recovery rules still change as tests find new combinations of faults. Its API and
/// stored data stay compatible.
///
/// The first open with a mirror binds the directory to the store and fills it in the background. After that, neither member
/// can be opened for writing as a plain store.
///
/// ```
/// use seawall::{CreateOptions, Engine, Mirror, MirrorMode, Options};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let home = tempfile::tempdir()?;
/// # let (first, second) = (home.path().join("first"), home.path().join("second"));
/// Engine::create(&first, &CreateOptions { segment_bytes: 1 << 16, ..CreateOptions::new(1, 1) })?;
/// std::fs::create_dir(&second)?;
///
/// let mirror = Some(Mirror::new(&second, MirrorMode::Both));
/// let (engine, _report) = Engine::open(&first, Options { mirror, ..Options::default() })?;
/// if let Some(out) = engine.status().mirror.and_then(|mirror| mirror.out) {
///     println!("on one disk for now: {out}");
/// }
/// engine.close()?;
/// assert!(Engine::open(&first, Options::default()).is_err());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Mirror {
    /// The second member's directory. It must exist, and be empty at first. It is never created, as its volume may be
    /// unmounted.
    pub dir: PathBuf,
    /// When a write is acknowledged. This may differ from one open to the next.
    pub mode: MirrorMode,
    /// The timeout for an operation on one member. The default is 1 s, and `Duration::MAX` disables it. A read that times
    /// out is also sent to the other member, except with [`Driver::Caller`](crate::Driver::Caller). A member is degraded if
    /// it completes nothing for this long while the other has completed the operation.
    pub patience: Duration,
    /// The bytes that may be buffered for a lagging member before writes wait for it. The default is 128 MiB.
    pub max_lag_bytes: u64,
    /// Overrides [`Error::Mirror`](crate::Error::Mirror): opens with this member, even though the other may have newer
    /// writes. The report records this. An unfinished resync of this member is rolled back. Set this for a single open, on
    /// an operator's decision, and never in a configuration file.
    pub go_on_with: Option<Side>,
}

impl Mirror {
    /// A mirror in `dir` with the default settings.
    pub fn new(dir: impl Into<PathBuf>, mode: MirrorMode) -> Self {
        let (patience, max_lag_bytes) = (Duration::from_secs(1), 128 << 20);
        Self { dir: dir.into(), mode, patience, max_lag_bytes, go_on_with: None }
    }
}

/// Why a mirror member is degraded or unusable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
#[non_exhaustive]
pub enum SideFault {
    /// It may lack writes: it is new, it was degraded, or the store was not closed cleanly.
    Behind,
    /// Its directory is missing or empty.
    Missing,
    /// Its directory has files, but is not a member of this mirror.
    Foreign,
    /// The two directories were given in the wrong order.
    Swapped,
    /// It has been replaced by an older copy of itself.
    Stale,
    /// Both members have been written to independently (split brain).
    Diverged,
    /// It has corrupt or missing data.
    Damaged,
    /// Another writer has locked it.
    Locked,
    /// Its disk is full.
    Full,
    /// It exceeded the [timeout](Mirror::patience), or could not keep up during a resync.
    Stalled,
    /// A system call failed.
    Failed {
        /// The error.
        cause: String,
    },
}

impl From<&std::io::Error> for SideFault {
    fn from(error: &std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Self::Full,
            _ => Self::Failed { cause: error.to_string() },
        }
    }
}

impl fmt::Display for SideFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Behind => "is behind",
            Self::Missing => {
                "is missing or empty (its volume may not be mounted, or a new mirror's directory not created)"
            }
            Self::Foreign => "does not belong to this store",
            Self::Swapped => "is swapped with the other member",
            Self::Stale => "has been replaced by an older copy",
            Self::Diverged => "has diverged from the other member",
            Self::Damaged => "is damaged",
            Self::Locked => "is locked by another writer",
            Self::Full => "is out of disk space",
            Self::Stalled => "is not responding in time",
            Self::Failed { cause } => return write!(f, "failed: {cause}"),
        })
    }
}

/// A degraded mirror member. The store runs on one disk until the member has been resynced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SideOut {
    /// The member.
    pub side: Side,
    /// The reason.
    pub fault: SideFault,
    /// The member may hold acknowledged writes that the store now lacks. This is set only in the report of an open that
    /// needed [`Mirror::go_on_with`].
    pub maybe_ahead: bool,
}

impl fmt::Display for SideOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.maybe_ahead { "; any writes that only it had are lost" } else { "" };
        write!(f, "the {} member {}{more}", self.side, self.fault)
    }
}

/// The status of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MirrorStatus {
    /// When a write is acknowledged.
    pub mode: MirrorMode,
    /// The degraded member, or `None` if both are healthy.
    pub out: Option<SideOut>,
    /// The number of files left to copy, during a resync.
    pub files_to_copy: Option<usize>,
    /// The bytes that are queued for the first and for the second member.
    pub lag_bytes: [u64; 2],
    /// How many times this handle has repaired a file from the other member.
    pub healed: u64,
}
