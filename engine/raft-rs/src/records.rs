//! The records that this crate keeps in a group, and their encoding. A group has none unless it was founded, or
//! uses [`Writer::applied`] or external snapshots.
//!
//! | key | value | meaning |
//! | --- | --- | --- |
//! | `seawall/raft/applied` | index, configuration | the state machine is durable up to the index |
//! | `seawall/raft/snapshot` | index, configuration | the configuration of the external snapshot pointer, written with it |
//! | `seawall/raft/installing` | term, index, configuration | the application may have installed this snapshot |
//! | `seawall/raft/founded` | index, configuration | the founding entry, and the configuration that replaces all before it |
//!
//! Terms and indexes take eight bytes, little-endian. `convert` describes the configuration.
//!
//! [`Writer::applied`]: crate::Writer::applied

use raft::Result;
use raft::eraftpb::ConfState;

use crate::convert::{found_configuration, stored_configuration};
use crate::error::malformed;

/// Applications may not write keys with this prefix.
pub(crate) const RESERVED: &[u8] = b"seawall/";
pub(crate) const APPLIED: &str = "seawall/raft/applied";
pub(crate) const SNAPSHOT: &str = "seawall/raft/snapshot";
pub(crate) const FOUNDED: &str = "seawall/raft/founded";
pub(crate) const INSTALLING: &str = "seawall/raft/installing";

/// An applied index, and the configuration as of that index.
pub(crate) struct Applied {
    pub(crate) index: u64,
    pub(crate) conf: ConfState,
}

impl Applied {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.index.to_le_bytes()[..], &stored_configuration(&self.conf)].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let (index, conf) = bytes.split_first_chunk().ok_or_else(|| malformed("an applied index"))?;
        Ok(Self { index: u64::from_le_bytes(*index), conf: found_configuration(conf)? })
    }
}

/// The metadata of a snapshot that is passed to the application.
pub(crate) struct Install {
    pub(crate) term: u64,
    pub(crate) applied: Applied,
}

impl Install {
    pub(crate) fn of(snapshot: &raft::eraftpb::SnapshotMetadata) -> Self {
        let applied = Applied { index: snapshot.index, conf: snapshot.get_conf_state().clone() };
        Self { term: snapshot.term, applied }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.term.to_le_bytes()[..], &self.applied.encode()].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let (term, applied) = bytes.split_first_chunk().ok_or_else(|| malformed("a snapshot's metadata"))?;
        Ok(Self { term: u64::from_le_bytes(*term), applied: Applied::decode(applied)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable_and_rejects_every_prefix() {
        let applied = Applied { index: 0x0102, conf: ConfState::from(([7], [])) };
        let stored: [&[u8]; 5] = [
            &[3, 0, 0, 0, 0, 0, 0, 0],
            &[2, 1, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0],
            &[7, 0, 0, 0, 0, 0, 0, 0],
            &[0; 13],
        ];
        let stored = stored.concat();
        assert_eq!(Install { term: 3, applied }.encode(), stored);
        assert_eq!(Install::decode(&stored).unwrap().encode(), stored);
        assert!((0..stored.len()).all(|len| Install::decode(&stored[..len]).is_err()));
    }
}
