//! The files of a snapshot that a peer sends: its offer, and the chunks that have arrived.
//!
//! I own what is known of each chunk. (I1) An offer holds all of its chunks in the table, arrived or not, from its
//! beginning to [`Incoming::end`]; its file tells the next open to do the same. (I2) No chunk counts before this handle
//! has checked its bytes. (I3) A chunk that an earlier handle left is not asked for again, but it is written again: that
//! it can be read does not make it durable. I know neither the log nor which offers are worth taking (see engine).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use seawall_format::snapshot::{ChunkRef, FileName, Manifest, SnapshotSpec};

use crate::planted::Bug;
use crate::snapshot::collect::release_all;
use crate::snapshot::reader::{Scratch, load_chunk, load_unchecked_on_error, read_manifest_as};
use crate::snapshot::usage::ChunkUse;
use crate::snapshot::writer::Writer;
use crate::snapshot::{SnapshotFault, judged};
use crate::sync::{Mutex, lock};
use crate::types::{Digest, GroupId, Identity};
use crate::vfs::Vfs;

/// What is known of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Arrival {
    /// Nobody has looked.
    Unknown,
    Missing,
    /// Its file reads right, and may be in the cache alone.
    Left,
    Synced,
}

/// One snapshot on its way in.
pub(crate) struct Incoming<V: Vfs> {
    vfs: V,
    known: Arc<Mutex<ChunkUse>>,
    /// As this store will keep it.
    pub(crate) manifest: Manifest,
    pub(crate) digest: Digest,
    /// Each chunk once, by hash, and what is known of each.
    parts: Vec<ChunkRef>,
    arrivals: Mutex<Vec<Arrival>>,
}

/// At an open, before the sweep: holds the files of the newest offer of each group that `is_wanted`. One that cannot be read
/// is a left-over, unless descriptors lack.
pub(crate) fn resume<V: Vfs>(
    vfs: &V,
    identity: &Identity,
    listed: &[String],
    table: &mut ChunkUse,
    is_wanted: impl Fn(Digest, &SnapshotSpec) -> bool,
) -> io::Result<()> {
    let mut newest = BTreeMap::<GroupId, (Digest, Manifest)>::new();
    for name in listed.iter().filter_map(|entry| FileName::parse(entry)) {
        if let FileName::Offer(digest) = name
            && let Ok((manifest, _)) = judged(read_manifest_as(vfs, identity, name))?
            && is_wanted(digest, &manifest.spec)
            && newest.get(&manifest.spec.group).is_none_or(|(_, other)| other.spec.id < manifest.spec.id)
            && !V::planted(Bug::TransferSweptAtOpen)
        {
            newest.insert(manifest.spec.group, (digest, manifest));
        }
    }
    for (digest, manifest) in newest.values() {
        names(*digest, &manifest.distinct()).for_each(|name| table.want(name));
    }
    table.resumed = newest.into_values().collect();
    Ok(())
}

/// The offer first: it is removed first.
fn names(digest: Digest, parts: &[ChunkRef]) -> impl Iterator<Item = FileName> {
    std::iter::once(FileName::Offer(digest)).chain(parts.iter().map(|part| FileName::Chunk(part.hash)))
}

impl<V: Vfs> Incoming<V> {
    /// Holds the files of a new offer. Writes nothing.
    pub(crate) fn begin(vfs: &V, known: &Arc<Mutex<ChunkUse>>, digest: Digest, manifest: Manifest) -> Self {
        let (incoming, mut table) = (Self::held(vfs, known, digest, manifest), lock(known));
        names(digest, &incoming.parts).for_each(|name| table.want(name));
        incoming
    }

    /// Those that the open found.
    pub(crate) fn resumed(vfs: &V, known: &Arc<Mutex<ChunkUse>>) -> impl Iterator<Item = Self> {
        let found = std::mem::take(&mut lock(known).resumed);
        found.into_iter().map(|(digest, manifest)| Self::held(vfs, known, digest, manifest))
    }

    fn held(vfs: &V, known: &Arc<Mutex<ChunkUse>>, digest: Digest, manifest: Manifest) -> Self {
        let parts = manifest.distinct();
        let arrivals = Mutex::new(vec![Arrival::Unknown; parts.len()]);
        Self { vfs: vfs.clone(), known: known.clone(), manifest, digest, parts, arrivals }
    }

    /// Makes the offer durable.
    pub(crate) fn note(&self) -> io::Result<()> {
        let (name, identity) = (FileName::Offer(self.digest), &self.manifest.spec.identity);
        self.place(name, &self.manifest.encode(), |vfs| read_manifest_as(vfs, identity, name).map(drop))?;
        self.sync_names()
    }

