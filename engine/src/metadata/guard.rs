//! The rollback guard's file: a record of a store's progress, kept outside the store.
//!
//! An old copy of a store is consistent in itself, but has forgotten later votes and entries. Only such a record reveals
//! that. The file is written in full once, and then updated in place, so an update needs no disk space. Updates alternate
//! between two slots, and a torn one leaves the other valid.
//!
//! The file is one JSON object, padded so that its header and each slot have a sector of their own. The reference node of
//! release ea81978 wrote the header alone, and can still read the file.

use std::io;
use std::path::Path;

use seawall_format::types::Identity;
use serde::{Deserialize, Serialize};

use crate::types::error::{Error, Result};
use crate::vfs::os::OsVfs;
use crate::vfs::{Access, File, Vfs, read_or_fill, write_all_at};

const SECTOR: usize = 512;
const FILE_LEN: usize = 3 * SECTOR;

/// How far a store has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub store: [u8; 16],
    pub epoch: u64,
    /// An index that the log of group 1 has reached. Only files of release ea81978 record one.
    pub commit: u64,
    /// The cluster and the node. Files of release ea81978 lack them.
    #[serde(default)]
    pub owner: Option<(u64, u64)>,
    /// The position of the last durable record.
    #[serde(default)]
    pub position: u64,
}

impl Progress {
    pub(crate) fn new(Identity { cluster, node, store }: Identity, epoch: u64, position: u64) -> Self {
        Self { store, epoch, commit: 0, owner: Some((cluster, node)), position }
    }

    fn text(&self) -> String {
        serde_json::to_string(self).expect("numbers can be serialized")
    }

    /// The record and its checksum. The last byte of the sector is left for the punctuation that follows.
    fn slot(&self) -> String {
        let text = self.text();
        format!("{:1$}", format!("[{text},{}]", crc32fast::hash(text.as_bytes())), SECTOR - 2)
    }

    fn of_slot(sector: &[u8]) -> Option<Self> {
        let (progress, checksum): (Self, u32) = serde_json::from_slice(sector.get(..SECTOR - 2)?).ok()?;
        (crc32fast::hash(progress.text().as_bytes()) == checksum).then_some(progress)
    }
}

/// The part of the header that the slots do not repeat.
#[derive(Deserialize)]
struct Header {
    earlier: Option<Progress>,
}

/// The guard file of one store.
pub(crate) struct Guard<V: Vfs = OsVfs> {
    vfs: V,
    name: String,
    /// The path, for messages.
    path: String,
    /// The newest record, and its slot if it is in one.
    newest: Option<(Progress, Option<usize>)>,
    /// The last record of the previous owner, which a start with a wrong id must not erase.
    earlier: Option<Progress>,
    is_unreadable: bool,
}

impl Guard {
    pub(crate) fn at(path: &Path) -> Result<Self> {
        let shown = path.display().to_string();
        let path = std::path::absolute(path).map_err(Error::io("find", &shown))?;
        let Some((dir, name)) = path.parent().zip(path.file_name().and_then(|name| name.to_str())) else {
            return Err(Error::InvalidOption { option: "guard_file", why: "must end in a UTF-8 file name" });
        };
        Self::read(OsVfs::at(dir), name, shown)
    }
}

