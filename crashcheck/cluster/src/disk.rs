//! A node's simulated disk, with the application's own storage, as one process sees it.
//!
//! Once the process is dead, all its calls fail without effect. The next process gets an independent copy.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use crashcheck_core::disk::Fate;
use fastrand::Rng;
use seawall::vfs::Vfs;
use seawall::vfs::mem::{CallKind, Fault, MemVfs, PAGE};
use seawall_testkit::faults::{EIO, EMFILE, Inject};

use crate::env::lock;

/// A copy of a disk skips the entropy of this many starts of the original.
const COPY_GENERATIONS: u64 = 50;

/// The faults that a disk has had, which explain errors.
#[derive(Clone, Copy, Default)]
pub(crate) struct Exposure {
    pub(crate) media_fault: bool,
    /// It is a copy, or has taken the place of another disk.
    pub(crate) amnesia: bool,
    /// A process has died while it could open no file, so `PEERS` may lack a meeting.
    pub(crate) may_lack_meeting: bool,

    /// These three are cleared at the first start after the fault has ended.
    pub(crate) bad_sector: bool,
    pub(crate) no_space: bool,
    pub(crate) no_descriptors: bool,
}

/// A state machine in the application's own storage.
#[derive(Clone)]
pub(crate) struct Saved {
    pub(crate) index: u64,
    pub(crate) bytes: Arc<[u8]>,
}

#[derive(Default)]
struct Inner {
    /// The process dies at the call that brings this to 0.
    calls_left: Option<u64>,
    /// Becomes `calls_left` when the application's own storage begins an install.
    calls_after_install: Option<u64>,
    denied_descriptors: u64,
    is_limited: bool,
    generation: u64,
    exposure: Exposure,
    saved: BTreeMap<u64, Saved>,
    /// If the disk comes from an image with a media fault, the index of each state machine in that image.
    in_damaged_image: BTreeMap<u64, u64>,
}

impl Inner {
    fn on_call(&mut self, kind: CallKind) -> Option<Fault> {
        use CallKind::{Create, List, Open, Remove, Rename, SyncAll, SyncData, SyncDir, Write};
        if matches!(kind, Write | SyncData | SyncAll | SyncDir | Rename | Remove) {
            self.calls_left = self.calls_left.map(|left| left.saturating_sub(1));
        }
        if self.calls_left == Some(0) {
            Some(EIO)
        } else if self.denied_descriptors > 0 && matches!(kind, Open | Create | List) {
            self.denied_descriptors -= 1;
            Some(EMFILE)
        } else {
            None
        }
    }
}

/// A clone is the same disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) vfs: MemVfs,
    inner: Arc<Mutex<Inner>>,
}

impl Disk {
    pub(crate) fn holding(vfs: MemVfs) -> Self {
        Self::attach(vfs, Inner::default())
    }

    fn attach(vfs: MemVfs, inner: Inner) -> Self {
        // A `MemVfs` counts its entropy from 0, and no two starts may draw the same.
        (0..4 * inner.generation).for_each(|_| drop(vfs.entropy()));
        let inner = Arc::new(Mutex::new(inner));
        let shared = inner.clone();
        vfs.set_faults(Some(Arc::new(move |call| lock(&shared).on_call(call.kind))));
        Self { vfs, inner }
    }

    /// A disk with another store, and a copy of the application's own storage.
    pub(crate) fn with_store(&self, vfs: MemVfs) -> Self {
        let Inner {
            is_limited,
            denied_descriptors,
            generation,
            exposure,
            ref saved,
            ref in_damaged_image,
            ..
        } = *lock(&self.inner);
        let bad_sector = !vfs.bad_sectors().is_empty();
        let may_lack_meeting = exposure.may_lack_meeting || denied_descriptors > 0;
        let exposure = Exposure {
            bad_sector,
            no_space: is_limited,
            no_descriptors: false,
            may_lack_meeting,
            ..exposure
        };
        let saved = saved.clone();
        let in_damaged_image = in_damaged_image.clone();
        Self::attach(
            vfs,
            Inner {
                is_limited,
                generation: generation + 1,
                exposure,
                saved,
                in_damaged_image,
                ..Inner::default()
            },
        )
    }

    /// A copy of the store with its bad sectors, which can be read without any effect on the node.
    pub(crate) fn copy_store(&self) -> MemVfs {
        self.vfs.after_kill().into()
    }

