//! How the nodes of a cluster are configured.

use seawall_openraft::Codec;

use crate::cluster::disk::SEGMENT_BYTES;
use crate::cluster::group::Build;
use crate::cluster::history::{Event, History};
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
    /// Numbers that differ from the node ids of the stores.
    OtherNumbers,
    Uuids,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Encoding {
    Default,
    Cipher,
    /// Never encodes an entry to the same bytes twice, so a repair needs a snapshot.
    RandomCipher,
}

/// Where the state machine keeps its snapshots.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Storage {
    Stored,
    Own,
    /// The application does not call `with_own_snapshots`.
    OwnWithoutHook,
}

/// What the stores have been through before the first fault.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Origin {
    New,
    /// They were created in the old payload encoding.
    Migrated,
    /// One has been replaced.
    Replaced,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) version: Version,
    pub(crate) ids: Ids,
    pub(crate) encoding: Encoding,
    pub(crate) storage: Storage,
    pub(crate) origin: Origin,
    pub(crate) compresses: bool,
    pub(crate) has_records: bool,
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
            origin: Origin::New,
            compresses: false,
            has_records: false,
            checks_peers: false,
            geometry: (SEGMENT_BYTES, 512),
            padding_bytes: 0,
            kept_entries: 1000,
            snapshot_entries: None,
        }
    }

    /// Draws a configuration, and counts its choices as events.
    pub(crate) fn draw(version: Version, history: &History) -> Self {
        use Encoding::{Cipher, Default, RandomCipher};
        let drawn = Self {
            ids: history.pick(&[Ids::Numbers, Ids::Numbers, Ids::OtherNumbers, Ids::Uuids, Ids::Uuids]),
            encoding: history.pick(&[Default, Default, Default, Cipher, RandomCipher]),
            storage: history.pick(&[Storage::Stored, Storage::Stored, Storage::Own]),
            origin: history.pick(&[Origin::New, Origin::Migrated, Origin::Replaced]),
            compresses: history.one_in(4),
            has_records: history.one_in(2),
            checks_peers: history.one_in(2),
            ..Self::plain(version)
        };
        let choices = [
            (drawn.ids == Ids::Uuids, Event::WithUuids),
            (drawn.encoding != Default, Event::WithCustomCodec),
            (drawn.storage == Storage::Own, Event::WithOwnSnapshots),
            (drawn.origin == Origin::Migrated, Event::WithMigratedStores),
            (drawn.origin == Origin::Replaced, Event::WithReplacedStore),
            (drawn.compresses, Event::WithCompression),
        ];
        choices.into_iter().filter(|(is_chosen, _)| *is_chosen).for_each(|(_, event)| history.count(event));
        drawn
    }

    pub(crate) fn codec<E>(self) -> Option<impl Codec<E>>
    where
        Cipher: Codec<E>,
    {
        match self.encoding {
            Encoding::Default => None,
            Encoding::Cipher => Some(Cipher::DETERMINISTIC),
            Encoding::RandomCipher => Some(Cipher::RANDOM),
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
