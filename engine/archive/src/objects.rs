//! Objects, and blocks that are named by their hash.
//!
//! I own every call of the storage. No object is read that is longer than a block, and no block is given out unchecked.
//! I do not know what they hold.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use seawall::Digest;
use seawall::backup::BackupFile;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::{Error, Result};

/// Where blocks are.
pub(crate) const BLOCKS: &str = "blocks";
/// Bytes in a block, but for the last of a file.
pub(crate) const BLOCK: usize = 2 << 20;
/// Blocks that are on their way at once.
const IN_FLIGHT: usize = 6;
/// Blocks that were read and are kept.
const CACHED: usize = 4;

/// Bytes, as the blocks that hold them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Blocks {
    pub bytes: u64,
    pub hashes: Vec<String>,
}

impl Blocks {
    /// Each block's hash and length.
    pub(crate) fn each(&self) -> impl Iterator<Item = (&String, usize)> {
        self.hashes.iter().enumerate().map(|(n, hash)| (hash, self.len_of(n)))
    }

    fn len_of(&self, n: usize) -> usize {
        BLOCK.min(small(self.bytes) - n * BLOCK)
    }

    /// Whether a writer can have said this.
    pub(crate) fn adds_up(&self, most: u64) -> bool {
        self.bytes <= most
            && small(self.bytes).div_ceil(BLOCK) == self.hashes.len()
            && self.hashes.iter().all(|hash| Digest::parse(hash).is_some())
    }

    /// A file of these blocks. `load` gives one by its hash, offset and length, checked.
    pub(crate) fn file(
        self,
        cache: Arc<Cache>,
        load: impl Fn(&str, u64, usize) -> io::Result<Vec<u8>> + Send + Sync + 'static,
    ) -> BackupFile {
        BackupFile::new(self.bytes, move |mut out, offset| {
            let (mut at, mut cache) = (small(offset), cache.lock().unwrap_or_else(PoisonError::into_inner));
            while !out.is_empty() {
                let (hash, len) = (&self.hashes[at / BLOCK], self.len_of(at / BLOCK));
                let known = cache.iter().position(|(name, block)| name == hash && block.len() == len);
                let (name, block) = match known.and_then(|known| cache.remove(known)) {
                    Some(known) => known,
                    None => (hash.clone(), load(hash, (at - at % BLOCK) as u64, len)?),
                };
                at += io::Write::write(&mut out, &block[at % BLOCK..])?;
                cache.push_front((name, block));
                cache.truncate(CACHED);
            }
            Ok(())
        })
    }
}

/// The blocks that were used last.
pub(crate) type Cache = Mutex<VecDeque<(String, Vec<u8>)>>;

pub(crate) fn small(n: u64) -> usize {
    usize::try_from(n).expect("64-bit")
}

pub(crate) fn hash(bytes: &[u8]) -> String {
    Digest::of(bytes).to_string()
}

/// A text after a line with its hash.
pub(crate) fn with_hash(text: &str) -> Vec<u8> {
    format!("{}\n{text}", hash(text.as_bytes())).into_bytes()
}

pub(crate) fn block_name(hash: &str) -> String {
    format!("{BLOCKS}/{hash}")
}

/// A storage, and what drives it.
pub(crate) struct Objects {
    storage: Arc<dyn ObjectStore>,
    /// Its directory, if it is one.
    dir: Option<Arc<Path>>,
    runtime: Option<Runtime>,
}

impl Drop for Objects {
    /// A runtime that is simply dropped panics inside another.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Objects {
    pub(crate) fn new(storage: Arc<dyn ObjectStore>, dir: Option<Arc<Path>>) -> Result<Self> {
        Ok(Self { storage, dir, runtime: Some(Builder::new_current_thread().enable_all().build()?) })
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("it goes with the storage")
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.runtime().block_on(get(&self.storage, self.dir.as_deref(), name))
    }

