//! Backups: the files of a store as of one position, wherever their bytes lie.
//!
//! I own which bytes make up a store at a position (P41). They are its sealed segments, the frames of the newest one, and
//! the snapshots that pointers name. A backup is judged as an open judges a directory, and each copy of a file is checked.
//! I never write to the store, and pin nothing: [`Engine::backup`](crate::Engine::backup) does.

use std::any::Any;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use seawall_format::highwater::{FILE_LEN, SECOND_SLOT};
use seawall_format::snapshot::{ChunkRef, FileName};

use crate::error::{Error, Result};
use crate::facts::{self, Facts, SegmentFact, gather};
use crate::highwater::{self, HighWater};
use crate::index::Location;
use crate::inspect::identify;
use crate::record::Name;
use crate::recovery::{self, View, owned};
use crate::report::RecoveryReport;
use crate::segment::{Seal, file_name, parse_name};
use crate::snapshot::reader::{SnapshotReader, verify_chunk};
use crate::types::{Digest, Identity, Position, SegmentId, Shape};
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;
use crate::{evidence, identity};

pub(crate) mod copy;
pub(crate) mod files;
mod past;

pub use files::BackupFile;
use files::{Files, Source};
pub use past::{Bookmark, Continuity};

/// How often a writer in another process may change files under a backup before it fails.
const ATTEMPTS: usize = 32;

/// What a directory that is written from a backup is for. A node that starts from an old state has forgotten votes and
/// entries, and consensus is not safe with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To be kept and looked at. It holds the exact state, and a writable open refuses it ([`Error::IsBackup`]).
    Checkpoint,
    /// To take a node's place in a cluster that goes on: a new [replacement](crate::CreateOptions::replacement) with the
    /// snapshots and the committed entries after them. It has no votes, and catches up as any replacement does.
    Replacement,
    /// To be started as it is, votes and all. Safe only if the node has promised nothing since, or if nobody is left who
    /// relies on that.
    Original,
}

/// The files of a store as of one position.
pub struct Backup {
    pub(crate) files: Files,
    pub(crate) shape: Shape,
    facts: Facts,
    view: View,
    /// The last position that was certainly durable in the store.
    durable: Position,
    chunks: BTreeMap<Digest, ChunkRef>,
    /// What keeps the files as they are.
    pub(crate) pins: Vec<Arc<dyn Any + Send + Sync>>,
    /// Looks at the store again, where nothing does.
    again: Option<Box<dyn Fn() -> Result<Self> + Send + Sync>>,
}

/// Where a log ends.
#[derive(Clone, Copy)]
pub(crate) struct End {
    pub segment: SegmentId,
    /// Bytes of it that count.
    pub len: u64,
    pub position: Position,
}

impl Backup {
    /// A backup of the store or the checkpoint in a directory, with all that was acknowledged before the call. Another
    /// process may write there: see [`Backup::with_retries`]. A side of a mirror is refused, for it may be behind.
    pub fn of(dir: impl AsRef<Path>) -> Result<Self> {
        Self::of_vfs(OsVfs::at(dir))
    }

    /// As [`Backup::of`], on any file system.
    pub fn of_vfs<V: Vfs>(vfs: V) -> Result<Self> {
        let shape = identify(&vfs)?.shape;
        let (mut before, mut attempts) = (String::new(), 1..ATTEMPTS);
        loop {
            match Self::look_from_outside(&vfs, &shape) {
                Ok(found) => {
                    return Ok(Self { again: Some(Box::new(move || Self::of_vfs(vfs.clone()))), ..found });
                }
                // The name of a spare may come and go twice.
                Err(Error::Io { .. }) if attempts.next().is_some() => {}
                Err(e) if e.to_string() != before && attempts.next().is_some() => before = e.to_string(),
                Err(e) => return Err(e),
            }
        }
    }

    fn look_from_outside<V: Vfs>(vfs: &V, shape: &Shape) -> Result<Self> {
        let (facts, View { newest, report, .. }) = look(vfs, shape)?;
        if facts.is_side {
            return Err(Error::OneSide);
        }
        // Frames that are written while the log is walked look like damage before them. But then it has grown since.
        if !report.lost.is_empty() && look(vfs, shape)?.1.report.position <= report.position {
            return Err(lacks(&report));
        }
        let fact = &facts.segments[newest];
        let len = match (&fact.footer, &fact.scan) {
            // Its footer would name a successor.
            (Some(footer), _) if footer.trailer.seal != Seal::Closed => footer.trailer.cut.into(),
            (None, Some(scan)) => scan.offset.into(),
            _ => fact.len,
        };
        let end = End { segment: fact.id, len, position: report.position };
        let backup = Self::assemble(&Source::of(vfs), facts.segments.iter().map(|fact| fact.id), end)?;
        Ok(Self {
            durable: report.maybe_acked.map_or(end.position, |maybe| maybe.above.min(end.position)),
            ..backup
        })
    }

