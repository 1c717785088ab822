//! The `record` step, which changes application records, optionally on a full disk or while a call fails.
//!
//! A store's first record also replaces the identity file, so these faults reach that too.

use seawall::Feature;
use seawall::vfs::mem::{CallKind, Fault, SyncFailure};
use seawall_testkit::faults::Inject;

use super::App;
use super::faults::EIO;
use crate::step::{GROUPS, Step};

pub(super) const SYNCS: &[CallKind] = &[CallKind::SyncData, CallKind::SyncAll, CallKind::SyncDir];
pub(super) const CHANGING: &[CallKind] = &[
    CallKind::Remove,
    CallKind::Create,
    CallKind::Write,
    CallKind::SyncAll,
    CallKind::Rename,
    CallKind::SyncDir,
    CallKind::SyncData,
];

impl App {
    /// The salt's low four bits select the group and the variant. Salts 112 to 127 fill the disk, 128 to 191 make a call
    /// fail, and higher ones an fsync.
    pub(super) fn change_records(&mut self, step: Step) {
        let Step { kind, salt } = step;
        match salt {
            112..128 if !self.is_damaged() => return self.overwrite_on_full_disk(salt),
            0..128 => return self.without_needless_feature(step),
            128..192 => self.arm((salt & 7).into(), CHANGING, Fault::Errno(EIO)),
            _ => {
                let failures = [SyncFailure::KeptClean, SyncFailure::Reverted];
                self.arm((salt & 3).into(), SYNCS, Fault::FailSync(failures[usize::from(salt >> 2 & 1)]));
            }
        }
        self.faulty = true;
        // Only valid batches: an invalid one may fail with the injected error before it is validated.
        self.planned(Step::new(kind, salt >> 3 & 7));
        self.go_on();
    }

    /// Runs the step, and checks that refused batches do not enable the format feature.
    fn without_needless_feature(&mut self, step: Step) {
        let has_feature = |app: &Self| app.engine().has_feature(Feature::ApplicationRecords);
        let (had_feature, issued) = (has_feature(self), self.history.now().issued);
        self.planned(step);
        if has_feature(self) && !had_feature && self.history.now().issued == issued {
            self.fault("P4", "a refused record enabled the format feature".into());
        }
    }

    /// Checks that a record can be overwritten on a full disk, as a vote can (P17), for more than one segment.
    fn overwrite_on_full_disk(&mut self, salt: u8) {
        let put = |app: &mut Self| {
            let act = app.plan(0, |planner| planner.put_record(GROUPS[usize::from(salt & 1)], 0, 30));
            app.batch(vec![act])
        };
        if !put(self) {
            return self.go_on();
        }
        self.faulty = true;
        self.maintain(0);
        self.disk.0.leave_free(0);
        for _ in 0..4 * self.stretch {
            if self.works() && !put(self) {
                self.fault("P17", "a record could not be overwritten on a full disk".into());
            }
        }
        self.disk.0.set_capacity(None);
        self.go_on();
    }
}
