//! The simulated disks of a scenario, and the hook that sees each of their calls.
//!
//! The hook counts bytes for [`cost`](super::cost) and pauses the caller for [`overlap`](super::overlap). Calls of the
//! overlapping reader are neither counted nor paused.

use std::sync::{Arc, Mutex, MutexGuard};

use crashcheck_core::disk::{Call, CallKind, Disk, Fault};

use super::cost::Cost;
use super::overlap::{self, Pause};

/// The length of every segment until it is closed or rewritten. It has room for the state of about thirty groups.
pub(super) const SEGMENT_BYTES: u64 = 64 << 10;

/// One directory, or the two of a mirror.
pub(super) struct Disks {
    pub disk: Disk,
    pub dirs: Vec<String>,
    hook: Arc<Mutex<Hook>>,
}

#[derive(Default)]
struct Hook {
    costs: [Cost; 2],
    pause: Option<Pause>,
}

fn lock(hook: &Mutex<Hook>) -> MutexGuard<'_, Hook> {
    hook.lock().expect("the hook does not panic")
}

impl Disks {
    pub(super) fn new(disk: &Disk, dirs: &[String]) -> Self {
        let disks = Self { disk: disk.clone(), dirs: dirs.to_vec(), hook: Arc::default() };
        let hook = disks.hook.clone();
        let dirs = dirs.to_vec();
        // A file that was deleted has no path, and counts for the first directory.
        let member = move |call: &Call| dirs.iter().position(|dir| call.path.starts_with(dir)).unwrap_or(0);
        let own = disk.clone();
        disk.set_faults(Some(Arc::new(move |call: &Call| on_call(&hook, &own, member(call), call))));
        disks
    }

    /// What was read and written on each disk since the last call.
    pub(super) fn take_costs(&self) -> [Cost; 2] {
        std::mem::take(&mut lock(&self.hook).costs)
    }

    pub(super) fn set_pause(&self, pause: Option<Pause>) {
        lock(&self.hook).pause = pause;
    }

    /// The total length of the files whose path contains `part`, on the disk that has most.
    pub(super) fn bytes_in(&self, part: &str) -> u64 {
        let files = self.disk.image().files;
        let total = |dir: &String| {
            files
                .iter()
                .filter(|(path, _)| path.starts_with(dir) && path.contains(part))
                .map(|(_, file)| file.len)
                .sum()
        };
        self.dirs.iter().map(total).max().unwrap_or(0)
    }
}

impl Drop for Disks {
    /// Removes the hook. It holds a clone of the disk, so neither would be freed otherwise.
    fn drop(&mut self) {
        self.disk.set_faults(None);
    }
}

/// The bytes that a read of a segment returns. A read-ahead asks for more than the file has.
fn segment_read(disk: &Disk, call: &Call) -> u64 {
    let asked = call.bytes as u64;
    if call.offset + asked < SEGMENT_BYTES {
        return asked;
    }
    let len = disk.image().files.get(&call.path).map_or(SEGMENT_BYTES, |file| file.len);
    asked.min(len.saturating_sub(call.offset))
}

fn on_call(hook: &Mutex<Hook>, disk: &Disk, member: usize, call: &Call) -> Option<Fault> {
    if let Some(reader) = overlap::current_reader() {
        return reader.fault(member, call);
    }
    let mut hook = lock(hook);
    let cost = &mut hook.costs[member];
    let bytes = call.bytes as u64;
    match call.kind {
        CallKind::Read if call.path.ends_with(".seg") => cost.read += segment_read(disk, call),
        CallKind::Read => cost.read += bytes,
        CallKind::Write if call.path.contains("/spare-") => cost.zero_filled += bytes,
        CallKind::Write => cost.written += bytes,
        _ => {}
    }
    hook.pause.take_if(|pause| !pause.before(call.kind));
    None
}