    /// The backup that had these [files](Backup::files). Reads what an open would.
    pub fn from_files(files: BTreeMap<String, BackupFile>) -> Result<Self> {
        let files = Files::from(files);
        Self::look_from_outside(&files, &identify(&files)?.shape)
    }

    /// Takes the segments up to an end, and what else a store needs with them.
    pub(crate) fn assemble(
        source: &Source,
        segments: impl Iterator<Item = SegmentId>,
        end: End,
    ) -> Result<Self> {
        let mut files = Files::default();
        files.insert(identity::NAME, source.copy(identity::NAME, identity::FILE_LEN as u64)?);
        files.insert(evidence::NAME, source.copy(evidence::NAME, evidence::FILE_LEN)?);
        for path in segments.filter(|id| *id < end.segment).map(file_name) {
            files.insert(&path, source.file(&path)?);
        }
        let last = file_name(end.segment);
        files.insert(&last, source.file(&last)?.cut_at(end.len));
        let shape = identify(&files)?.shape;
        let mut high = HighWater { segment: end.segment, position: end.position, ..HighWater::default() };
        files.insert(highwater::NAME, high_water(&high, &shape));
        let (facts, view) = look(&files, &shape)?;
        if !view.report.lost.is_empty() || view.report.position != end.position {
            return Err(lacks(&view.report));
        }
        // Of the last frames a crash may have left the twin alone. Under a mark that would be called damage.
        if let Some(scan) = &facts.segments[view.newest].scan {
            let twins = scan.frames.iter().filter(|f| f.header.is_twin);
            high.position = twins.fold(high.position, |low, f| low.min(f.header.mark));
            // So would the checkpoint that it tore in a recovery, once the segment is sealed.
            if !scan.was_live() && (scan.from_twin.contains(&shape.unit) || !scan.rebuilt.is_empty()) {
                high.position = scan.header.cut;
            }
        }
        high.epoch = facts.epoch;
        files.insert(highwater::NAME, high_water(&high, &shape));
        for fact in &facts.segments {
            files.settle(fact, &shape);
        }
        let mut chunks = BTreeMap::new();
        for (_, digest, _) in owned(view.groups.iter().map(|(id, group)| (*id, group))) {
            let path = FileName::Manifest(digest).path();
            files.insert(&path, source.file(&path)?.tagged(digest));
            let reader = SnapshotReader::open(&files, &shape.identity, digest)?;
            chunks.extend(reader.chunks().iter().map(|chunk| (chunk.hash, *chunk)));
        }
        for hash in chunks.keys() {
            let path = FileName::Chunk(*hash).path();
            files.insert(&path, source.file(&path)?.tagged(*hash));
        }
        Ok(Self { files, shape, facts, view, durable: end.position, chunks, pins: Vec::new(), again: None })
    }

