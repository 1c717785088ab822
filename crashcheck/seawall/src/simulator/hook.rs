//! Sees each of the engine's system calls, and fails it or crashes the machine there.
//!
//! A crash in the middle of a call takes a copy of the disk. The engine then finishes that call on the old disk, which is
//! thrown away together with the call's result.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash};

use crashcheck_core::disk::{Call, CallKind, Disk, Fate, Fault, SyncFailure};
use crashcheck_core::image::PAGE;

use super::step::{Calls, Effect, Failure, FileKind, Outage};
use crate::random::Random;

const EIO: i32 = 5;
const EMFILE: i32 = 24;
const ENOSPC: i32 = 28;
/// The most copies that one [`Effect::PowerLossAtEach`] takes.
const MAX_BRANCHES: usize = 12;

/// An [`Interrupt`](super::step::Step::Interrupt) that waits for its call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trap {
    pub calls: Calls,
    pub file: Option<FileKind>,
    pub skipped: u8,
    pub effect: Effect,
    /// The number of copies that it has taken.
    pub branches: usize,
}

/// What the hook did during one call of the engine.
#[derive(Default)]
pub(super) struct Incidents {
    /// The trap that was hit, and its system call.
    pub hit: Option<(Effect, Call)>,
    /// The directories in which a call has failed.
    pub failed_in: BTreeSet<String>,
    pub lacked_space: bool,
    pub lacked_descriptor: bool,
    /// Whether the trap has returned `EIO`, because its own failure does not apply to the call.
    pub got_eio: bool,
    /// The disk as a crash left it.
    pub crashed: Option<Disk>,
    /// The disks that a power loss before these calls would have left.
    pub branches: Vec<(Call, Disk)>,
}

#[derive(Default)]
pub(super) struct Hook {
    pub disk: Disk,
    /// Unset while the simulator itself uses the disk.
    pub is_on: bool,
    pub trap: Option<Trap>,
    /// The directory whose disk is failing.
    pub outage: Option<(String, Outage)>,
    /// The directory in which a failed sync may lose names that stay visible. The fault model excludes that for mirrors.
    pub loses_names: Option<String>,
    /// Whether such a sync has failed.
    pub has_lost_names: bool,
    /// Whether the disk had an unreadable sector when the engine was called.
    pub has_bad_sector: bool,
    pub incidents: Incidents,
    /// Covers every call so far.
    pub digest: DefaultHasher,
}

impl Hook {
    pub(super) fn on_call(&mut self, call: &Call) -> Option<Fault> {
        if !self.is_on || self.incidents.crashed.is_some() {
            return None;
        }
        (call.kind, &call.path, call.offset, call.bytes).hash(&mut self.digest);
        let fault = self.spring_trap(call).or_else(|| self.outage_fault(call));
        // A short write can end inside a bad sector, which the disk then cannot complete.
        let is_short =
            matches!(fault, Some(Fault::ShortWrite(_) | Fault::ShortRead(_))) && self.has_bad_sector;
        if is_short || matches!(fault, Some(Fault::Errno(_) | Fault::FailSync(_))) {
            self.incidents.failed_in.insert(top_directory(call).to_owned());
        }
        self.has_lost_names |= call.kind == CallKind::SyncDir && matches!(fault, Some(Fault::FailSync(_)));
        self.incidents.lacked_space |= fault == Some(Fault::Errno(ENOSPC));
        self.incidents.lacked_descriptor |= fault == Some(Fault::Errno(EMFILE));
        fault
    }

