//! The two files in which a supervisor keeps what it knows of its peers. Their contents belong to `crate::replica`.
//!
//! A file has two slots, whose pages alternate. Updates take turns between the slots, so a torn one leaves the other valid, and
//! need no disk space unless the content grows. A file without a valid slot counts as empty.

use std::io;

use seawall_format::checksum::crc;
use seawall_format::types::Identity;

use crate::types::error::{Error, Result};
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynVfs, File, read_or_fill};

pub(crate) const STORES: &str = "PEERS";
pub(crate) const GROUPS: &str = "PEER_GROUPS";
const PAGE: usize = 4096;
const MAX_FILE_BYTES: u64 = 256 << 20;

pub(crate) struct PeerFile {
    name: &'static str,
    /// Makes the file of another store invalid.
    seed: u32,
    /// The number of the last update, whose parity is its slot.
    sequence: u64,
    is_name_durable: bool,
    /// What the file has. The caller keeps it up to date.
    pub content: Vec<u8>,
}

pub(crate) struct PeerFiles {
    pub stores: PeerFile,
    pub groups: PeerFile,
}

impl PeerFiles {
    pub(crate) fn empty(identity: &Identity) -> Self {
        let seed = crc32fast::hash(&identity.store);
        let file = |name| PeerFile { name, seed, sequence: 0, is_name_durable: false, content: Vec::new() };
        Self { stores: file(STORES), groups: file(GROUPS) }
    }

    pub(crate) fn read(vfs: &DynVfs, identity: &Identity) -> Result<Self> {
        let mut files = Self::empty(identity);
        for file in [&mut files.stores, &mut files.groups] {
            file.read(vfs).map_err(Error::io("read", file.name))?;
        }
        Ok(files)
    }
}

impl PeerFile {
    fn read(&mut self, vfs: &DynVfs) -> io::Result<()> {
        let file = match vfs.open(self.name, Access::Read) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let mut bytes = vec![0; file.len()?.min(MAX_FILE_BYTES) as usize];
        read_or_fill(&file, &mut bytes, 0)?;
        let slots = [0, 1].map(|slot| Vec::from_iter(bytes.chunks(PAGE).skip(slot).step_by(2)).concat());
        if let Some((sequence, content)) = slots.iter().filter_map(|slot| self.decode(slot)).max() {
            self.sequence = sequence;
            self.content = content.to_vec();
        } else if bytes.iter().any(|byte| *byte != 0) {
            tracing::warn!(
                file = self.name,
                "the file is corrupt, so this node cannot notice a reverted peer until it has met that peer again"
            );
        }
        Ok(())
    }

    fn decode<'a>(&self, slot: &'a [u8]) -> Option<(u64, &'a [u8])> {
        let (checksum, rest) = slot.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let body = rest.get(..u32::from_le_bytes(*len) as usize)?;
        let (sequence, content) = body.split_first_chunk()?;
        let is_valid = crc(self.seed, body) == u32::from_le_bytes(*checksum);
        is_valid.then(|| (u64::from_le_bytes(*sequence), content))
    }

    /// Durable on return. After an error, the next call writes the same slot again in full.
    pub(crate) fn write(&mut self, vfs: &DynVfs, content: &[u8]) -> Result<()> {
        let sequence = self.sequence.wrapping_add(1);
        let body = [&sequence.to_le_bytes(), content].concat();
        let header = [crc(self.seed, &body), body.len() as u32].map(u32::to_le_bytes);
        let mut slot = [header.as_flattened(), &body].concat();
        slot.resize(slot.len().next_multiple_of(PAGE), 0);
        self.write_slot(vfs, sequence % 2, &slot).map_err(Error::space("recording the peers", self.name))?;
        self.sequence = sequence;
        Ok(())
    }

    fn write_slot(&mut self, vfs: &DynVfs, slot: u64, bytes: &[u8]) -> io::Result<()> {
        // The next open would read only a part of this slot, and take the other one for the newest.
        if 2 * bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let file = match vfs.open(self.name, Access::ReadWrite) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                self.is_name_durable = false;
                vfs.create(self.name)?
            }
            file => file?,
        };
        let len = file.len()?;
        let missing = (2 * bytes.len() as u64).saturating_sub(len);
        if missing > 0 {
            write_all_at(&file, &vec![0; missing as usize], len)?;
        }
        for (page, number) in bytes.chunks(PAGE).zip((slot..).step_by(2)) {
            write_all_at(&file, page, number * PAGE as u64)?;
        }
        file.sync_data()?;
        if !self.is_name_durable {
            vfs.sync_dir("")?;
            self.is_name_durable = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::Vfs;
    use crate::vfs::mem::MemVfs;

    const OWNER: Identity = Identity { cluster: 1, node: 1, store: [1; 16] };

    fn reopen(vfs: &MemVfs) -> PeerFile {
        PeerFiles::read(&vfs.erased(), &OWNER).unwrap().stores
    }

    fn written(contents: &[&[u8]]) -> MemVfs {
        let vfs = MemVfs::new();
        vfs.track();
        vfs.create_root().unwrap();
        for content in contents {
            reopen(&vfs).write(&vfs.erased(), content).unwrap();
            assert_eq!(reopen(&MemVfs::from_image(vfs.durable_image())).content, *content);
        }
        vfs
    }

    #[test]
    fn damage_to_any_page_leaves_the_newest_content_or_the_one_before() {
        for page in 0..4 {
            let vfs = written(&[&[1; 10], &[2; 5000], &[3; 5000]]);
            vfs.open(STORES, Access::ReadWrite).unwrap().write_at(&[9; 8], page * PAGE as u64).unwrap();
            assert_eq!(reopen(&vfs).content, [3 - page as u8 % 2; 5000]);
        }
    }

    #[test]
    fn content_that_an_open_would_not_read_is_refused() {
        let vfs = written(&[b"first"]);
        reopen(&vfs).write(&vfs.erased(), &vec![0; MAX_FILE_BYTES as usize / 2]).unwrap_err();
        assert_eq!(reopen(&vfs).content, b"first");
    }

    #[test]
    fn an_update_needs_no_space_and_another_store_ignores_it() {
        let vfs = written(&[b"first"]);
        vfs.set_capacity(Some(0));
        reopen(&vfs).write(&vfs.erased(), b"second").unwrap();
        assert_eq!(reopen(&vfs).content, b"second");
        assert_eq!(
            PeerFiles::read(&vfs.erased(), &Identity { store: [2; 16], ..OWNER }).unwrap().stores.content,
            b""
        );
    }
}
