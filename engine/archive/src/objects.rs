//! All requests to the object store.
//!
//! No object is read that is longer than a block. A put succeeds only if the storage has the object.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use seawall::Digest;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::blocks::{BLOCK, BLOCKS, Block};
use crate::{Error, Result};

/// The maximum number of concurrent requests.
const IN_FLIGHT: usize = 6;
/// The pauses before a put that met a conflict is sent again.
const PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_millis(20), Duration::from_millis(100)];

/// Prefixes a text with a line that holds its hash.
pub(crate) fn with_hash(text: &str) -> Vec<u8> {
    format!("{}\n{text}", Digest::of(text.as_bytes())).into_bytes()
}

/// An object store, and its directory if it is local.
#[derive(Clone)]
struct Storage(Arc<dyn ObjectStore>, Option<Arc<Path>>);

impl Storage {
    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        // The local object store would follow a symlink and block on a FIFO.
        if self
            .1
            .as_ref()
            .is_some_and(|dir| dir.join(name).symlink_metadata().is_ok_and(|found| !found.is_file()))
        {
            return Err(Error::damaged(name, "is not a regular file"));
        }
        match self.0.get(&name.into()).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Ok(object) if object.meta.size > BLOCK as u64 => {
                Err(Error::damaged(name, "is longer than any object"))
            }
            object => Ok(Some(object?.bytes().await?.into())),
        }
    }

    /// Whether an object has these bytes; `None` if there is no such object.
    async fn has(&self, name: &str, bytes: &[u8]) -> Result<Option<bool>> {
        match self.get(name).await {
            Err(Error::Damaged { .. }) => Ok(Some(false)),
            found => Ok(found?.map(|found| found == bytes)),
        }
    }

    /// `AlreadyExists` proves nothing: it may answer a put that was sent twice, or be an HTTP 409 for which nothing was
    /// stored. So the object is read back.
    async fn put(&self, name: &str, bytes: &[u8], mode: PutMode) -> Result<bool> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let conflict =
                match self.0.put_opts(&name.into(), bytes.to_vec().into(), mode.clone().into()).await {
                    Err(conflict @ object_store::Error::AlreadyExists { .. }) => conflict,
                    Err(e) => return Err(e.into()),
                    Ok(_) => break,
                };
            match self.has(name, bytes).await? {
                Some(is_ours) if is_ours || mode == PutMode::Create => return Ok(is_ours),
                _ => std::thread::sleep(pauses.next().ok_or(conflict)?),
            }
        }
        if let Some(dir) = &self.1 {
            crate::owner::inherit(dir, name)?;
        }
        Ok(true)
    }
}

/// An object store, and the runtime that drives it.
pub(crate) struct Objects {
    storage: Storage,
    runtime: Option<Runtime>,
}

impl Drop for Objects {
    /// Dropping a runtime normally would panic inside another runtime.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Objects {
    pub(crate) fn new(storage: Arc<dyn ObjectStore>, dir: Option<Arc<Path>>) -> Result<Self> {
        let runtime = Some(Builder::new_current_thread().enable_all().build()?);
        Ok(Self { storage: Storage(storage, dir), runtime })
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the runtime is taken only on drop")
    }

    /// The archive's directory, if it is in one.
    pub(crate) fn dir(&self) -> Option<&Path> {
        self.storage.1.as_deref()
    }

    /// Locks the archive's directory until the result is dropped. `None` if there is no directory, or `lock` fails.
    pub(crate) fn lock<E>(
        &self,
        lock: fn(&File) -> std::result::Result<(), E>,
    ) -> Result<Option<DirectoryLock>> {
        // A push that went on without the lock for lack of a descriptor would let a prune delete the blocks that it reuses.
        let dir = self.dir().map(File::open).transpose()?;
        Ok(dir.filter(|dir| lock(dir).is_ok()).map(DirectoryLock))
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.runtime().block_on(self.storage.get(name))
    }

    /// The text of an object that was put [`with_hash`].
    pub(crate) fn text(&self, name: &str) -> Result<Option<String>> {
        let Some(bytes) = self.get(name)? else { return Ok(None) };
        match String::from_utf8_lossy(&bytes).split_once('\n') {
            Some((stored, text)) if stored == Digest::of(text.as_bytes()).to_string() => {
                Ok(Some(text.to_owned()))
            }
            _ => Err(Error::damaged(name, "fails its hash")),
        }
    }

