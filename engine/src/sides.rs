//! A store in two directories: what a host chooses, and what it is told.
//!
//! I own the plain values and their words. I hold no logic (see mirror).

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

pub use seawall_format::mirror::Side;
use serde::Serialize;

/// Whose answer a write waits for while both sides are in. Every write goes to both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorMode {
    /// That of both. What is acknowledged is on two disks.
    Both,
    /// The earlier one. A pause of one disk holds nothing up; the newest writes may be on one disk only.
    Either,
    /// That of the first side. The second follows, and takes over when the first fails or stalls.
    Standby,
}

/// A second directory for a store, best on another device: [`Options::mirror`](crate::Options::mirror).
///
/// The first open with it binds the directory to the store and fills it in the background. From then on no writable open
/// takes one of the two without the other.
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
    /// The second side. It must be there, and empty at first. It is never made: its volume may not be mounted.
    pub dir: PathBuf,
    /// Whose answer a write waits for. Each open may choose another.
    pub mode: MirrorMode,
    /// How long a call waits for one member. A read then goes to the other member too, unless the store has no threads
    /// ([`Driver::Caller`](crate::Driver::Caller)). A member is put out if the other has completed the call and it has
    /// completed none meanwhile. A second by default; `Duration::MAX` for never.
    pub patience: Duration,
    /// Bytes in memory by which a side may be behind. Beyond that writes wait for it. 128 MiB by default.
    pub max_lag_bytes: u64,
    /// The operator's answer to [`Error::Mirror`](crate::Error::Mirror): open with this side, though the other may hold
    /// more. The report says so. A member that was in the middle of a resync is rolled back to the state that it had
    /// before. For one open, not for a configuration file.
    pub go_on_with: Option<Side>,
}

impl Mirror {
    /// The defaults.
    pub fn new(dir: impl Into<PathBuf>, mode: MirrorMode) -> Self {
        let (patience, max_lag_bytes) = (Duration::from_secs(1), 128 << 20);
        Self { dir: dir.into(), mode, patience, max_lag_bytes, go_on_with: None }
    }
}

/// What is wrong with a side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
#[non_exhaustive]
pub enum SideFault {
    /// It may lack what the other has: it is new, it was out, or the store was not closed.
    Behind,
    /// There is no such directory, or it is empty.
    Missing,
    /// It holds files, and nothing says that it is a side of this store.
    Foreign,
    /// It says that it is the other side.
    Swapped,
    /// It is older than the other knows it to be: a copy was put in its place.
    Stale,
    /// Each side went on without the other.
    Diverged,
    /// It has lost something that it held.
    Damaged,
    /// Another writer has it.
    Locked,
    /// Its disk is full.
    Full,
    /// It did not answer within [`Mirror::patience`], or did not keep up while it was filled.
    Stalled,
    /// A call failed.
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
            Self::Missing => "is missing or empty, as when its volume is not mounted",
            Self::Foreign => "is no side of this store",
            Self::Swapped => "is in the place of the other",
            Self::Stale => "is an older copy of itself",
            Self::Diverged => "went on alone, as the other did",
            Self::Damaged => "is damaged",
            Self::Locked => "is locked by another writer",
            Self::Full => "is full",
            Self::Stalled => "does not answer in time",
            Self::Failed { cause } => return write!(f, "failed: {cause}"),
        })
    }
}

/// A side that does not count, and why. The store is on one disk meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SideOut {
    /// Which.
    pub side: Side,
    /// Why.
    pub fault: SideFault,
    /// It may hold acknowledged writes that the store lacks. Only in the report of an open that needed
    /// [`Mirror::go_on_with`].
    pub maybe_ahead: bool,
}

impl fmt::Display for SideOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.maybe_ahead { "; what it alone acknowledged is lost" } else { "" };
        write!(f, "the {} side {}{more}", self.side, self.fault)
    }
}

/// How the two sides stand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MirrorStatus {
    /// Whose answer a write waits for.
    pub mode: MirrorMode,
    /// The side that is out; `None` while both are in.
    pub out: Option<SideOut>,
    /// Files that are left, while that side is resynchronised.
    pub files_to_copy: Option<usize>,
    /// Bytes of calls that wait for the first side, and for the second.
    pub lag_bytes: [u64; 2],
    /// How often this handle healed a file from the other side.
    pub healed: u64,
}
