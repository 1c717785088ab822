//! A snapshot from a reader.
//!
//! I own the turns at the reader. Each thread reads, cuts, hashes and packs a chunk in memory of its own, so that no byte
//! goes from one processor's cache to another's. (B2) The chunks are those that `write` makes of the same bytes. I do not
//! know how a file comes to be there (see writer).

use std::io::{self, Read};

use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, ChunkRef};

use super::SnapshotBuilder;
use crate::snapshot::writer::Packer;
use crate::sync::{Mutex, lock, unwound};
use crate::types::Digest;
use crate::vfs::Vfs;

/// What one thread has at a time.
struct Turn<'a, V: Vfs, R> {
    builder: &'a mut SnapshotBuilder<V>,
    reader: R,
    /// Why nobody reads on.
    end: Option<io::Result<()>>,
}

impl<V: Vfs, R: Read> Turn<'_, V, R> {
    /// Reads until the builder's buffer is full; says whether it is.
    fn fill(&mut self) -> bool {
        let (room, buffer) = (self.builder.chunk_bytes - self.builder.buffered(), &mut self.builder.buffer);
        if self.end.is_none() {
            buffer.reserve_exact(room);
            let read = self.reader.by_ref().take(room as u64).read_to_end(buffer);
            self.end = read.map(|len| (len < room).then_some(())).transpose();
        }
        self.end.is_none()
    }

    /// Reads the next chunk into `own`, behind room for its header, and lists it without a hash. Says its number and length.
    fn next(&mut self, own: &mut Vec<u8>) -> io::Result<Option<(usize, u32)>> {
        own.clone_from(&self.builder.buffer);
        std::mem::swap(own, &mut self.builder.buffer);
        if !self.fill() {
            return Ok(None);
        }
        let len = self.builder.boundary();
        std::mem::swap(own, &mut self.builder.buffer);
        self.builder.buffer.splice(ChunkBytes::LEN.., own[ChunkBytes::LEN + len..].iter().copied());
        let ChunkRef { raw_len, .. } = self.builder.list(Digest([0; 32]), len)?;
        Ok(Some((self.builder.chunks.len() - 1, raw_len)))
    }
}

impl<V: Vfs> SnapshotBuilder<V> {
    /// Takes all that a reader gives; says how much. An error of the reader does not spend the builder.
    pub(crate) fn read_from(&mut self, reader: impl Read + Send) -> io::Result<u64> {
        self.check_unspent()?;
        let (before, writer, level) = (self.len(), self.writer.clone(), self.packer.level());
        let mut turn = Turn { builder: self, reader, end: None };
        if !turn.fill() {
            return turn.end.expect("that is why").map(|()| turn.builder.len() - before);
        }
        let (others, given) = (1..turn.builder.threads, Mutex::new(std::mem::take(&mut turn.builder.given)));
        let turn = Mutex::new(turn);
        let work = || {
            let (mut own, mut packer, mut hashes) = (Vec::new(), Packer::new(level)?, Vec::new());
            loop {
                let Some((number, raw_len)) = lock(&turn).next(&mut own)? else { return Ok(hashes) };
                let hash = Digest::of(&own[ChunkBytes::LEN..][..raw_len as usize]);
                hashes.push((number, hash));
                if lock(&given).insert(hash) {
                    writer.place_chunk(&ChunkRef { hash, raw_len }, &mut own, &mut packer)?;
                }
            }
        };
        // Who fails stops the others.
        let work = || unwound(work).flatten().inspect_err(|_| lock(&turn).end = Some(Ok(())));
        let hashes = std::thread::scope(|scope| {
            let thread = || std::thread::Builder::new().name("seawall-snapshot".into());
            let others: Vec<_> = others.flat_map(|_| thread().spawn_scoped(scope, work)).collect();
            let others = others.into_iter().map(|other| other.join().expect("its panic was caught"));
            [work()].into_iter().chain(others).collect::<io::Result<Vec<_>>>()
        });
        let end = lock(&turn).end.take();
        drop(turn);
        for (number, hash) in hashes.inspect_err(|_| self.abandon())?.into_iter().flatten() {
            self.chunks[number].hash = hash;
        }
        self.given = std::mem::take(&mut *lock(&given));
        end.expect("each thread went on to the end").map(|()| self.len() - before)
    }
}
