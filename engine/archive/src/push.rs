//! Pushes a backup of a store to the archive, as a new restore point.
//!
//! The steps are: claim the archive, upload and verify the blocks, put the point, unpin the segments. After an interrupted
//! push, the next one reuses its blocks. No local state is kept between pushes.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall::backup::{Backup, BackupFile, Continuity};
use seawall::vfs::{Vfs, read_exact_at};
use seawall::{Digest, Engine, Identity, Lost};
use serde::Serialize;

use crate::blocks::usual_len;
use crate::objects::{StoredBlocks, with_hash};
use crate::point::{List, ListCache, Listed, OWNER, Record};
use crate::send::Sender;
use crate::{Archive, Error, Point, Result};

/// How often a push starts again because a prune took its number.
const ATTEMPTS: usize = 4;

/// How a push cuts files into blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// Every release can read it. Each push sends the last block of the log again, which is up to 2 MiB.
    Compatible,
    /// A push sends roughly the new data only. Releases without this type reject the archive as too new.
    Incremental,
}

/// The result of a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pushed {
    /// The newest point. If the store has not changed, this is the previous one.
    pub point: Point,
    /// The bytes of file data that were uploaded.
    pub sent: u64,
    /// How many objects are still damaged after [`Archive::repair`]. Other pushes do not check, and report 0.
    pub unrepaired: u64,
}

impl Archive {
    /// Archives all that was submitted to a store, and [unpins](seawall::Options::unarchived_segments) its segments.
    ///
    /// A corrupt entry or snapshot is archived as it is, and blocks only its own group after a restore. [`Engine::lost`]
    /// lists it.
    pub fn push<V: Vfs>(&self, engine: &Engine<V>) -> Result<Pushed> {
        let backup = engine.backup()?;
        let pushed = self.push_backup(&backup)?;
        // Report this while the backup still pins the segments, so that none is recycled as unarchived.
        engine.mark_archived(&backup.bookmark()?);
        Ok(pushed)
    }

    /// Archives a backup, for example of a store that another process has open. [`Backup::lost`] then lists the
    /// corrupt entries and snapshots that the push has found.
    pub fn push_backup(&self, backup: &Backup) -> Result<Pushed> {
        self.add(backup, false)
    }

    /// Like [`Archive::push_backup`], but compares every archived block with the backup and uploads it again if it is
    /// corrupt. That includes the blocks of older points, if the store still has their bytes.
    ///
    /// The new point is intact. Check [`Pushed::unrepaired`] for the older ones.
    pub fn repair(&self, backup: &Backup) -> Result<Pushed> {
        let pushed = self.add(backup, true)?;
        let (verified, sent) = self.verify_and_repair(Some(backup))?;
        for (object, what) in &verified.damage {
            tracing::warn!(object, what, "the store no longer has the data to repair this object");
        }
        Ok(Pushed { sent: pushed.sent + sent, unrepaired: verified.damage.len() as u64, ..pushed })
    }

    fn add(&self, backup: &Backup, repairs: bool) -> Result<Pushed> {
        self.objects.dir().map_or(Ok(()), seawall::backup::refuse_inside_store)?;
        let _pushing = self.objects.lock(File::lock_shared)?;
        let mut attempts = 1..ATTEMPTS;
        loop {
            match self.add_once(backup, repairs) {
                Err(Error::Raced { point })
                    if self.objects.record(point).is_ok_and(|winner| winner.repeats.is_some())
                        && attempts.next().is_some() => {}
                pushed => return pushed,
            }
        }
    }

    fn add_once(&self, backup: &Backup, repairs: bool) -> Result<Pushed> {
        let numbers = self.objects.numbers()?;
        let newest = numbers.last().copied().unwrap_or(0);
        let mut records = numbers.iter().rev().map(|number| self.objects.record(*number));
        let last =
            records.find(|record| !(repairs && matches!(record, Err(Error::Damaged { .. })))).transpose()?;
        let (first, generation) = last.as_ref().map_or((0, 0), |last| (last.first, last.generation));
        let incremental = self.is_incremental(last.as_ref())?;
        let owner = self.claim(backup.identity(), last.as_ref())?;
        let (mut known, has_list) = match last.as_ref().map(|last| self.files_of(last, &mut ListCache::new()))
        {
            None | Some(Err(Error::Damaged { .. })) => (List::new(), false),
            Some(list) => (list?, true),
        };
        // A new point must not refer to a missing or truncated block.
        let previous = last.as_ref().map_or_else(BTreeSet::new, |last| last.blocks(&known));
        let there = StoredBlocks::of(&self.objects)?;
        let mut present = previous.clone();
        let is_trusted = has_list && !repairs;
        present.retain(|block| is_trusted && there.has(block));
        let is_whole = is_trusted && present.len() == previous.len();
        let sender = Sender::new(&self.objects, (incremental, generation), &previous, present);
        let mut attempt = |backup: &Backup| -> Result<(Record, bool)> {
            let (bookmark, position) = (backup.bookmark()?, backup.position().0);
            // A point with a loss is never current, because putting a missing file back writes no record.
            let is_current = |last: &Record| {
                (last.bookmark, last.position, last.incremental) == (bookmark, position, incremental)
                    && is_whole
                    && last.has_loss != Some(true)
                    && has_identity_file(&known, backup)
                    && has_intact_files(&known, backup)
            };
            let unbroken = match &last {
                Some(last) if is_current(last) => return Ok((last.clone(), false)),
                Some(last) => match backup.since(&last.bookmark)? {
                    Continuity::Diverged => return Err(Error::Diverged { archived: last.point().position }),
                    continuity => continuity == Continuity::Unbroken && last.number == newest,
                },
                None => false,
            };
            let files = self.upload(backup, &mut known, &sender);
            sender.finish()?;
            let ((files, has_loss), bytes) = (files?, backup.files().values().map(BackupFile::bytes).sum());
            let (list, owner, number, repeats) = (sender.put_list(&files)?, owner.clone(), newest + 1, None);
            let is_plain =
                generation == 0 && list.is_plain() && files.values().all(|file| file.blocks.is_plain());
            Ok((
                Record {
                    owner,
                    number,
                    position,
                    unbroken,
                    bytes,
                    bookmark,
                    list,
                    incremental,
                    first,
                    generation,
                    repeats,
                    has_loss: Some(has_loss),
                },
                is_plain,
            ))
        };
        // Only errors of the store are retried with a newer backup. After any other, `known` may list missing blocks.
        let (record, is_plain) = backup.with_retries(|backup| match attempt(backup) {
            Err(Error::Store(e)) => Err(e),
            other => Ok(other),
        })??;
        if record.number != newest {
            self.commit(&record, is_plain)?;
            if newest > 0 && !record.unbroken {
                tracing::warn!(point = record.number, "the archive has a gap before this point");
            }
        }
        self.put_latest(record.number)?;
        Ok(Pushed { point: record.point(), sent: sender.finish()?, unrepaired: 0 })
    }