    /// The chunks that the store lacks. If there is none, all are synced on return.
    pub(crate) fn missing(&self) -> io::Result<Vec<ChunkRef>> {
        let mut scratch = Scratch::default();
        let is_synced = |part: &ChunkRef| lock(&self.known).is_synced(FileName::Chunk(part.hash));
        // Another snapshot may have brought some since the last look.
        let brought = self.that_are(Arrival::Missing).into_iter().filter(is_synced);
        for part in brought.chain(self.that_are(Arrival::Unknown)) {
            let is_synced = is_synced(&part);
            // A mirror member that is behind may still have a chunk that nothing needed, and is about to remove it.
            let load = if is_synced { load_chunk } else { load_unchecked_on_error };
            let arrival = match judged(load(&self.vfs, self.store(), &part, &mut scratch))? {
                Ok(()) if is_synced || V::planted(Bug::TransferTrustsCache) => Arrival::Synced,
                Ok(()) => Arrival::Left,
                Err(_) if is_synced && V::planted(Bug::TransferSharesRot) => Arrival::Synced,
                Err(_) => Arrival::Missing,
            };
            self.set(&part, arrival);
        }
        // Not before the end, so that it is done once however often the node restarts.
        if self.that_are(Arrival::Missing).is_empty() {
            for part in self.that_are(Arrival::Left) {
                let is_sound = judged(load_chunk(&self.vfs, self.store(), &part, &mut scratch))?.is_ok();
                if is_sound {
                    self.place_chunk(&part, &scratch.stored)?;
                }
                self.set(&part, if is_sound { Arrival::Synced } else { Arrival::Missing });
            }
        }
        Ok(self.that_are(Arrival::Missing))
    }

    /// How many chunks are not known to be synced.
    pub(crate) fn unsettled(&self) -> usize {
        lock(&self.arrivals).iter().filter(|arrival| **arrival != Arrival::Synced).count()
    }

    /// The chunk that the offer names by this hash.
    pub(crate) fn part(&self, hash: Digest) -> Option<ChunkRef> {
        self.at(hash).map(|at| self.parts[at])
    }

    /// Takes the checked stored bytes of one of the chunks, durably; `false` if it was there.
    pub(crate) fn put(&self, part: &ChunkRef, stored: &[u8]) -> io::Result<bool> {
        if lock(&self.arrivals)[self.at(part.hash).expect("one of the offer")] >= Arrival::Left {
            return Ok(false);
        }
        self.place_chunk(part, stored)?;
        if !V::planted(Bug::TransferNameNotSynced) {
            self.sync_names()?;
        }
        Ok(self.set(part, Arrival::Synced))
    }

    /// Gives the holds back, and removes what nobody else needs. To be called once.
    pub(crate) fn end(&self) -> io::Result<()> {
        let names: Vec<_> = names(self.digest, &self.parts).collect();
        release_all(&self.vfs, &mut lock(&self.known), &names)
    }

    pub(crate) fn sync_names(&self) -> io::Result<()> {
        self.writer().sync_names()
    }

    fn place_chunk(&self, part: &ChunkRef, stored: &[u8]) -> io::Result<()> {
        self.place(FileName::Chunk(part.hash), &part.file(*self.store(), stored), |vfs| {
            load_chunk(vfs, self.store(), part, &mut Scratch::default())
        })
    }

    /// The file stays by the offer's hold. If the offer has ended meanwhile, it goes at once.
    fn place(
        &self,
        name: FileName,
        bytes: &[u8],
        read: impl Fn(&V) -> Result<(), SnapshotFault>,
    ) -> io::Result<()> {
        let writer = self.writer();
        let placed = writer.in_window(|window| window.place(name, || Ok(bytes), read));
        writer.abandon();
        placed
    }

    fn writer(&self) -> Writer<V> {
        Writer::new(self.vfs.clone(), *self.store(), self.known.clone())
    }

    fn store(&self) -> &[u8; 16] {
        &self.manifest.spec.identity.store
    }

    fn at(&self, hash: Digest) -> Option<usize> {
        self.parts.binary_search_by_key(&hash, |part| part.hash).ok()
    }

    fn that_are(&self, wanted: Arrival) -> Vec<ChunkRef> {
        let arrivals = lock(&self.arrivals);
        self.parts
            .iter()
            .zip(arrivals.iter())
            .filter(|(_, is)| **is == wanted)
            .map(|(part, _)| *part)
            .collect()
    }

    /// `false` if another thread has synced the chunk meanwhile.
    fn set(&self, part: &ChunkRef, to: Arrival) -> bool {
        let arrival = &mut lock(&self.arrivals)[self.at(part.hash).expect("one of the offer")];
        let is_news = *arrival != Arrival::Synced;
        if is_news {
            *arrival = to;
        }
        is_news
    }
}