    fn spring_trap(&mut self, call: &Call) -> Option<Fault> {
        let trap = self.trap.as_mut().filter(|trap| trap.matches(call))?;
        if trap.skipped > 0 {
            trap.skipped -= 1;
            return None;
        }
        let trap = self.trap.take()?;
        self.incidents.hit.get_or_insert_with(|| (trap.effect, call.clone()));
        match trap.effect {
            Effect::Fail(failure) => {
                let fault = self.fault(failure, call);
                self.incidents.got_eio = fault == Fault::Errno(EIO);
                return Some(fault);
            }
            Effect::Kill => self.incidents.crashed = Some(self.disk.after_kill()),
            Effect::PowerLoss { seed } => self.incidents.crashed = Some(lose_power(&self.disk, seed)),
            Effect::PowerLossAtEach { seed } => {
                self.incidents.branches.push((call.clone(), lose_power(&self.disk, seed)));
                let effect = Effect::PowerLossAtEach { seed: seed.wrapping_add(1) };
                let branches = trap.branches + 1;
                self.trap = (branches < MAX_BRANCHES).then_some(Trap { effect, branches, ..trap });
            }
        }
        None
    }

    fn fault(&self, failure: Failure, call: &Call) -> Fault {
        use CallKind::{Create, CreateDir, List, Open, Read, SyncAll, SyncData, SyncDir, Write};
        let may_lose = matches!(call.kind, SyncData | SyncAll)
            || call.kind == SyncDir && self.loses_names.as_deref() == Some(top_directory(call));
        match (failure, call.kind) {
            (Failure::KeptClean, _) if may_lose => Fault::FailSync(SyncFailure::KeptClean),
            (Failure::Reverted, _) if may_lose => Fault::FailSync(SyncFailure::Reverted),
            (Failure::Partial, _) if may_lose => Fault::FailSync(SyncFailure::Partial),
            (Failure::NoSpace, Create | CreateDir | Write) => Fault::Errno(ENOSPC),
            (Failure::NoDescriptors, Create | Open | List) => Fault::Errno(EMFILE),
            (Failure::Short, Write) => Fault::ShortWrite(call.bytes.div_ceil(3)),
            (Failure::Short, Read) => Fault::ShortRead(call.bytes.div_ceil(3)),
            _ => Fault::Errno(EIO),
        }
    }

    fn outage_fault(&self, call: &Call) -> Option<Fault> {
        let (_, outage) = self.outage.as_ref().filter(|(dir, _)| dir == top_directory(call))?;
        outage.fault(call)
    }
}

impl Outage {
    /// What a call on the failing disk gets.
    pub(super) fn fault(self, call: &Call) -> Option<Fault> {
        match (self, call.kind) {
            (Outage::Dead, _) => Some(Fault::Errno(EIO)),
            (Outage::Full, CallKind::Write | CallKind::Create) => Some(Fault::Errno(ENOSPC)),
            (Outage::LosesWrites, CallKind::SyncData | CallKind::SyncAll) => {
                Some(Fault::FailSync(SyncFailure::KeptClean))
            }
            _ => None,
        }
    }
}

impl Trap {
    fn matches(&self, call: &Call) -> bool {
        use CallKind::{
            Create, CreateDir, List, Open, Remove, Rename, SetLen, SyncAll, SyncData, SyncDir, Write,
        };
        let is_of_class = match call.kind {
            kind if self.calls == Calls::Opens => matches!(kind, Create | Open | List),
            SyncData | SyncAll | SyncDir => self.calls != Calls::Reads,
            Create | CreateDir | Rename | Remove | Write | SetLen => self.calls == Calls::Changes,
            _ => self.calls == Calls::Reads,
        };
        is_of_class && self.file.is_none_or(|kind| kind == FileKind::of(&call.path))
    }
}

fn top_directory(call: &Call) -> &str {
    call.path.split('/').next().unwrap_or_default()
}

/// Returns the disk after a power loss. Seed 0 loses every unsynced change.
pub(super) fn lose_power(disk: &Disk, seed: u8) -> Disk {
    let mut random = Random::new(seed.into());
    let percent_kept = [0, 50, 85, 25][usize::from(seed % 4)];
    disk.after_power_loss(|| {
        if random.below(100) < percent_kept {
            Fate::Kept
        } else if percent_kept > 0 && random.below(4) == 0 {
            Fate::Torn(random.index(PAGE))
        } else {
            Fate::Lost
        }
    })
}
