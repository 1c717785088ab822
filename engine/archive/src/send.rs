//! Cuts files and lists into blocks, and sends the blocks that the archive lacks.
//!
//! A file is read in aligned slots of 2 MiB. In format 1 each slot is one block, so the growing end of the log is sent again
//! by each push. The incremental format keeps the blocks that the previous point has for the start of a slot, and sends the
//! rest of the slot as a new block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall::Digest;
use seawall::backup::{Backup, BackupFile};
use seawall::vfs::read_exact_at;

use crate::blocks::{BLOCK, Block, Blocks, usual_len};
use crate::objects::{Objects, Requests};
use crate::point::{List, MAX_LIST_BYTES};
use crate::{Error, Result};

/// Shorter blocks at the end of a file are merged once they add up to this. So each byte is sent at most twice, and a restore
/// does not need a request for each push.
const SMALL: usize = 64 << 10;
/// About the length of the blocks of a list, unless it is so long that it would have more than [`LIST_BLOCKS`].
const LIST_BLOCK: usize = 16 << 10;
const LIST_BLOCKS: usize = 256;

/// The sending side of one push.
pub(crate) struct Sender {
    objects: Arc<Objects>,
    is_incremental: bool,
    state: Arc<Mutex<State>>,
}

struct State {
    requests: Requests,
    /// The generation of new blocks.
    generation: u32,
    /// The generations of the blocks of the previous point, which keep their names.
    generations: BTreeMap<Digest, u32>,
    /// Blocks that are in the archive or being uploaded.
    present: BTreeSet<Block>,
    /// The slots of the current file that were sent: the hash of all their bytes, and their blocks.
    slots: BTreeMap<u64, (Digest, Vec<Block>)>,
    /// An error of the storage, which the engine sees only as a failed read.
    failed: Option<Error>,
}

impl State {
    /// The block of these bytes, and whether it has yet to be sent.
    fn name(&mut self, bytes: &[u8]) -> (Block, bool) {
        let hash = Digest::of(bytes);
        let generation = self.generations.get(&hash).copied().unwrap_or(self.generation);
        let block = Block { hash, generation, len: bytes.len() };
        (block, self.present.insert(block))
    }

