//! One node's simulated disk, and the faults that can be injected into it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crashcheck_core::body::Tree;
use crashcheck_core::doubt::Doubt;
use crashcheck_core::id::{Choice, Mask, Tear};
use crashcheck_core::micro::split;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::state::View;
use fastrand::Rng;
use seawall::CreateOptions;
use seawall::vfs::mem::{CallKind, Fault, MemVfs, PAGE};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::new_store;

const SECTOR: usize = 512;
const EIO: i32 = 5;
const EMFILE: i32 = 24;
const NEVER: u64 = u64::MAX;

/// The state that the disk's fault hook reads.
struct Switches {
    /// How many more writes, syncs, renames and removals succeed before the process dies.
    calls_left: AtomicU64,
    no_descriptors: AtomicBool,
}

/// The countdown to a simulated crash, shared so that writes to the application's own store count too.
#[derive(Clone)]
pub(crate) struct Fuse(Arc<Switches>);

impl Fuse {
    pub(crate) fn die_at(&self, call: u64) {
        self.0.calls_left.store(call, Relaxed);
    }

    /// Fails if the process is dead, or dies at this write.
    pub(crate) fn count_write(&self) -> std::io::Result<()> {
        let left = self.0.calls_left.load(Relaxed);
        if left != NEVER {
            self.die_at(left.saturating_sub(1));
        }
        if left > 1 { Ok(()) } else { Err(std::io::Error::from_raw_os_error(EIO)) }
    }
}

pub(crate) struct Disk {
    pub(crate) vfs: MemVfs,
    switches: Arc<Switches>,
    /// In blocks, while the disk is limited.
    capacity: Option<u64>,
}

impl Disk {
    pub(crate) fn create(node: u64, replacement: bool) -> Self {
        let (segment_bytes, unit) = (32 << 10, SECTOR as u32);
        let vfs =
            new_store(&CreateOptions { segment_bytes, unit, replacement, ..CreateOptions::new(1, node) });
        let switches = Arc::new(Switches { calls_left: NEVER.into(), no_descriptors: false.into() });
        let disk = Self { vfs, switches, capacity: None };
        disk.attach();
        disk
    }

    /// Starts recording, and installs the fault hook. Once the process is dead, all its calls fail without effect.
    fn attach(&self) {
        use CallKind::{Create, List, Open, Remove, Rename, SyncAll, SyncData, SyncDir, Write};
        let switches = self.switches.clone();
        self.vfs.record();
        self.vfs.set_faults(Some(Arc::new(move |call| {
            let left = switches.calls_left.load(Relaxed);
            let changes = matches!(call.kind, Write | SyncData | SyncAll | SyncDir | Rename | Remove);
            let left = if changes && left != NEVER { left.saturating_sub(1) } else { left };
            switches.calls_left.store(left, Relaxed);
            let starved = switches.no_descriptors.load(Relaxed) && matches!(call.kind, Open | Create | List);
            if left == 0 { Some(Fault::Errno(EIO)) } else { starved.then_some(Fault::Errno(EMFILE)) }
        })));
    }

    /// Lets the process die at the given call that changes the disk, or at once for 0.
    pub(crate) fn die_at(&self, call: u64) {
        self.fuse().die_at(call);
    }

    pub(crate) fn fuse(&self) -> Fuse {
        Fuse(self.switches.clone())
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.switches.calls_left.load(Relaxed) == 0
    }

    /// Makes the disk usable for the next process.
    pub(crate) fn revive(&self) {
        self.die_at(NEVER);
        self.set_no_descriptors(false);
    }

    /// Keeps a random subset of what was not synced, and may tear one write. Returns whether anything was lost.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng) -> bool {
        let trace = self.vfs.take_trace();
        let tree = Tree::initial(&trace);
        let micro = split(&tree, &trace.steps, Profile::default(), Unit::Sector);
        let mut doubt = Doubt::new(tree, &trace.steps, &micro);
        for _ in &trace.steps {
            doubt.advance();
        }
        let mut view = View::new(&doubt);
        let (mut kept, percent) = (Mask::default(), rng.u8(..100));
        (0..view.order.len()).filter(|_| rng.u8(..100) < percent).for_each(|bit| kept.insert(bit));
        let kept = view.order.closure(&kept);
        // Everything that the first lost write depends on is kept, so it may be torn.
        let first_lost = (0..view.order.len()).find(|bit| !kept.has(*bit));
        let tear =
            first_lost.and_then(|bit| Some(Tear { bit, at: rng.choice(view.places(bit))?, new_first: true }));
        self.vfs = MemVfs::from_image(view.image(&Choice { kept, tear }));
        if let Some(capacity) = self.capacity {
            self.limit(capacity.max(self.vfs.leave_free(0)));
        }
        self.attach();
        first_lost.is_some()
    }

    pub(crate) fn set_no_descriptors(&self, on: bool) {
        self.switches.no_descriptors.store(on, Relaxed);
    }

    pub(crate) fn has_no_descriptors(&self) -> bool {
        self.switches.no_descriptors.load(Relaxed)
    }

    /// Simulates another program filling the disk until only `free` bytes are left.
    pub(crate) fn fill(&mut self, free: u64) {
        self.limit(self.vfs.leave_free(free / PAGE as u64));
    }

    pub(crate) fn unlimit(&mut self) {
        self.capacity = None;
        self.vfs.set_capacity(None);
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.capacity.is_some()
    }

    fn limit(&mut self, blocks: u64) {
        self.capacity = Some(blocks);
        self.vfs.set_capacity(self.capacity);
    }

    /// Zeroes a random sector among those that satisfy `is_target`. Returns whether there was one.
    pub(crate) fn zero_sector(&self, rng: &mut Rng, path: &str, is_target: impl Fn(&[u8]) -> bool) -> bool {
        let (file, bytes) = (self.vfs.open(path).unwrap(), self.vfs.read(path).unwrap());
        let targets: Vec<_> = bytes.chunks(SECTOR).zip(0..).filter(|(sector, _)| is_target(sector)).collect();
        let Some((sector, nth)) = rng.choice(targets) else { return false };
        file.write_at(&vec![0; sector.len()], nth * SECTOR as u64).unwrap();
        file.sync_data().unwrap();
        true
    }

    /// Flips a bit at a random offset whose next eight bytes satisfy `is_target`. Gives up after eight tries.
    pub(crate) fn flip(&self, rng: &mut Rng, path: &str, is_target: impl Fn([u8; 8]) -> bool) {
        let file = self.vfs.open(path).unwrap();
        let len = file.len().unwrap();
        for _ in 0..8 {
            let (at, mut bytes) = (rng.u64(..len), [0; 8]);
            file.read_at(&mut bytes, at).unwrap();
            if is_target(bytes) {
                file.write_at(&[bytes[0] ^ (1 << rng.u8(..8))], at).unwrap();
                return file.sync_data().unwrap();
            }
        }
    }
}