    /// The text of an object that was put [`with_hash`].
    pub(crate) fn text(&self, name: &str) -> Result<Option<String>> {
        let Some(bytes) = self.get(name)? else { return Ok(None) };
        match String::from_utf8_lossy(&bytes).split_once('\n') {
            Some((said, text)) if said == hash(text.as_bytes()) => Ok(Some(text.to_owned())),
            _ => Err(Error::damaged(name, "fails its hash")),
        }
    }

    pub(crate) fn block(&self, known: &str, len: usize) -> Result<Vec<u8>> {
        let name = block_name(known);
        let block = self.get(&name)?.ok_or_else(|| Error::damaged(&name, "is missing"))?;
        if block.len() == len && hash(&block) == known {
            Ok(block)
        } else {
            Err(Error::damaged(&name, "fails its hash"))
        }
    }

    /// Puts an object; `false` if the mode forbids it.
    pub(crate) fn put(&self, name: &str, bytes: &[u8], mode: PutMode) -> Result<bool> {
        match self.runtime().block_on(self.storage.put_opts(&name.into(), bytes.to_vec().into(), mode.into()))
        {
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            put => Ok(put.map(|_| true)?),
        }
    }

    /// The last parts of the names below a prefix, and the lengths.
    pub(crate) fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>> {
        let listed = self.runtime().block_on(self.storage.list_with_delimiter(Some(&prefix.into())))?;
        Ok(listed
            .objects
            .iter()
            .filter_map(|object| Some((object.location.filename()?.to_owned(), object.size)))
            .collect())
    }

    pub(crate) fn uploads(&self) -> Uploads<'_> {
        Uploads { objects: self, running: JoinSet::new(), sent: 0 }
    }
}

async fn get(storage: &Arc<dyn ObjectStore>, dir: Option<&Path>, name: &str) -> Result<Option<Vec<u8>>> {
    // The storage would follow a link, and wait for a pipe.
    if dir.is_some_and(|dir| dir.join(name).symlink_metadata().is_ok_and(|found| !found.is_file())) {
        return Err(Error::damaged(name, "is not a regular file"));
    }
    match storage.get(&name.into()).await {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Ok(object) if object.meta.size > BLOCK as u64 => {
            Err(Error::damaged(name, "is longer than any object"))
        }
        object => Ok(Some(object?.bytes().await?.into())),
    }
}

/// Blocks on their way.
pub(crate) struct Uploads<'a> {
    objects: &'a Objects,
    running: JoinSet<Result<u64>>,
    sent: u64,
}

impl Uploads<'_> {
    /// Sees to it that the storage has a block. One that is there is compared: no name is trusted.
    pub(crate) fn begin(&mut self, hash: &str, block: Vec<u8>) -> Result<()> {
        self.wait_until(IN_FLIGHT - 1)?;
        let (storage, name, len) = (self.objects.storage.clone(), block_name(hash), block.len() as u64);
        let dir = self.objects.dir.clone();
        let upload = async move {
            match get(&storage, dir.as_deref(), &name).await {
                Ok(Some(there)) if there == block => return Ok(0),
                Ok(_) | Err(Error::Damaged { .. }) => {}
                Err(e) => return Err(e),
            }
            // Whoever else puts this name puts these bytes.
            Ok(storage.put(&name.into(), block.into()).await.map(|_| len)?)
        };
        self.running.spawn_on(upload, self.objects.runtime().handle());
        Ok(())
    }

    /// Waits for all, and says how many bytes were sent.
    pub(crate) fn finish(mut self) -> Result<u64> {
        self.wait_until(0).map(|()| self.sent)
    }

    fn wait_until(&mut self, left: usize) -> Result<()> {
        while self.running.len() > left {
            let ended = self.objects.runtime().block_on(self.running.join_next()).expect("one is running");
            self.sent += ended.map_err(io::Error::other)??;
        }
        Ok(())
    }
}
