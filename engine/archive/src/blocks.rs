//! Blocks: the pieces of a file, named by their hash.
//!
//! A list stores a block as `HASH[-GENERATION][+LENGTH]`. The length is left out if it is 2 MiB or all that remains of the
//! file, and the generation if the archive was never pruned. Format 1 has neither suffix.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use seawall::Digest;
use seawall::backup::BackupFile;
use serde::{Deserialize, Serialize};

/// The prefix of all blocks.
pub(crate) const BLOCKS: &str = "blocks";
/// The most bytes in a block.
pub(crate) const BLOCK: usize = 2 << 20;
/// The most bytes, and the most blocks, that a cache keeps.
const CACHED: (usize, usize) = (4 * BLOCK, 256);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Block {
    pub hash: Digest,
    /// The number of the last prune before it was sent, or 0. See `prune`.
    pub generation: u32,
    pub len: usize,
}

impl Block {
    /// Its name below [`BLOCKS`].
    pub(crate) fn name(&self) -> String {
        match self.generation {
            0 => self.hash.to_string(),
            generation => format!("{}-{generation}", self.hash),
        }
    }

    pub(crate) fn path(&self) -> String {
        format!("{BLOCKS}/{}", self.name())
    }

    /// The block of this [name](Block::name), if it is one.
    pub(crate) fn parse(name: &str, len: usize) -> Option<Self> {
        let (hash, generation) = name.split_once('-').unwrap_or((name, "0"));
        let block = Self { hash: Digest::parse(hash)?, generation: generation.parse().ok()?, len };
        (block.name() == name).then_some(block)
    }
}

/// The blocks of a file, in order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Stored", into = "Stored")]
pub(crate) struct Blocks(pub Vec<Block>);

#[derive(Serialize, Deserialize)]
struct Stored {
    bytes: u64,
    hashes: Vec<String>,
}

impl From<Blocks> for Stored {
    fn from(blocks: Blocks) -> Self {
        let bytes = blocks.bytes();
        let text = |(at, block): (u64, &Block)| match block.len == usual_len(bytes - at) {
            true => block.name(),
            false => format!("{}+{}", block.name(), block.len),
        };
        Self { bytes, hashes: blocks.placed().map(text).collect() }
    }
}

impl TryFrom<Stored> for Blocks {
    type Error = &'static str;

    fn try_from(Stored { bytes: mut left, hashes }: Stored) -> Result<Self, Self::Error> {
        let parse = |text: &String| {
            let (name, len) = match text.split_once('+') {
                Some((name, len)) => (name, len.parse().ok()?),
                None => (text.as_str(), usual_len(left)),
            };
            left = left.checked_sub(len as u64)?;
            Block::parse(name, len).filter(|_| (1..=BLOCK).contains(&len))
        };
        let blocks = hashes.iter().map(parse).collect::<Option<_>>();
        blocks.filter(|_| left == 0).map(Self).ok_or("the blocks do not add up")
    }
}

/// The length of the next block in format 1, where so many bytes of the file remain.
pub(crate) fn usual_len(left: u64) -> usize {
    usize::try_from(left).map_or(BLOCK, |left| left.min(BLOCK))
}

/// The blocks that were used last.
pub(crate) type Cache = Mutex<VecDeque<(Block, Vec<u8>)>>;

impl Blocks {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.iter().map(|block| block.len as u64).sum()
    }

    /// Each block with its offset.
    pub(crate) fn placed(&self) -> impl Iterator<Item = (u64, &Block)> {
        self.0.iter().scan(0, |end, block| Some((std::mem::replace(end, *end + block.len as u64), block)))
    }

    /// Whether format 1 can hold it.
    pub(crate) fn is_plain(&self) -> bool {
        self.0.iter().rev().skip(1).all(|block| block.len == BLOCK)
            && self.0.iter().all(|block| block.generation == 0)
    }

    /// A file of these blocks. `load` returns the bytes of a block, given its offset.
    pub(crate) fn file(
        &self,
        cache: Arc<Cache>,
        load: impl Fn(u64, &Block) -> io::Result<Vec<u8>> + Send + Sync + 'static,
    ) -> BackupFile {
        let blocks: Vec<_> = self.placed().map(|(start, block)| (start, *block)).collect();
        BackupFile::new(self.bytes(), move |mut out, mut at| {
            let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
            while !out.is_empty() {
                let (start, block) = blocks[blocks.partition_point(|(start, _)| *start <= at) - 1];
                let known = cache.iter().position(|(cached, _)| *cached == block);
                let bytes = match known.and_then(|known| cache.remove(known)) {
                    Some((_, bytes)) => bytes,
                    None => load(start, &block)?,
                };
                let skipped = usize::try_from(at - start).expect("within a block");
                at += io::Write::write(&mut out, &bytes[skipped..])? as u64;
                cache.push_front((block, bytes));
                while cache.len() > CACHED.1
                    || cache.iter().map(|(block, _)| block.len).sum::<usize>() > CACHED.0
                {
                    cache.pop_back();
                }
            }
            Ok(())
        })
    }
}