    /// The bytes of a block, checked against its hash.
    pub(crate) fn block(&self, block: &Block) -> Result<Vec<u8>> {
        let name = block.path();
        let bytes = self.get(&name)?.ok_or_else(|| Error::damaged(&name, "is missing"))?;
        if bytes.len() == block.len && Digest::of(&bytes) == block.hash {
            Ok(bytes)
        } else {
            Err(Error::damaged(&name, "fails its hash"))
        }
    }

    /// Stores an object, in place of any other of that name.
    pub(crate) fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.runtime().block_on(self.storage.put(name, bytes, PutMode::Overwrite)).map(drop)
    }

    /// Stores an object, or returns `false` if there is a different one of that name.
    pub(crate) fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        self.runtime().block_on(self.storage.put(name, bytes, PutMode::Create))
    }

    /// Whether the storage accepts a conditional put of an object that exists with these bytes.
    pub(crate) fn ignores_conditions(&self, name: &str, bytes: Vec<u8>) -> Result<bool> {
        match self.runtime().block_on(self.storage.0.put_opts(
            &name.into(),
            bytes.into(),
            PutMode::Create.into(),
        )) {
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            put => Ok(put.map(|_| true)?),
        }
    }

    /// The objects below a prefix, by the last part of their names.
    pub(crate) fn list(&self, prefix: &str) -> Result<BTreeMap<String, ObjectMeta>> {
        let listed = self.runtime().block_on(self.storage.0.list_with_delimiter(Some(&prefix.into())))?;
        let named = |object: ObjectMeta| Some((object.location.filename()?.to_owned(), object));
        Ok(listed.objects.into_iter().filter_map(named).collect())
    }
}

/// The objects below [`BLOCKS`], by name.
pub(crate) struct StoredBlocks(pub BTreeMap<String, ObjectMeta>);

impl StoredBlocks {
    pub(crate) fn of(objects: &Objects) -> Result<Self> {
        objects.list(BLOCKS).map(Self)
    }

    /// Whether a block is there with its whole length. Its contents are not checked.
    pub(crate) fn has(&self, block: &Block) -> bool {
        self.0.get(&block.name()).is_some_and(|found| found.size == block.len as u64)
    }
}

/// Pushes share this lock, so a prune that holds it exclusively knows that none is running.
pub(crate) struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the descriptor.
        drop(self.0.unlock());
    }
}

/// Requests that run concurrently.
pub(crate) struct Requests {
    running: JoinSet<Result<u64>>,
    objects: Arc<Objects>,
    sent: u64,
}

impl Requests {
    pub(crate) fn new(objects: &Arc<Objects>) -> Self {
        Self { objects: objects.clone(), running: JoinSet::new(), sent: 0 }
    }

    /// Begins to store a block. If there is an object of that name, it is compared first.
    pub(crate) fn upload(&mut self, block: &Block, bytes: Vec<u8>) -> Result<()> {
        let (storage, name) = (self.objects.storage.clone(), block.path());
        self.begin(async move {
            if storage.has(&name, &bytes).await? == Some(true) {
                return Ok(0);
            }
            // The name is the content's hash, so a concurrent put stores the same bytes.
            storage.put(&name, &bytes, PutMode::Overwrite).await.map(|_| bytes.len() as u64)
        })
    }

    /// Begins to delete an object, which may be gone already.
    pub(crate) fn delete(&mut self, name: String) -> Result<()> {
        let Storage(storage, _) = self.objects.storage.clone();
        self.begin(async move {
            match storage.delete(&name.into()).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(0),
                Err(e) => Err(e.into()),
            }
        })
    }

    /// Waits for all requests, and returns the bytes that were uploaded so far.
    pub(crate) fn finish(&mut self) -> Result<u64> {
        self.wait_until(0).map(|()| self.sent)
    }

    fn begin(&mut self, request: impl Future<Output = Result<u64>> + Send + 'static) -> Result<()> {
        self.wait_until(IN_FLIGHT - 1)?;
        self.running.spawn_on(request, self.objects.runtime().handle());
        Ok(())
    }

    fn wait_until(&mut self, left: usize) -> Result<()> {
        while self.running.len() > left {
            let ended = self.objects.runtime().block_on(self.running.join_next()).expect("one is running");
            self.sent += ended.map_err(io::Error::other)??;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_cannot_be_opened_is_not_taken_for_one_without_locks() {
        let home = tempfile::tempdir().unwrap();
        let storage = Arc::new(object_store::memory::InMemory::new());
        let objects = Objects::new(storage, Some(home.path().join("missing").into())).unwrap();
        assert!(objects.lock(File::lock_shared).is_err());
    }
}
