//! The simulated machine: one disk with a directory for each store, mirror member, checkpoint and guard file.
//!
//! A power loss does not order writes between directories, so they behave like separate disks. They share free space and
//! can have hard links between them.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crashcheck_core::disk::{Call, Disk};
use crashcheck_core::image::{Content, Image, PAGE};

use super::dir::Dir;
use super::hook::{Hook, Incidents};
use super::step::Outage;
use crate::inject::FaultyVfs;
use crate::oracle::Directory;

/// The file system of one directory, subject to the thread's injected bug.
pub(super) type Volume = FaultyVfs<Dir>;

pub(super) struct Machine {
    pub disk: Disk,
    hook: Arc<Mutex<Hook>>,
    entropy: Arc<AtomicU64>,
    /// In blocks, while the disk is full.
    capacity: Option<u64>,
    directories: u32,
}

impl Machine {
    pub(super) fn new() -> Self {
        let mut machine = Self {
            disk: Disk::default(),
            hook: Arc::default(),
            entropy: Arc::default(),
            capacity: None,
            directories: 0,
        };
        machine.boot(Disk::default());
        machine
    }

    /// Returns an independent machine with this disk, on which no call fails.
    pub(super) fn branch(&self, disk: Disk) -> Self {
        let entropy = Arc::new(self.entropy.load(Ordering::Relaxed).into());
        let mut machine = Self { disk: Disk::default(), hook: Arc::default(), entropy, ..*self };
        machine.hook().has_lost_names = self.hook().has_lost_names;
        machine.boot(disk);
        machine
    }

    /// Continues on another disk. Whatever still uses the old one has no effect.
    pub(super) fn boot(&mut self, disk: Disk) {
        self.disk.set_faults(None);
        // The hook refers to the disk, so a strong reference would leak both.
        let hook = Arc::downgrade(&self.hook);
        disk.set_faults(Some(Arc::new(move |call: &Call| hook.upgrade()?.lock().ok()?.on_call(call))));
        self.hook().disk = disk.clone();
        self.disk = disk;
    }

    pub(super) fn hook(&self) -> MutexGuard<'_, Hook> {
        self.hook.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a call of the engine with the faults in effect.
    pub(super) fn run<T>(&self, call: impl FnOnce() -> T) -> (T, Incidents) {
        self.hook().has_bad_sector = !self.disk.bad_sectors().is_empty();
        self.hook().is_on = true;
        let result = call();
        let mut hook = self.hook();
        hook.is_on = false;
        (result, std::mem::take(&mut hook.incidents))
    }

    /// Adds the contents of the disk to the digest of the engine's calls, and returns it.
    pub(super) fn digest(&self) -> u64 {
        let contents = self.disk.image().hash();
        let digest = &mut self.hook().digest;
        contents.hash(digest);
        digest.finish()
    }

    pub(super) fn volume(&self, dir: &str) -> Volume {
        FaultyVfs(Dir::new(&self.disk, dir, self.entropy.clone()))
    }

    pub(super) fn is_full(&self) -> bool {
        self.capacity.is_some()
    }

    /// Whether every call in this directory fails.
    pub(super) fn is_dead(&self, dir: &str) -> bool {
        self.hook().outage.as_ref().is_some_and(|(failing, outage)| failing == dir && *outage == Outage::Dead)
    }

    /// Leaves this many bytes free, or as many as anyone needs.
    pub(super) fn set_free_space(&mut self, bytes: Option<u64>) {
        const AMPLE: u64 = 1 << 40;
        self.disk.set_capacity(Some(AMPLE));
        let used = AMPLE - self.disk.available_space().expect("no fault is in effect") / PAGE as u64;
        self.capacity = bytes.map(|bytes| used + bytes / PAGE as u64);
        self.disk.set_capacity(self.capacity);
    }

    /// Changes the disk from outside the engine, where no call fails.
    pub(super) fn by_hand<T>(&self, change: impl FnOnce(&Disk) -> io::Result<T>) -> T {
        self.disk.set_capacity(None);
        let result = change(&self.disk).expect("no fault is in effect");
        self.disk.set_capacity(self.capacity);
        result
    }

    /// Creates a directory with a new name, durably.
    pub(super) fn new_directory(&mut self, purpose: &str) -> String {
        self.directories += 1;
        let name = format!("{purpose}{}", self.directories);
        self.by_hand(|disk| disk.create_dir(&name).and_then(|()| disk.sync_dir("")));
        name
    }

    /// Replaces a file with a new one or deletes it, durably.
    pub(super) fn put_file(&self, dir: &str, name: &str, content: Option<&Content>) {
        let path = format!("{dir}/{name}");
        let (parent, _) = path.rsplit_once('/').expect("it is in a directory");
        self.by_hand(|disk| {
            if disk.create_dir(parent).is_ok() {
                disk.sync_dir(dir)?;
            }
            // The file may be missing.
            drop(disk.remove(&path));
            if let Some(content) = content {
                let file = disk.create_new(&path)?;
                file.write_at(&content.to_bytes(), 0)?;
                file.sync_all()?;
            }
            disk.sync_dir(parent)
        });
    }

    /// Replaces all files of a directory, durably.
    pub(super) fn put_files(&self, dir: &str, files: &BTreeMap<String, Content>) {
        self.read(dir).files.keys().for_each(|name| self.put_file(dir, name, None));
        files.iter().for_each(|(name, content)| self.put_file(dir, name, Some(content)));
    }

    /// The files of a directory, including unsynced changes.
    pub(super) fn read(&self, dir: &str) -> Directory {
        self.take_directory(&mut self.disk.image(), dir)
    }

    /// The files as they would be read after all clean pages were dropped from the cache.
    pub(super) fn image_after_eviction(&self) -> Image {
        let disk = self.disk.after_kill();
        let durable = disk.durable_image();
        for (path, content) in disk.image().files {
            let file = disk.open(&path).expect("it is in the image");
            // Pages beyond the durable length can be evicted once a sync has extended it.
            if durable.files.get(&path).is_some_and(|it| it.len < content.len) {
                drop(
                    file.set_len(content.len + 1)
                        .and_then(|()| file.set_len(content.len))
                        .and_then(|()| file.sync_all()),
                );
            }
            file.forget(0..content.len);
        }
        disk.image()
    }

    /// The names in a directory, and the durable contents of its files. Unlike the page cache, no read changes these.
    pub(super) fn footprint(&self, dir: &str) -> (Vec<String>, Directory) {
        (self.read(dir).files.into_keys().collect(), self.take_directory(&mut self.disk.durable_image(), dir))
    }

    /// Moves the files of a directory out of an image of the disk.
    pub(super) fn take_directory(&self, image: &mut Image, dir: &str) -> Directory {
        let prefix = format!("{dir}/");
        let mut directory = Directory::default();
        for (path, content) in &mut image.files {
            if let Some(name) = path.strip_prefix(&prefix) {
                directory.files.insert(name.to_owned(), std::mem::take(content));
            }
        }
        for (path, offset) in self.disk.bad_sectors() {
            path.strip_prefix(&prefix).inspect(|name| directory.add_bad_sector(name, offset));
        }
        directory
    }
}