    fn send(&mut self, mut bytes: &[u8], lengths: Vec<usize>) -> Result<Vec<Block>> {
        let send = |len| {
            let part = bytes.split_off(..len).expect("the lengths add up");
            let (block, is_new) = self.name(part);
            if is_new {
                self.requests.upload(&block, part.to_vec())?;
            }
            Ok(block)
        };
        lengths.into_iter().map(send).collect()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Sender {
    /// `previous` are the blocks of the previous point, and `present` those of them that need not be checked.
    pub(crate) fn new(
        objects: &Arc<Objects>,
        (is_incremental, generation): (bool, u32),
        previous: &BTreeSet<Block>,
        present: BTreeSet<Block>,
    ) -> Self {
        let generations = previous.iter().map(|block| (block.hash, block.generation)).collect();
        let (requests, slots) = (Requests::new(objects), BTreeMap::new());
        let state = State { requests, generation, generations, present, slots, failed: None };
        Self { objects: objects.clone(), is_incremental, state: Arc::new(Mutex::new(state)) }
    }

    /// Whether a new point can refer to these blocks as they are.
    pub(crate) fn can_reuse(&self, blocks: &Blocks) -> bool {
        let state = lock(&self.state);
        (self.is_incremental || blocks.is_plain())
            && blocks.0.iter().all(|block| state.present.contains(block))
    }

    /// Sends a file and checks it, in one pass: each slot is sent when the check first reads it. So the bytes that are checked
    /// are the bytes that were sent. Also returns whether the file is intact in the store.
    pub(crate) fn send_file(
        &self,
        backup: &Backup,
        path: &str,
        previous: Option<&Blocks>,
        progress: &Arc<dyn Fn(u64) + Send + Sync>,
    ) -> Result<(Blocks, bool)> {
        let file = backup.files()[path].clone();
        let starts = (0..file.bytes()).step_by(BLOCK);
        // The cache needs a distinct key for each slot.
        let slot = |at: u64| Block {
            hash: Digest::of(&at.to_le_bytes()),
            generation: 0,
            len: usual_len(file.bytes() - at),
        };
        let slots = Blocks(starts.clone().map(slot).collect());
        let previous = previous.filter(|_| self.is_incremental).cloned().unwrap_or_default();
        let (state, progress) = (self.state.clone(), progress.clone());
        let sending = slots.file(Arc::default(), move |at, slot| {
            let (bytes, is_new) = send_slot(&mut lock(&state), &file, (at, slot.len), &previous)?;
            progress(if is_new { slot.len as u64 } else { 0 });
            Ok(bytes)
        });
        let checked = backup.check_or_carry(path, &sending).and_then(|is_intact| {
            let mut unread = starts.filter(|at| !lock(&self.state).slots.contains_key(at));
            let read = unread.try_for_each(|at| read_exact_at(&sending, &mut [0], at));
            read.map(|()| is_intact).map_err(|source| seawall::Error::Io {
                doing: "read",
                path: path.to_owned(),
                source,
            })
        });
        let mut state = lock(&self.state);
        let sent = std::mem::take(&mut state.slots);
        state.failed.take().map_or(Ok(()), Err)?;
        Ok((Blocks(sent.into_values().flat_map(|(_, blocks)| blocks).collect()), checked?))
    }

    /// Waits for the blocks of files, and returns how many bytes were sent.
    pub(crate) fn finish(&self) -> Result<u64> {
        lock(&self.state).requests.finish()
    }

    /// Stores a list of files. Its last block is put even if it is there: in a directory, that makes durable the names of
    /// blocks whose uploader was killed.
    pub(crate) fn put_list(&self, list: &List) -> Result<Blocks> {
        let json = serde_json::to_vec(list).expect("names and numbers");
        if json.len() as u64 > MAX_LIST_BYTES {
            return Err(Error::Place { why: "a point holds about a million files; use larger chunks" });
        }
        let pieces = if self.is_incremental { cut_list(&json) } else { vec![&json[..]] };
        let pieces: Vec<_> = pieces.into_iter().flat_map(|piece| piece.chunks(BLOCK)).collect();
        let put = |(nth, piece): (usize, &&[u8])| {
            let (block, is_new) = lock(&self.state).name(piece);
            if is_new || nth == pieces.len() {
                self.objects.put(&block.path(), piece)?;
            }
            Ok(block)
        };
        (1..).zip(&pieces).map(put).collect::<Result<_>>().map(Blocks)
    }
}

/// Reads a slot of a file and sends it, unless that was done before. Returns its bytes, and whether it was the first time.
fn send_slot(
    state: &mut State,
    file: &BackupFile,
    (at, len): (u64, usize),
    previous: &Blocks,
) -> io::Result<(Vec<u8>, bool)> {
    let mut bytes = vec![0; len];
    read_exact_at(file, &mut bytes, at)?;
    let hash = Digest::of(&bytes);
    match state.slots.get(&at) {
        Some((sent, _)) if *sent == hash => return Ok((bytes, false)),
        Some(_) => return Err(io::Error::other("two reads gave different bytes")),
        None => {}
    }
    let previous = previous.placed().skip_while(|(start, _)| *start < at).map(|(_, block)| block);
    match state.send(&bytes, cut_slot(&bytes, previous)) {
        Ok(blocks) => drop(state.slots.insert(at, (hash, blocks))),
        Err(e) => {
            state.failed.get_or_insert(e);
            return Err(io::Error::other("the storage failed"));
        }
    }
    Ok((bytes, true))
}

/// The lengths of the blocks of a slot: the previous ones as far as they still match, and then the rest.
fn cut_slot<'a>(mut rest: &[u8], previous: impl Iterator<Item = &'a Block>) -> Vec<usize> {
    let mut lengths = Vec::new();
    for block in previous {
        match rest.split_at_checked(block.len) {
            Some((part, after)) if Digest::of(part) == block.hash => rest = after,
            _ => break,
        }
        lengths.push(block.len);
    }
    if !rest.is_empty() {
        let large = lengths.iter().rposition(|len| *len >= SMALL).map_or(0, |last| last + 1);
        lengths.push(rest.len());
        let tail: usize = lengths[large..].iter().sum();
        if tail >= SMALL {
            lengths.truncate(large);
            lengths.push(tail);
        }
    }
    lengths
}

/// Cuts the JSON of a list after certain hashes in it, so that a change to the list changes only the blocks around it.
fn cut_list(json: &[u8]) -> Vec<&[u8]> {
    let target = (json.len() / LIST_BLOCKS).next_power_of_two().max(LIST_BLOCK);
    if json.len() <= target {
        return vec![json];
    }
    // There is a hash about every 128 bytes, and its first four digits are uniform in 0..65536.
    let is_cut = |string: &[u8]| {
        let digits =
            string.get(..4).filter(|_| string.len() > 64).and_then(|digits| str::from_utf8(digits).ok());
        digits
            .and_then(|digits| usize::from_str_radix(digits, 16).ok())
            .is_some_and(|n| n < 65_536 * 128 / target)
    };
    let (mut pieces, mut start, mut end) = (Vec::new(), 0, 0);
    for string in json.split_inclusive(|byte| *byte == b'"') {
        end += string.len();
        if end == json.len() || (end - start >= target / 8 && is_cut(string)) {
            pieces.push(&json[start..end]);
            start = end;
        }
    }
    pieces
}
