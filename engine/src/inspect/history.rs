//! The history of a store: its audit log and the memberships of each group.
//!
//! This needs only the identity file, so it works on a store that cannot be opened. Corrupt segments and snapshots are
//! reported as gaps. Memberships are listed as stored: working out the current one is left to the caller.

use std::path::Path;

use seawall_format::record::Kind;
use seawall_format::types::{Digest, GroupId, Incarnation, LogId, Position};
use serde::Serialize;

use super::{Proof, Records, Store, identify};
use crate::metadata::audit_log::{self, Evidence};
use crate::snapshot::DIR as SNAPSHOTS;
use crate::snapshot::reader::SnapshotReader;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// Where a membership is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MembershipSource {
    /// In the manifest of a snapshot, current or not.
    Snapshot,
    /// In a membership entry, live or not.
    Entry,
}

/// A committed or proposed membership of a group. Serialization omits the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Membership {
    /// Where it is stored.
    pub source: MembershipSource,
    /// The group.
    pub group: GroupId,
    /// The incarnation of the group.
    pub incarnation: Incarnation,
    /// The entry, or the last one that the snapshot covers.
    #[serde(flatten)]
    pub id: LogId,
    /// The entry's position in the log. `None` for a snapshot, or after a segment rewrite.
    pub position: Option<Position>,
    /// Whether it is known to be durable. Always `Unproven` for a snapshot.
    pub state: Proof,
    /// The application's encoding of the membership. Empty if it is corrupt.
    #[serde(skip)]
    pub data: Vec<u8>,
}

impl Store<OsVfs> {
    /// The audit log of the store in a directory: see [`Store::evidence_in`].
    pub fn evidence(dir: impl AsRef<Path>) -> Result<Evidence> {
        Self::evidence_in(&OsVfs::at(dir))
    }

    /// The memberships of the store in a directory: see [`Store::memberships_in`].
    pub fn memberships(dir: impl AsRef<Path>) -> Result<Vec<Membership>> {
        Self::memberships_in(&OsVfs::at(dir))
    }

    /// Like [`Store::memberships`], and also returns an error for each part of the store that cannot be read and may have
    /// held more.
    pub fn memberships_and_gaps(dir: impl AsRef<Path>) -> Result<(Vec<Membership>, Vec<Error>)> {
        Self::list_memberships(&OsVfs::at(dir))
    }
}

impl<V: Vfs> Store<V> {
    /// The audit log, which records changes to stored data other than appends. This works even if the store cannot be
    /// opened. Corruption of the audit log is reported in the result.
    pub fn evidence_in(vfs: &V) -> Result<Evidence> {
        audit_log::read(vfs, &identify(vfs)?.shape.identity.store)
    }

    /// Lists the memberships of all snapshots, then those of all entries in log order. This works even if the store cannot
    /// be opened, but no entry is then reported as durable. What cannot be read is skipped:
    /// see [`Store::memberships_and_gaps`].
    pub fn memberships_in(vfs: &V) -> Result<Vec<Membership>> {
        Ok(Self::list_memberships(vfs)?.0)
    }

    fn list_memberships(vfs: &V) -> Result<(Vec<Membership>, Vec<Error>)> {
        let identified = identify(vfs)?;
        let shape = identified.shape;
        let (mut found, mut gaps) = (Vec::new(), Vec::new());
        let names = vfs.list(SNAPSHOTS).or_else(|e| match e.kind() {
            std::io::ErrorKind::NotFound => Ok(Vec::new()),
            _ => Err(Error::io("list", SNAPSHOTS)(e)),
        })?;
        for digest in names.iter().filter_map(|n| Digest::parse(n.strip_suffix(".manifest")?)) {
            let Ok(reader) = SnapshotReader::open(vfs, &shape.identity, digest) else { continue };
            found.push(Membership {
                source: MembershipSource::Snapshot,
                group: reader.group(),
                incarnation: reader.incarnation(),
                id: reader.id(),
                position: None,
                state: Proof::Unproven,
                data: reader.membership().to_vec(),
            });
        }
        found.sort_by_key(|m| (m.group, m.incarnation, m.id.index));
        let opened = Self::open_read_only_in(vfs.clone());
        let records = Records::new(vfs, &identified, opened.as_ref().ok().map(|(store, _)| store))?;
        let records = records.filter_map(|record| record.map_err(|e| gaps.push(e)).ok());
        for record in records.filter(|record| record.kind == Kind::Membership.name()) {
            found.push(Membership {
                source: MembershipSource::Entry,
                group: record.group,
                incarnation: record.incarnation,
                id: record.id,
                position: (!record.moved).then_some(record.position),
                state: record.state,
                data: record.data.to_vec(),
            });
        }
        match opened {
            Err(e) => gaps.push(e),
            Ok((store, report)) => {
                for lost in &report.lost {
                    match lost {
                        // Corrupt entries whose headers survive have been listed.
                        Lost::Entries { term: Some(_), .. } => {}
                        Lost::SnapshotPointer { group, .. } => {
                            gaps.extend(store.snapshot_reader(*group).err())
                        }
                        _ => {
                            gaps.push(Error::Corrupt { report: report.into() });
                            break;
                        }
                    }
                }
            }
        }
        Ok((found, gaps))
    }
}
