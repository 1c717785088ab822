//! Fetches a peer's snapshot over several steps, and installs it.
//!
//! The chunks of a stored snapshot go to the disk, may come from any peer, and survive a restart. The data of an
//! application's snapshot is collected in memory, because `ExternalSnapshots::install` takes it that way. A download stays
//! with its snapshot even if the peer saves a newer one, or it might never end.

use raft::Result;
use raft::eraftpb::Snapshot;
use seawall::replica::supervised::Outcome;
use seawall::vfs::Vfs;
use seawall::{ChunkRef, Digest};

use super::Progress;
use super::session::Session;
use super::wire::{Request, digest, number};
use crate::convert::{found_configuration, from_vec};
use crate::group::Durability;

/// A download is given up after this many attempts in a row in which its peer did not answer.
const MAX_SILENT_ATTEMPTS: u64 = 10;
/// Chunks that arrive one at a time are stored this many at a time.
const BATCH_CHUNKS: usize = 8;

pub(super) struct Download {
    peer: u64,
    /// The peer's term when it offered the snapshot.
    term: u64,
    /// Its data is the manifest, if there is one.
    snapshot: Snapshot,
    external: Option<ExternalData>,
    silent_attempts: u64,
}

struct ExternalData {
    len: u64,
    hash: Digest,
    received: Vec<u8>,
}

/// How a step's part of a download has ended.
enum Part {
    Complete,
    Paused {
        has_advanced: bool,
    },
    /// No peer can supply the rest.
    Unavailable,
}

impl Download {
    fn decode(peer: u64, term: u64, answer: &[Vec<u8>]) -> Option<Self> {
        let ([index, last_term, conf], rest) = answer.split_first_chunk()?;
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (number(index)?, number(last_term)?);
        metadata.set_conf_state(found_configuration(conf).ok()?);
        let external = match rest {
            [manifest] if seawall::is_manifest(manifest) => {
                snapshot.data = from_vec(manifest.clone());
                None
            }
            [len, hash] => {
                Some(ExternalData { len: number(len)?, hash: digest(hash)?, received: Vec::new() })
            }
            _ => return None,
        };
        Some(Self { peer, term, snapshot, external, silent_attempts: 0 })
    }
}

impl<V: Vfs> Session<'_, V> {
    /// Continues the download, or starts one of the peer's snapshot if that is at `min_index` or later.
    pub(super) fn fetch_snapshot(
        &mut self,
        peer: u64,
        min_index: u64,
        progress: &mut Progress,
    ) -> Result<Outcome> {
        let download = progress.download.take().map(|download| *download).or_else(|| {
            let (summary, answer) = self.ask(peer, &Request::Snapshot { min_index })?;
            Download::decode(peer, summary.term, &answer)
        });
        let Some(mut download) = download else { return Ok(Outcome::Failed) };
        let part = match &mut download.external {
            Some(data) => self.fetch_data(download.peer, data),
            None => self.fetch_chunks(download.peer, &download.snapshot)?,
        };
        match part {
            // The peers have moved on meanwhile, so a new step must hear them again.
            Part::Complete => self.install(download, progress).map(|()| Outcome::Unfinished),
            Part::Paused { has_advanced } => {
                download.silent_attempts = if has_advanced { 0 } else { download.silent_attempts + 1 };
                progress.download = (download.silent_attempts < MAX_SILENT_ATTEMPTS).then(|| download.into());
                Ok(if has_advanced { Outcome::Unfinished } else { Outcome::Failed })
            }
            Part::Unavailable => Ok(Outcome::Failed),
        }
    }

    fn interrupted(&self, peer: u64, has_advanced: bool) -> Part {
        if self.is_silent(peer) { Part::Paused { has_advanced } } else { Part::Unavailable }
    }

    fn fetch_chunks(&mut self, source: u64, snapshot: &Snapshot) -> Result<Part> {
        let group = &self.supervisor.group;
        let mut missing = group.missing_chunks(snapshot)?;
        let mut has_advanced = false;
        if self.shared_call.is_some() && !self.is_silent(source) {
            if self.overlap_chunks(source, &missing)? {
                return Ok(Part::Paused { has_advanced: true });
            }
            let rest = group.missing_chunks(snapshot)?;
            has_advanced = rest.len() < missing.len();
            missing = rest;
        }
        let mut fetched = Vec::new();
        let part = self.fetch_in_turn(source, &missing, &mut fetched, has_advanced)?;
        group.put_all(&fetched)?;
        if matches!(part, Part::Complete) {
            group.finish(snapshot)?;
        }
        Ok(part)
    }

    /// Fetches one chunk at a time, from any peer that has it. The last ones are left in `fetched`.
    fn fetch_in_turn(
        &mut self,
        source: u64,
        missing: &[ChunkRef],
        fetched: &mut Vec<Vec<u8>>,
        mut has_advanced: bool,
    ) -> Result<Part> {
        let mut peers = vec![source];
        peers.extend(self.peers.iter().copied().filter(|peer| *peer != source));
        for &ChunkRef { hash, .. } in missing {
            if has_advanced && !self.may_fetch_more() {
                return Ok(Part::Paused { has_advanced });
            }
            let Some(chunk) = peers.iter().find_map(|peer| self.fetch(*peer, &Request::Chunk { hash }))
            else {
                return Ok(self.interrupted(source, has_advanced));
            };
            fetched.push(chunk);
            has_advanced = true;
            if fetched.len() == BATCH_CHUNKS {
                self.supervisor.group.put_all(&std::mem::take(fetched))?;
            }
        }
        Ok(Part::Complete)
    }

    fn fetch_data(&mut self, peer: u64, data: &mut ExternalData) -> Part {
        let mut has_advanced = false;
        while (data.received.len() as u64) < data.len {
            if has_advanced && !self.may_fetch_more() {
                return Part::Paused { has_advanced };
            }
            let request = Request::Data { hash: data.hash, offset: data.received.len() as u64 };
            let Some(part) = self.fetch(peer, &request).filter(|part| !part.is_empty()) else {
                return self.interrupted(peer, has_advanced);
            };
            data.received.extend(part);
            has_advanced = true;
        }
        if Digest::of(&data.received) == data.hash { Part::Complete } else { Part::Unavailable }
    }

    fn install(&self, download: Download, progress: &mut Progress) -> Result<()> {
        let Download { peer, term, mut snapshot, external, .. } = download;
        if let Some(data) = external {
            snapshot.data = from_vec(data.received);
        }
        tracing::info!(peer, index = snapshot.get_metadata().index, "installing a peer's snapshot");
        progress.snapshot_term = term.max(progress.snapshot_term);
        self.supervisor.group.restore(&snapshot, Durability::BeforeStart)
    }
}
