//! A node's simulated disk, and the faults that can be injected into it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crashcheck_core::body::Tree;
use crashcheck_core::doubt::Doubt;
use crashcheck_core::id::{Choice, Mask};
use crashcheck_core::micro::split;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::state::View;
use seawall::vfs::mem::{CallKind, Fault, MemVfs, Op, PAGE};
use seawall::{CreateOptions, Engine};

use crate::cluster::history::{Event, History};

pub(crate) const SEGMENT_BYTES: u64 = 32 << 10;
const UNLIMITED_PAGES: u64 = 1 << 30;
const EMFILE: i32 = 24;

pub(crate) struct Disk {
    pub(crate) vfs: MemVfs,
    capacity: Option<u64>,
}

impl Disk {
    pub(crate) fn create(node: u64) -> seawall::Result<Self> {
        let vfs = MemVfs::new();
        let options =
            CreateOptions { segment_bytes: SEGMENT_BYTES, unit: 512, ..CreateOptions::new(1, node) };
        Engine::create_in(&vfs, &options)?;
        vfs.record();
        Ok(Self { vfs, capacity: None })
    }

    /// Marks the moment from which the node is cut off. A crash may be placed anywhere after it.
    pub(crate) fn mark_isolated(&self) {
        self.vfs.mark(0);
    }

    /// Replaces the disk with what a crash at a random call since [`Disk::mark_isolated`] leaves. A power loss also
    /// drops a random part of what was not synced, and a kill drops nothing.
    pub(crate) fn crash(&mut self, power_loss: bool, history: &History) {
        let trace = self.vfs.take_trace();
        let isolated = trace.steps.iter().position(|step| matches!(step.op, Op::Mark(0))).unwrap();
        let steps = &trace.steps[..=history.random(isolated as u64..trace.steps.len() as u64) as usize];
        let tree = Tree::initial(&trace);
        let micro = split(&tree, steps, Profile::PosixStrict, Unit::Sector);
        let mut doubt = Doubt::new(tree, steps, &micro);
        for _ in steps {
            doubt.advance();
        }
        let (mut view, mut lost) = (View::new(&doubt), Mask::default());
        for bit in (0..view.order.len()).filter(|_| power_loss && history.one_in(2)) {
            lost.insert(bit);
        }
        history.count(if power_loss { Event::PowerLoss } else { Event::Kill });
        if !lost.is_empty() {
            history.count(Event::UnsyncedDataLost);
        }
        let kept = view.order.without(&lost);
        self.vfs = MemVfs::from_image(view.image(&Choice { kept, tear: None }));
        self.vfs.set_capacity(self.capacity);
        self.vfs.record();
    }

    /// Leaves only `free_bytes` of free space, or removes the limit.
    pub(crate) fn limit(&mut self, free_bytes: Option<u64>) {
        self.vfs.set_capacity(Some(UNLIMITED_PAGES));
        let used = UNLIMITED_PAGES - self.vfs.available_space().unwrap() / PAGE as u64;
        self.capacity = free_bytes.map(|bytes| used + bytes / PAGE as u64);
        self.vfs.set_capacity(self.capacity);
    }

    /// Fails the next `calls` attempts to get a file descriptor.
    pub(crate) fn deny_descriptors(&self, calls: u64, history: &History) {
        let (seen, history) = (AtomicU64::new(0), history.clone());
        self.vfs.set_faults(Some(Arc::new(move |call| {
            let opens = matches!(call.kind, CallKind::Open | CallKind::Create | CallKind::List);
            (opens && seen.fetch_add(1, Ordering::Relaxed) < calls).then(|| {
                history.count(Event::NoDescriptor);
                Fault::Errno(EMFILE)
            })
        })));
    }

    /// Flips one bit in each file with this extension, at the offset that `find` returns for its bytes.
    pub(crate) fn flip_bit(&self, extension: &str, find: impl Fn(&[u8]) -> Option<usize>, history: &History) {
        for (path, content) in self.vfs.image().files.iter().filter(|(path, _)| path.ends_with(extension)) {
            let bytes = content.to_bytes();
            if let Some(at) = find(&bytes) {
                let file = crashcheck_core::disk::Disk::open(&self.vfs, path).unwrap();
                file.write_at(&[bytes[at] ^ (1 << history.random(0..8))], at as u64).unwrap();
                file.sync_data().unwrap();
            }
        }
    }
}
