//! Fetches a peer's snapshot over several steps, and installs it.
//!
//! The chunks of a stored snapshot go to the disk, may come from any peer, and survive a restart. The data of an
//! application's snapshot is collected in memory, because `ExternalSnapshots::install` takes it that way. A download stays
//! with its snapshot even if the peer saves a newer one, or it might never end.

use raft::Result;
use raft::eraftpb::Snapshot;
use seawall::Digest;
use seawall::vfs::Vfs;

use super::Progress;
use super::session::Session;
use super::wire::{Request, digest, number};
use crate::convert::{found_configuration, from_vec};

/// A download is given up after this many steps in which its peer did not answer.
const MAX_SILENT_STEPS: u64 = 10;

pub(super) struct Download {
    peer: u64,
    /// The peer's term when it offered the snapshot.
    term: u64,
    /// Its data is the manifest, if there is one.
    snapshot: Snapshot,
    external: Option<ExternalData>,
}

struct ExternalData {
    len: u64,
    hash: Digest,
    received: Vec<u8>,
}

/// How a step's part of a download has ended.
enum Outcome {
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
        Some(Self { peer, term, snapshot, external })
    }
}

impl<V: Vfs> Session<'_, V> {
    /// Continues the download, or starts one of a snapshot at `min_index` or later. Returns whether it has advanced.
    pub(super) fn fetch_snapshot(&mut self, min_index: u64, progress: &mut Progress) -> Result<bool> {
        if let Some(download) = progress.download.take() {
            return self.resume(download, progress);
        }
        for peer in self.peers_at(min_index) {
            let offer = self.ask(peer, &Request::Snapshot { min_index });
            let download = offer.and_then(|(summary, answer)| Download::decode(peer, summary.term, &answer));
            let Some(download) = download else { continue };
            let has_advanced = self.resume(download, progress)?;
            if has_advanced || progress.download.is_some() {
                return Ok(has_advanced);
            }
        }
        Ok(false)
    }

    fn resume(&mut self, mut download: Download, progress: &mut Progress) -> Result<bool> {
        let outcome = match &mut download.external {
            Some(data) => self.fetch_data(download.peer, data),
            None => self.fetch_chunks(download.peer, &download.snapshot)?,
        };
        match outcome {
            Outcome::Complete => self.install(download, progress).map(|()| true),
            Outcome::Paused { has_advanced } => {
                let goes_on = has_advanced || progress.fruitless_steps < MAX_SILENT_STEPS;
                progress.download = goes_on.then_some(download);
                Ok(has_advanced)
            }
            Outcome::Unavailable => Ok(false),
        }
    }

    fn interrupted(&self, peer: u64, has_advanced: bool) -> Outcome {
        if self.is_silent(peer) { Outcome::Paused { has_advanced } } else { Outcome::Unavailable }
    }

    fn fetch_chunks(&mut self, source: u64, snapshot: &Snapshot) -> Result<Outcome> {
        let (group, mut has_advanced) = (&self.supervisor.group, false);
        let mut peers = vec![source];
        peers.extend(self.peers_at(0).into_iter().filter(|peer| *peer != source));
        for hash in group.offer(snapshot)? {
            if has_advanced && !self.may_fetch_more() {
                return Ok(Outcome::Paused { has_advanced });
            }
            let Some(chunk) = peers.iter().find_map(|peer| self.fetch(*peer, &Request::Chunk { hash }))
            else {
                return Ok(self.interrupted(source, has_advanced));
            };
            group.put(&chunk)?;
            has_advanced = true;
        }
        group.finish(snapshot).map(|()| Outcome::Complete)
    }

    fn fetch_data(&mut self, peer: u64, data: &mut ExternalData) -> Outcome {
        let mut has_advanced = false;
        while (data.received.len() as u64) < data.len {
            if has_advanced && !self.may_fetch_more() {
                return Outcome::Paused { has_advanced };
            }
            let request = Request::Data { hash: data.hash, offset: data.received.len() as u64 };
            let Some(part) = self.fetch(peer, &request).filter(|part| !part.is_empty()) else {
                return self.interrupted(peer, has_advanced);
            };
            data.received.extend(part);
            has_advanced = true;
        }
        if Digest::of(&data.received) == data.hash { Outcome::Complete } else { Outcome::Unavailable }
    }

    fn install(&self, download: Download, progress: &mut Progress) -> Result<()> {
        let Download { peer, term, mut snapshot, external } = download;
        if let Some(data) = external {
            snapshot.data = from_vec(data.received);
        }
        tracing::info!(peer, index = snapshot.get_metadata().index, "installing a peer's snapshot");
        (progress.snapshot_term, progress.stored_peers) = (term.max(progress.snapshot_term), None);
        self.supervisor.group.restore(&snapshot)
    }
}