    /// An archive keeps its format unless the caller chooses one, so that the release that created it can still read it.
    fn is_incremental(&self, last: Option<&Record>) -> Result<bool> {
        match self.format {
            None => Ok(last.is_none_or(|last| last.incremental)),
            Some(Format::Compatible) if last.is_some_and(|last| last.generation > 0) => Err(Error::Place {
                why: "it was pruned, so it cannot use the compatible format; push to a new archive",
            }),
            Some(format) => Ok(format == Format::Incremental),
        }
    }

    /// Claims the archive for this store unless another owns it, and checks that conditional puts protect the claim.
    fn claim(&self, Identity { cluster, node, store }: Identity, last: Option<&Record>) -> Result<String> {
        let own = format!("cluster {cluster}, node {node}, store {:032x}", u128::from_be_bytes(store));
        let check = |owner: &str| match owner == own {
            true => Ok(()),
            false => Err(Error::Foreign { owner: owner.chars().take(120).collect() }),
        };
        last.map_or(Ok(()), |last| check(&last.owner))?;
        let text = with_hash(&own);
        match self.objects.text(OWNER) {
            Ok(None) => drop(self.objects.create(OWNER, &text)?),
            // The last point has already confirmed the owner.
            Err(Error::Damaged { .. }) if last.is_some() => self.objects.put(OWNER, &text)?,
            found => drop(found?),
        }
        check(&self.objects.text(OWNER)?.unwrap_or_default())?;
        if self.objects.ignores_conditions(OWNER, text)? { Err(Error::Unconditional) } else { Ok(own) }
    }

    /// Uploads the files that are not in `known`, and adds them to it.
    /// Also returns whether a restore of them would report a loss.
    fn upload(&self, backup: &Backup, known: &mut List, sender: &Sender) -> Result<(List, bool)> {
        let tag = |file: &BackupFile| file.tag().map(|tag| tag.to_string());
        let is_known = |path: &str, file: &BackupFile| {
            known
                .get(path)
                .is_some_and(|old| old.tag.is_some() && old.tag == tag(file) && sender.can_reuse(&old.blocks))
        };
        let new: Vec<_> = backup.files().iter().filter(|(path, file)| !is_known(path, file)).collect();
        let (done, total) = (AtomicU64::new(0), new.iter().map(|(_, file)| file.bytes()).sum());
        let report = self.progress.clone();
        let progress: Arc<dyn Fn(u64) + Send + Sync> =
            Arc::new(move |bytes| report(done.fetch_add(bytes, Ordering::Relaxed) + bytes, total));
        let mut has_corrupt_file = false;
        for (path, file) in new {
            let previous = known.get(path).map(|old| &old.blocks);
            let (blocks, is_intact) = sender.send_file(backup, path, previous, &progress)?;
            has_corrupt_file |= !is_intact;
            // A repair may not change the tag. Without one, each push reads the file again until it is intact.
            known.insert(path.clone(), Listed { tag: tag(file).filter(|_| is_intact), blocks });
        }
        // An earlier push may have uploaded a segment while it was intact. A missing file is not listed at all.
        let is_in_point =
            |lost: &Lost| has_corrupt_file || !matches!(lost, Lost::Entries { term: Some(_), .. });
        // The point gets a new high-water file, so only this mark shows that the store had lost that.
        let has_loss = backup.lost().iter().any(is_in_point) || backup.is_end_unknown();
        Ok((backup.files().keys().map(|path| (path.clone(), known[path].clone())).collect(), has_loss))
    }
}

/// Whether a list has the backup's identity file. Enabling a feature changes that file without writing a record.
fn has_identity_file(list: &List, backup: &Backup) -> bool {
    const NAME: &str = "IDENTITY";
    let Some((listed, file)) = list.get(NAME).zip(backup.files().get(NAME)) else { return false };
    let mut bytes = vec![0; usual_len(file.bytes())];
    read_exact_at(file, &mut bytes, 0).is_ok()
        && listed.blocks.0.iter().map(|block| block.hash).eq([Digest::of(&bytes)])
}

/// Whether a list has an intact copy of each sealed file. A repair changes such a file without writing a record.
fn has_intact_files(list: &List, backup: &Backup) -> bool {
    backup.files().iter().filter(|(_, file)| file.tag().is_some()).all(|(path, _)| {
        // A segment that a rewrite has replaced may be absent.
        list.get(path).map_or(!path.contains('/'), |listed| listed.tag.is_some())
    })
}
