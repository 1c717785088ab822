//! From a store to a point.
//!
//! I own the order: claim the place, put the blocks, check the files that they make, put the point, unpin. A push that is
//! cut short leaves blocks alone, which the next one does not send again. I keep nothing between two pushes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use object_store::PutMode;
use seawall::backup::{Backup, BackupFile, Continuity};
use seawall::vfs::{Vfs, read_exact_at};
use seawall::{Engine, Identity};
use serde::Serialize;

use crate::objects::{BLOCK, BLOCKS, Blocks, Uploads, hash, small, with_hash};
use crate::point::{List, Listed, OWNER, Record};
use crate::{Archive, Error, Point, Result};

/// What a push did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pushed {
    /// The newest point: the one before, if nothing has changed.
    pub point: Point,
    /// Bytes of files that were sent.
    pub sent: u64,
}

impl Archive {
    /// Archives all that was submitted to a store, and [unpins](seawall::Options::unarchived_segments) its segments.
    pub fn push<V: Vfs>(&self, engine: &Engine<V>) -> Result<Pushed> {
        let backup = engine.backup()?;
        let pushed = self.push_backup(&backup)?;
        // While the backup holds them: none goes before the store has heard of it.
        engine.archived(&backup.bookmark()?);
        Ok(pushed)
    }

    /// Archives a backup, as one of a store that another process has open.
    pub fn push_backup(&self, backup: &Backup) -> Result<Pushed> {
        self.add(backup, false)
    }

    /// As [`Archive::push_backup`], but trusts nothing that is archived. Each block of the backup is compared, and put again
    /// if it is damaged. That mends all points which share it.
    pub fn repair(&self, backup: &Backup) -> Result<Pushed> {
        self.add(backup, true)
    }

    fn add(&self, backup: &Backup, repairs: bool) -> Result<Pushed> {
        let numbers = self.numbers()?;
        let newest = numbers.last().copied().unwrap_or(0);
        let mut records = numbers.iter().rev().map(|number| self.record(*number));
        let last =
            records.find(|record| !(repairs && matches!(record, Err(Error::Damaged { .. })))).transpose()?;
        let owner = self.claim(backup.identity(), last.as_ref())?;
        let mut known =
            last.as_ref().filter(|_| !repairs).map_or(Ok(List::new()), |last| self.files_of(last))?;
        // No point is built on a block that is gone or cut short.
        let (there, listed) = (self.objects.list(BLOCKS)?, known.len());
        known.retain(|_, file| file.blocks.each().all(|(hash, len)| there.get(hash) == Some(&(len as u64))));
        let repairs = repairs || known.len() < listed;
        let mut sent = 0;
        let mut attempt = |backup: &Backup| {
            let (bookmark, position) = (backup.bookmark()?, backup.position().0);
            let unbroken = match &last {
                Some(last) if (last.bookmark, last.position) == (bookmark, position) && !repairs => {
                    return Ok(last.clone());
                }
                Some(last) => match backup.since(&last.bookmark)? {
                    Continuity::Diverged => return Err(Error::Diverged { archived: last.point().position }),
                    continuity => continuity == Continuity::Unbroken && last.number == newest,
                },
                None => false,
            };
            let mut uploads = self.objects.uploads();
            let list = self.upload(backup, &mut known, &mut uploads);
            sent += uploads.finish()?;
            let (list, bytes) =
                (self.put_list(&list?)?, backup.files().values().map(BackupFile::bytes).sum());
            Ok(Record { owner: owner.clone(), number: newest + 1, position, unbroken, bytes, bookmark, list })
        };
        // A newer backup helps against nothing else. After any other error `known` may name blocks that are not there.
        let record = backup.with_retries(|backup| match attempt(backup) {
            Err(Error::Store(e)) => Err(e),
            other => Ok(other),
        })??;
        if record.number > newest {
            self.put_record(&record)?;
            if newest > 0 && !record.unbroken {
                tracing::warn!(point = record.number, "the archive has a gap before this point");
            }
        }
        self.put_latest(record.number)?;
        Ok(Pushed { point: record.point(), sent })
    }

    /// Makes the place this store's, unless it is another's, and sees that nobody can take it away.
    fn claim(&self, Identity { cluster, node, store }: Identity, last: Option<&Record>) -> Result<String> {
        let own = format!("cluster {cluster}, node {node}, store {:032x}", u128::from_be_bytes(store));
        let check = |owner: &str| match owner == own {
            true => Ok(()),
            false => Err(Error::Foreign { owner: owner.chars().take(120).collect() }),
        };
        last.map_or(Ok(()), |last| check(&last.owner))?;
        let put = |mode| self.objects.put(OWNER, &with_hash(&own), mode);
        match self.objects.text(OWNER) {
            Ok(None) => drop(put(PutMode::Create)?),
            // A point has said whose it is.
            Err(Error::Damaged { .. }) if last.is_some() => drop(put(PutMode::Overwrite)?),
            found => drop(found?),
        }
        check(&self.objects.text(OWNER)?.unwrap_or_default())?;
        if put(PutMode::Create)? { Err(Error::Unconditional) } else { Ok(own) }
    }

    /// Sends the files that are not `known`, which then are.
    fn upload(&self, backup: &Backup, known: &mut List, uploads: &mut Uploads<'_>) -> Result<List> {
        let tag = |file: &BackupFile| file.tag().map(|tag| tag.to_string());
        let is_known = |path: &str, file: &BackupFile| {
            known.get(path).is_some_and(|old| old.tag.is_some() && old.tag == tag(file))
        };
        let new: Vec<_> = backup.files().iter().filter(|(path, file)| !is_known(path, file)).collect();
        let mut there: BTreeSet<_> = known.values().flat_map(|file| file.blocks.hashes.clone()).collect();
        let (mut done, total) = (0, new.iter().map(|(_, file)| file.bytes()).sum());
        for (path, file) in new {
            let mut blocks = Blocks { bytes: file.bytes(), hashes: Vec::new() };
            for at in (0..file.bytes()).step_by(BLOCK) {
                let block = read(file, at, BLOCK.min(small(file.bytes() - at)));
                let block = block.map_err(|source| seawall::Error::Io {
                    doing: "read",
                    path: path.clone(),
                    source,
                })?;
                let name = hash(&block);
                done += block.len() as u64;
                if there.insert(name.clone()) {
                    uploads.begin(&name, block)?;
                }
                blocks.hashes.push(name);
                (self.progress)(done, total);
            }
            backup.check(path, &as_sent(file.clone(), blocks.clone()))?;
            known.insert(path.clone(), Listed { tag: tag(file), blocks });
        }
        Ok(backup.files().keys().map(|path| (path.clone(), known[path].clone())).collect())
    }
}

fn read(file: &BackupFile, at: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut block = vec![0; len];
    read_exact_at(file, &mut block, at).map(|()| block)
}

/// The very bytes that were sent, without a download.
fn as_sent(file: BackupFile, blocks: Blocks) -> BackupFile {
    blocks.file(Arc::default(), move |sent, at, len| {
        let block = Some(read(&file, at, len)?).filter(|block| hash(block) == sent);
        block.ok_or_else(|| io::Error::other("two reads gave different bytes"))
    })
}
