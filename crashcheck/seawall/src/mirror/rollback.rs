//! Cuts the power during the second member's resync and during its rollback, with the first member lost (P34).
//!
//! However unsynced writes are reordered, the survivor must open with its previous state or with the new one.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use crashcheck_core::choices::Bounds;
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::subject::{Checked, Subject, Violation};
use crashcheck_core::trace::{Cut, Trace};
use seawall::vfs::mem::{Call, CallKind, Image, MemVfs, PAGE};
use seawall::{Error, MirrorMode, Side};

use super::member_faults::{HALF, outage, paired};
use super::workload::{OPERATIONS, STATES, open, open_calmly, replaced, side_of};
use crate::options::create_options;
use crate::violation::{Judged, holds, must};

const MODE: MirrorMode = MirrorMode::Both;

/// The circumstances of the resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resync {
    /// The member missed half of the operations, so most files differ.
    Behind,
    /// The process was killed, so most files are equal.
    Restarted,
    /// The member is behind, and its disk cannot hold both states. It may give up the previous one and refuse to open.
    DiskFull,
}

/// The second member on its own, as the system under test.
struct Survivor {
    resync: Resync,
    has_failed: AtomicBool,
}

impl Survivor {
    fn open(&self, disk: &MemVfs) -> Judged {
        let (engine, _) = match open(disk, MODE, Some(Side::Second)) {
            Err(Error::Mirror { .. }) if self.resync == Resync::DiskFull => return Ok(()),
            opened => must("open the survivor", opened)?,
        };
        let allowed = [self.resync.operations_before(), OPERATIONS].map(|n| STATES[n].clone());
        holds(&engine, &allowed, "P34", "on the survivor").map(drop)
    }
}

impl Subject for Survivor {
    type Run = Trace;
    type Exposed = ();

    fn trace<'a>(&self, trace: &'a Trace) -> &'a Trace {
        trace
    }

    fn check(&self, _: &Trace, _: Cut, image: Image, _: Option<&()>, _: bool) -> Checked<()> {
        let violation = self.open(&replaced(&image, Side::First, &Image::default())).err();
        self.has_failed.fetch_or(violation.is_some(), Relaxed);
        Checked { violations: violation.into_iter().collect(), trace: None, exposed: None }
    }
}

impl Resync {
    fn operations_before(self) -> usize {
        if self == Self::Restarted { OPERATIONS } else { HALF }
    }

    /// Returns the trace of the resync, and the disk's contents before each change of a file's length.
    fn record(self) -> Judged<(Trace, Vec<Image>)> {
        let (disk, mut engine) = paired(&create_options(512), MODE, self.operations_before())?;
        if self == Self::Restarted {
            drop(engine);
            engine = open_calmly(&disk, MODE)?;
        } else {
            outage(&disk, &engine, Side::Second)?;
        }
        if self == Self::DiskFull {
            let first = side_of(&disk.image(), Side::First);
            let pages: u64 = first.files.values().map(|file| file.len.div_ceil(PAGE as u64)).sum();
            disk.set_capacity(Some(2 * pages + 8)); // The members share the simulated disk.
        }
        let images = Arc::new(Mutex::new(Vec::new()));
        let (seen, watched) = (images.clone(), disk.clone());
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            seen.lock().unwrap().extend((call.kind == CallKind::SetLen).then(|| watched.image()));
            None
        })));
        disk.record();
        let resynced = engine.resync();
        disk.set_faults(None);
        must("resync", resynced)?;
        // Once the resync has returned, only the new state is acceptable.
        let alone = replaced(&disk.durable_image(), Side::First, &Image::default());
        let (survivor, _) = must("open after the resync", open(&alone, MODE, Some(Side::Second)))?;
        holds(&survivor, &STATES[OPERATIONS..], "P34", "after the resync")?;
        Ok((disk.take_trace(), std::mem::take(&mut images.lock().unwrap())))
    }

    /// Returns the number of states checked and the first violation.
    pub(super) fn judge(self) -> Judged<(u64, Vec<Violation>)> {
        let (trace, images) = self.record()?;
        let survivor = Survivor { resync: self, has_failed: false.into() };
        let bounds = Bounds { max_subset_units: 4, omissions: 1, ..Bounds::default() };
        let mut sink = Sink { stop: Some(&survivor.has_failed), ..Sink::new(0, 0) };
        explore(&survivor, &trace, &bounds, &mut sink);
        // A resync extends each file by a byte, restores its length, and finally sets the new length. Take the images
        // in which a file is extended, so that the rollback also has to truncate it.
        for image in images.iter().skip(1).step_by(3) {
            let disk = replaced(image, Side::First, &Image::default());
            disk.record();
            survivor.open(&disk)?;
            explore(&survivor, &disk.take_trace(), &bounds, &mut sink);
        }
        Ok((sink.counters.distinct, sink.findings.into_iter().map(|(_, violation)| violation).collect()))
    }
}