    pub(crate) fn after_kill(&self) -> Self {
        self.with_store(self.copy_store())
    }

    /// The disk that a process gets in place of this one.
    pub(crate) fn reverted_to(&self, image: &Self) -> Self {
        let generation = lock(&self.inner).generation.max(lock(&image.inner).generation + 1);
        lock(&image.inner).generation = generation + COPY_GENERATIONS;
        image.expose(|exposure| exposure.amnesia = true);
        let disk = image.after_kill();
        let mut inner = lock(&disk.inner);
        if inner.exposure.media_fault {
            inner.in_damaged_image = inner.saved.iter().map(|(group, it)| (*group, it.index)).collect();
        }
        drop(inner);
        disk
    }

    /// Whether a state machine at this index is still the one from an image with a media fault.
    pub(crate) fn is_from_damaged_image(&self, group: u64, index: u64) -> bool {
        lock(&self.inner).in_damaged_image.get(&group) == Some(&index)
    }

    /// A copy for a process that runs concurrently.
    pub(crate) fn cloned(&self) -> Self {
        self.reverted_to(&self.after_kill())
    }

    pub(crate) fn after_power_loss(&self, rng: &mut Rng) -> Self {
        let kept_percent = rng.u8(..100);
        let fate = || match rng.u8(..100) {
            drawn if drawn < kept_percent => Fate::Kept,
            95.. => Fate::Torn(rng.usize(1..PAGE)),
            _ => Fate::Lost,
        };
        self.with_store(self.vfs.after_power_loss(fate).into())
    }

    /// Lets the process die at the given call that changes the disk, or at once for 0.
    pub(crate) fn die_at(&self, call: u64) {
        if !self.is_dead() {
            lock(&self.inner).calls_left = Some(call);
        }
    }

    pub(crate) fn die_in_install(&self, call: u64) {
        lock(&self.inner).calls_after_install = Some(call);
    }

    pub(crate) fn cancel_crash(&self) {
        let mut inner = lock(&self.inner);
        inner.calls_left.take_if(|left| *left > 0);
        inner.calls_after_install = None;
    }

    pub(crate) fn is_dead(&self) -> bool {
        lock(&self.inner).calls_left == Some(0)
    }

    pub(crate) fn exposure(&self) -> Exposure {
        lock(&self.inner).exposure
    }

    pub(crate) fn expose(&self, change: impl FnOnce(&mut Exposure)) {
        change(&mut lock(&self.inner).exposure);
    }

    pub(crate) fn deny_descriptors(&self, calls: u64) {
        lock(&self.inner).denied_descriptors = calls;
        self.expose(|exposure| exposure.no_descriptors = true);
    }

    /// Simulates another program that fills the disk.
    pub(crate) fn fill(&self, free_bytes: u64) {
        if !self.is_dead() {
            self.vfs.leave_free(free_bytes / PAGE as u64);
            lock(&self.inner).is_limited = true;
            self.expose(|exposure| exposure.no_space = true);
        }
    }

    pub(crate) fn free_resources(&self) {
        self.vfs.set_capacity(None);
        let mut inner = lock(&self.inner);
        inner.is_limited = false;
        inner.denied_descriptors = 0;
    }

    pub(crate) fn saved(&self, group: u64) -> Option<Saved> {
        lock(&self.inner).saved.get(&group).cloned()
    }

    pub(crate) fn saved_index(&self, group: u64) -> u64 {
        self.saved(group).map_or(0, |saved| saved.index)
    }

    /// Saves a state machine atomically and durably, unless a newer one is saved. The process may die before or after that.
    pub(crate) fn save(&self, group: u64, saved: Saved) -> io::Result<()> {
        self.count_write()?;
        if saved.index >= self.saved_index(group) {
            lock(&self.inner).saved.insert(group, saved);
        }
        self.count_write()
    }

    /// Like [`Disk::save`], for a peer's snapshot.
    pub(crate) fn install(&self, group: u64, saved: Saved) -> io::Result<()> {
        let armed = lock(&self.inner).calls_after_install.take();
        armed.inspect(|call| self.die_at(*call));
        self.save(group, saved)
    }

    pub(crate) fn delete_saved(&self, group: u64) {
        lock(&self.inner).saved.remove(&group);
    }

    fn count_write(&self) -> io::Result<()> {
        lock(&self.inner)
            .on_call(CallKind::Write)
            .map_or(Ok(()), |_| Err(io::Error::other("the process is dead")))
    }
}
