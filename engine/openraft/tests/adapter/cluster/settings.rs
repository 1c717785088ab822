//! How the nodes of a cluster are configured.

use seawall_openraft::Codec;

use crate::cluster::disk::SEGMENT_BYTES;
use crate::cluster::group::Build;
use crate::cluster::{numbered, uuids};
use crate::codecs::Cipher;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Version {
    V0_9,
    V0_10,
}

pub(crate) const VERSIONS: [Version; 2] = [Version::V0_9, Version::V0_10];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Ids {
    Numbers,
    Uuids,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Encoding {
    Default,
    Cipher,
}

/// Where the state machine keeps its snapshots.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Storage {
    Stored,
    Own,
    /// The application does not call `with_own_snapshots`.
    OwnWithoutHook,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) version: Version,
    pub(crate) ids: Ids,
    pub(crate) encoding: Encoding,
    pub(crate) storage: Storage,
    /// Whether `Supervisor::check_peer` is called on each new connection.
    pub(crate) checks_peers: bool,
    /// The size of a segment, and the unit to which its frames are padded.
    pub(crate) geometry: (u64, u32),
    /// Random bytes that are added to each snapshot.
    pub(crate) padding_bytes: usize,
    /// The number of entries that the supervisor keeps behind a snapshot.
    pub(crate) kept_entries: u64,
    /// If set, openraft takes a snapshot after this many entries, and the disk may be too small for it.
    pub(crate) snapshot_entries: Option<u64>,
}

impl Settings {
    pub(crate) fn plain(version: Version) -> Self {
        Self {
            version,
            ids: Ids::Numbers,
            encoding: Encoding::Default,
            storage: Storage::Stored,
            checks_peers: false,
            geometry: (SEGMENT_BYTES, 512),
            padding_bytes: 0,
            kept_entries: 1000,
            snapshot_entries: None,
        }
    }

    pub(crate) fn codec<E>(self) -> Option<impl Codec<E>>
    where
        Cipher: Codec<E>,
    {
        match self.encoding {
            Encoding::Default => None,
            Encoding::Cipher => Some(Cipher::DETERMINISTIC),
        }
    }

    pub(crate) fn build(self) -> Build {
        match (self.version, self.ids) {
            (Version::V0_9, Ids::Uuids) => uuids::v0_9::BUILD,
            (Version::V0_9, _) => numbered::v0_9::BUILD,
            (Version::V0_10, Ids::Uuids) => uuids::v0_10::BUILD,
            (Version::V0_10, _) => numbered::v0_10::BUILD,
        }
    }
}