impl<V: Vfs> Guard<V> {
    pub(crate) fn read(vfs: V, name: &str, path: String) -> Result<Self> {
        let read = |file: V::File| {
            let mut bytes = vec![0; file.len()?.min(FILE_LEN as u64) as usize];
            read_or_fill(&file, &mut bytes, 0).map(|_| bytes)
        };
        let bytes = match vfs.open(name, Access::Read).and_then(read) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            bytes => Some(bytes.map_err(Error::io("read", &path))?),
        };
        let newest = bytes.as_ref().and_then(|bytes| {
            if bytes.len() < FILE_LEN {
                return serde_json::from_slice(bytes).ok().map(|progress| (progress, None));
            }
            let slots = bytes.chunks(SECTOR).enumerate().skip(1);
            let valid = slots.filter_map(|(slot, sector)| Some((Progress::of_slot(sector)?, Some(slot))));
            valid.max_by_key(|(progress, _)| (progress.epoch, progress.position))
        });
        let is_unreadable = bytes.is_some() && newest.is_none();
        let header =
            bytes.and_then(|bytes| serde_json::from_slice(&[bytes.get(..SECTOR)?, b"]}"].concat()).ok());
        let earlier = header.and_then(|Header { earlier }| earlier);
        Ok(Self { vfs, name: name.to_owned(), path, newest, earlier, is_unreadable })
    }

    fn refuse(&self, why: &'static str) -> Result<()> {
        Err(Error::Guard { file: self.path.clone(), why })
    }

    /// The record, unless another node or cluster left it.
    fn of_owner(&self, owner: Option<(u64, u64)>) -> Result<Option<Progress>> {
        if self.is_unreadable {
            self.refuse(
                "is unreadable; delete it if the store is certainly the current one, or else create a replacement",
            )?;
        }
        let mut records = self.newest.map(|(recorded, _)| recorded).into_iter().chain(self.earlier);
        Ok(records.find(|recorded| recorded.owner.is_none() || recorded.owner == owner))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.newest.is_none()
    }

    /// Fails if this node has had a store before.
    pub(crate) fn check_unused(&self, owner: (u64, u64)) -> Result<()> {
        self.of_owner(Some(owner))?.map_or(Ok(()), |_| {
            self.refuse(
                "shows that this node has run before; if its store is lost, create a replacement. Delete the file only \
                 if the node has a new id, joins a cluster that was just founded, or the whole cluster starts again without data",
            )
        })
    }

    /// Like [`Guard::check`], for a replacement that cannot vote before it has caught up. It may be a new store, and may lack
    /// records.
    pub(crate) fn check_recovering(&self, found: Progress) -> Result<()> {
        let is_same = self.newest.is_some_and(|(recorded, _)| recorded.store == found.store);
        if is_same { self.check(Progress { position: u64::MAX, commit: u64::MAX, ..found }) } else { Ok(()) }
    }

    /// Fails if a store that has come this far is not the node's current one.
    pub(crate) fn check(&self, found: Progress) -> Result<()> {
        let Some(recorded) = self.of_owner(found.owner)? else { return Ok(()) };
        if recorded.store != found.store {
            return self.refuse(
                "shows that this store has been replaced since; move it aside and create a replacement, or delete the file if \
                 the store has just been founded",
            );
        }
        let measures = [
            ("epoch", recorded.epoch, found.epoch),
            ("position", recorded.position, found.position),
            ("commit index", recorded.commit, found.commit),
        ];
        match measures.into_iter().find(|(_, witnessed, found)| found < witnessed) {
            Some((what, witnessed, found)) => Err(Error::RolledBack { what, group: None, witnessed, found }),
            None => Ok(()),
        }
    }

    /// Records the store's progress. Durable on return.
    pub(crate) fn record(&mut self, now: Progress) -> Result<()> {
        let displaced =
            self.newest.map(|(old, _)| old).filter(|old| old.owner.is_some() && old.owner != now.owner);
        self.earlier = displaced.or(self.earlier);
        let continues = |old: &Progress| old.store == now.store && old.epoch <= now.epoch;
        let slot = match self.newest {
            Some((old, _)) if old == now => return Ok(()),
            Some((old, Some(slot))) if continues(&old) => self.overwrite(3 - slot, now).map(|()| 3 - slot),
            _ => self.replace(now).map(|()| 1),
        };
        self.newest = Some((now, Some(slot.map_err(Error::space("writing the guard file", &self.path))?)));
        Ok(())
    }

    fn overwrite(&self, slot: usize, now: Progress) -> io::Result<()> {
        let file = match self.vfs.open(&self.name, Access::ReadWrite) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return self.replace(now),
            file => file?,
        };
        write_all_at::<V>(&file, now.slot().as_bytes(), (slot * SECTOR) as u64)?;
        file.sync_data()
    }

    fn replace(&self, now: Progress) -> io::Result<()> {
        let earlier = self.earlier.map_or("null".into(), |earlier| earlier.text());
        let rest = format!(",\"earlier\":{earlier},\"slots\":[");
        let header = Progress { position: 0, ..now }.text().replace('}', &rest);
        let (text, new) = (format!("{header:SECTOR$}{0},\n{0}]}}", now.slot()), format!("{}.new", self.name));
        drop(self.vfs.remove(&new));
        let file = self.vfs.create(&new)?;
        write_all_at::<V>(&file, text.as_bytes(), 0)?;
        file.sync_all()?;
        self.vfs.rename(&new, &self.name)?;
        self.vfs.sync_dir("")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;

    fn at(position: u64) -> Progress {
        Progress::new(Identity { cluster: u64::MAX, node: u64::MAX, store: [255; 16] }, 3, position)
    }

    fn reopen(vfs: &MemVfs) -> Guard<MemVfs> {
        Guard::read(vfs.clone(), "guard", "guard".into()).unwrap()
    }

    fn written(positions: &[u64]) -> MemVfs {
        let vfs = MemVfs::new();
        vfs.create_root().unwrap();
        positions.iter().for_each(|position| reopen(&vfs).record(at(*position)).unwrap());
        vfs
    }

    #[test]
    fn damage_to_any_byte_leaves_the_newest_record_or_the_one_before() {
        for offset in 0..FILE_LEN {
            let vfs = written(&[10, 20, 30]);
            let byte = vfs.read("guard").unwrap()[offset];
            vfs.open("guard", Access::ReadWrite).unwrap().write_at(&[byte ^ 1], offset as u64).unwrap();
            let guard = reopen(&vfs);
            assert!(guard.check(at(30)).is_ok(), "byte {offset}");
            assert!(matches!(guard.check(at(19)), Err(Error::RolledBack { .. })), "byte {offset}");
        }
    }

    #[test]
    fn each_record_survives_a_power_loss() {
        let vfs = MemVfs::new();
        vfs.track();
        vfs.create_root().unwrap();
        for position in [10, 20, 30] {
            reopen(&vfs).record(at(position)).unwrap();
            let after = reopen(&MemVfs::from_image(vfs.durable_image()));
            assert_eq!(after.newest.map(|(newest, _)| newest), Some(at(position)));
        }
    }

    #[test]
    fn an_update_needs_no_space_and_leaves_a_file_that_is_one_json_object() {
        let vfs = written(&[10]);
        vfs.set_capacity(Some(0));
        reopen(&vfs).record(at(u64::MAX)).unwrap();
        assert!(reopen(&vfs).check(at(u64::MAX - 1)).is_err());
        assert_eq!(serde_json::from_slice::<Progress>(&vfs.read("guard").unwrap()).unwrap(), at(0));
    }
}
