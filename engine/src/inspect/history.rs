//! The history of a store: its audit log and the memberships of each group.
//!
//! This needs only the identity file, so it works on a store that cannot be opened. Corrupt segments and snapshots are
//! reported as gaps. Memberships are listed as stored: working out the current one is left to the caller.

use seawall_format::record::Kind;
use seawall_format::types::{Digest, GroupId, Incarnation, LogId, Position};
use serde::Serialize;

use super::{Proof, RawRecords, RawStore, identify};
use crate::metadata::audit_log::{self, Evidence};
use crate::snapshot::DIR as SNAPSHOTS;
use crate::snapshot::reader::RawSnapshotReader;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;
use crate::vfs::DynVfs;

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

impl RawStore {
    pub(crate) fn evidence(vfs: &DynVfs) -> Result<Evidence> {
        audit_log::read(vfs, &identify(vfs)?.shape.identity.store)
    }

    pub(crate) fn list_memberships(vfs: &DynVfs) -> Result<(Vec<Membership>, Vec<Error>)> {
        let identified = identify(vfs)?;
        let shape = identified.shape;
        let (mut found, mut gaps) = (Vec::new(), Vec::new());
        let names = vfs.list(SNAPSHOTS).or_else(|e| match e.kind() {
            std::io::ErrorKind::NotFound => Ok(Vec::new()),
            _ => Err(Error::io("list", SNAPSHOTS)(e)),
        })?;
        for digest in names.iter().filter_map(|n| Digest::parse(n.strip_suffix(".manifest")?)) {
            let reader = match RawSnapshotReader::open(vfs, &shape.identity, digest) {
                Ok(reader) => reader,
                // A corrupt manifest is reported below, if a group needs it.
                Err(fault) => {
                    gaps.extend(fault.corrupt_file().is_none().then(|| fault.into()));
                    continue;
                }
            };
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
        let opened = Self::open(vfs);
        let records = RawRecords::new(vfs, &identified, opened.as_ref().ok().map(|(store, _)| store))?;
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
