//! Builds a snapshot from an `io::Read`, on several threads.
//!
//! The threads take turns at the reader. Each then hashes and compresses its chunks in its own buffer, so
//! that little data moves between CPU caches. The chunks are the same as `write` produces from the same
//! bytes.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};

use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, ChunkRef};
use seawall_format::types::Digest;

use super::SnapshotBuilder;
use crate::snapshot::graver;
use crate::snapshot::writer::Packer;
use crate::sync::{Mutex, lock, unwound};

/// The most that a turn reads beyond one chunk. Bytes after its last cut are copied twice, so long turns copy
/// less.
const MOST_BEYOND: u64 = 3 << 20;

/// The state that one thread holds at a time.
struct InputState<'a, R> {
    builder: &'a mut SnapshotBuilder,
    reader: R,
    /// Set once the reader has ended or failed.
    end: Option<io::Result<()>>,
}

impl<R: Read> InputState<'_, R> {
    /// Reads until the builder's buffer holds `bytes` bytes or the reader ends.
    fn fill(&mut self, bytes: usize) {
        let (room, buffer) = (bytes - self.builder.buffered(), &mut self.builder.buffer);
        if self.end.is_none() {
            buffer.reserve_exact(room);
            let read = self.reader.by_ref().take(room as u64).read_to_end(buffer);
            self.end = read.map(|len| (len < room).then_some(())).transpose();
        }
    }

    /// Reads the next chunks into `own`, after space for a header, and lists them without hashes. Returns
    /// their numbers and lengths.
    fn next(&mut self, own: &mut Vec<u8>) -> io::Result<Vec<(usize, u32)>> {
        own.clone_from(&self.builder.buffer);
        std::mem::swap(own, &mut self.builder.buffer);
        // The first turns are short, so that all threads have a share of a small snapshot.
        let share = if self.builder.threads > 1 { self.builder.total / 8 } else { MOST_BEYOND };
        let beyond = usize::try_from(MOST_BEYOND.min(share)).expect("at least 32-bit");
        self.fill(self.builder.chunk_bytes + beyond);
        std::mem::swap(own, &mut self.builder.buffer);
        let (mut rest, mut chunks) = (&own[ChunkBytes::LEN..], Vec::new());
        while rest.len() >= self.builder.chunk_bytes {
            let len = self.builder.boundary(rest);
            chunks.push((self.builder.chunks.len(), self.builder.list(Digest([0; 32]), len)?.raw_len));
            rest = &rest[len..];
        }
        self.builder.buffer.truncate(ChunkBytes::LEN);
        self.builder.buffer.extend_from_slice(rest);
        Ok(chunks)
    }
}

impl SnapshotBuilder {
    /// Reads `reader` to its end and returns the byte count. The builder stays usable if the reader fails.
    pub(crate) fn read_from(&mut self, reader: impl Read + Send) -> io::Result<u64> {
        self.check_unspent()?;
        let (before, writer, level) = (self.len(), self.writer.clone(), self.packer.level());
        let mut turn = InputState { builder: self, reader, end: None };
        turn.fill(turn.builder.chunk_bytes);
        if let Some(end) = turn.end {
            return end.map(|()| self.len() - before);
        }
        let (others, given) = (1..turn.builder.threads, Mutex::new(std::mem::take(&mut turn.builder.given)));
        let (turn, failed) = (Mutex::new(turn), AtomicBool::new(false));
        let goes_on = || !failed.load(Ordering::Relaxed);
        let work = || {
            let (mut own, mut packer, mut hashed) = (Vec::new(), Packer::new(level)?, Vec::new());
            while goes_on() {
                let chunks = lock(&turn).next(&mut own)?;
                if chunks.is_empty() {
                    break;
                }
                // Hash all chunks together: some CPUs slow down for a while after each use of their widest
                // vectors.
                let (first, mut rest) = (hashed.len(), &own[ChunkBytes::LEN..]);
                for (number, raw_len) in chunks {
                    let raw = rest.split_off(..raw_len as usize).expect("the chunk is within the buffer");
                    hashed.push((number, ChunkRef { hash: Digest::of(raw), raw_len }));
                }
                // Sync after each turn, because the reader may block while another builder waits for these
                // files.
                writer.in_batch(|batch| {
                    // Each chunk's header overwrites the end of the previous chunk, which has been written
                    // already.
                    let mut rest = &mut own[..];
                    for (_, part) in &hashed[first..] {
                        if goes_on() && lock(&given).insert(part.hash) {
                            batch.place_chunk(part, rest, &mut packer)?;
                        }
                        rest = &mut rest[part.raw_len as usize..];
                    }
                    Ok(())
                })?;
            }
            Ok(hashed)
        };
        // An error on one thread stops the others.
        let work = || unwound(work).flatten().inspect_err(|_| failed.store(true, Ordering::Relaxed));
        let hashed = std::thread::scope(|scope| {
            let thread = || std::thread::Builder::new().name("seawall-snapshot".into());
            let others: Vec<_> = others.flat_map(|_| thread().spawn_scoped(scope, work)).collect();
            let others = others.into_iter().map(|other| other.join().expect("its panic was caught"));
            let (mut hashed, ends) = (Vec::new(), [work()].into_iter().chain(others));
            let errors = ends.filter_map(|end| end.map(|own| hashed.extend(own)).err());
            errors.reduce(graver).map_or(Ok(hashed), Err)
        });
        let end = lock(&turn).end.take();
        drop(turn);
        for (number, part) in hashed.map_err(|error| self.fail(error))? {
            self.chunks[number] = part;
        }
        self.given = std::mem::take(&mut *lock(&given));
        end.expect("the threads read until EOF or an error").map(|()| self.len() - before)
    }
}