    /// Whose store it is of.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.shape.identity
    }

    /// The last position that it holds.
    #[must_use]
    pub fn position(&self) -> Position {
        self.view.report.position
    }

    /// The files by their paths in a store. Their bytes are not checked as they are read: [`Backup::check`] the copy.
    #[must_use]
    pub fn files(&self) -> &BTreeMap<String, BackupFile> {
        &self.files
    }

    /// Calls with this backup. If that fails and a writer in another process has changed the store since, calls with a
    /// newer one, up to 32 times.
    pub fn with_retries<T, E>(
        &self,
        mut call: impl FnMut(&Self) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        let mut newer = None;
        for _ in 1..ATTEMPTS {
            let tried = newer.as_ref().unwrap_or(self);
            let error = match call(tried) {
                Ok(done) => return Ok(done),
                Err(e) => e,
            };
            let differs = |now: &Self| {
                tried
                    .files
                    .iter()
                    .any(|(path, file)| now.files.get(path).map(BackupFile::tag) != Some(file.tag()))
            };
            newer = Some(self.again.as_ref().and_then(|again| again().ok()).filter(differs).ok_or(error)?);
        }
        call(newer.as_ref().unwrap_or(self))
    }

    /// Reads a copy of one of the files, and checks that it holds all that the store needs of it.
    ///
    /// # Errors
    /// `Damaged` or `Snapshot` if it does not: the store's own file is damaged, or was recycled while it was copied.
    pub fn check(&self, path: &str, copy: &BackupFile) -> Result<()> {
        let damaged = |what| Error::Damaged { file: path.to_owned(), offset: 0, what };
        let own = self.files.get(path).filter(|own| own.bytes() == copy.bytes());
        let own = own.ok_or_else(|| damaged("the backup has no file of this name and length"))?;
        let alone = Files::from(BTreeMap::from([(path.to_owned(), copy.clone())]));
        let identity = &self.shape.identity;
        if let Some(name) = path.rsplit('/').next().and_then(FileName::parse) {
            let holds = match name {
                FileName::Manifest(digest) => SnapshotReader::open(&alone, identity, digest).map(drop),
                FileName::Chunk(hash) => verify_chunk(&alone, identity, &self.chunks[&hash]),
                FileName::Offer(_) => return Err(damaged("a backup holds no offer")),
            };
            return holds.map_err(Error::from);
        }
        let holds = match parse_name(path).and_then(|id| self.fact(id)) {
            Some(known) => {
                self.is_same(known, &facts::look::<Files>(copy, known.id, &self.shape, known.floor, true)?)
            }
            None => {
                own.to_vec().and_then(|own| Ok(own == copy.to_vec()?)).map_err(Error::io("read", path))?
            }
        };
        holds.then_some(()).ok_or_else(|| damaged("what was read for a backup fails its checksums"))
    }

    fn fact(&self, id: SegmentId) -> Option<&SegmentFact> {
        let segments = &self.facts.segments;
        segments.binary_search_by_key(&id, |fact| fact.id).ok().map(|at| &segments[at])
    }

    /// Whether a copy of a segment says the same, and each of its live entries holds.
    fn is_same(&self, known: &SegmentFact, copy: &SegmentFact) -> bool {
        let walk = |fact: &SegmentFact| {
            fact.scan
                .as_ref()
                .map(|scan| (scan.position, scan.chain, scan.from_twin.clone(), scan.rebuilt.clone()))
        };
        let is_live = |name: &Name| match self.view.index.locate(name.group, name.id.index) {
            Some(Location::Sealed(_, segment, _)) => segment == known.id,
            other => other.is_some(),
        };
        let hollow = copy.scan.iter().flat_map(|scan| &scan.hollow).flat_map(|hollow| &hollow.rotten);
        (&known.header, &known.footer, walk(known)) == (&copy.header, &copy.footer, walk(copy))
            && !hollow.map(|(name, _)| name).chain(&copy.rotten).any(is_live)
    }

    /// Whether the state needs this file. Other segments hold the past alone.
    fn needs(&self, path: &str) -> bool {
        // Where one without a footer ends, its successor says.
        let follows_unsealed = |id| self.view.tables.range(..id).next().is_some();
        parse_name(path)
            .is_none_or(|id| id == self.newest().id || self.view.index.is_live(id) || follows_unsealed(id))
    }

    /// Whether a store never writes to this file again.
    fn is_sealed(&self, path: &str) -> bool {
        parse_name(path).and_then(|id| self.fact(id)).map_or(path.contains('/'), |fact| fact.footer.is_some())
    }

    fn newest(&self) -> &SegmentFact {
        &self.facts.segments[self.view.newest]
    }

    /// The owned snapshots.
    pub(crate) fn snapshots(&self) -> impl Iterator<Item = Digest> {
        owned(self.view.groups.iter().map(|(id, group)| (*id, group))).map(|(_, digest, _)| digest)
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("position", &self.position()).finish_non_exhaustive()
    }
}

fn look<V: Vfs>(vfs: &V, shape: &Shape) -> Result<(Facts, View)> {
    let facts = gather(vfs, shape)?.facts;
    let view = recovery::view(&facts, recovery::decide::<V>(&facts, shape)?);
    Ok((facts, view))
}

fn lacks(report: &RecoveryReport) -> Error {
    Error::Corrupt { report: Box::new(report.clone()) }
}

fn high_water(high: &HighWater, shape: &Shape) -> BackupFile {
    let mut bytes = Vec::new();
    for end in [SECOND_SLOT, FILE_LEN] {
        bytes.extend(high.encode(&shape.identity.store));
        bytes.resize(usize::try_from(end).expect("small"), 0);
    }
    BackupFile::holding(bytes)
}
