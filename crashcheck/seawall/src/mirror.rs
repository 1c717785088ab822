//! Test cases for a mirrored store (P32 to P34).
//!
//! Both members are on one simulated disk, whose strictest profile does not order writes between them. Its crash states
//! therefore combine any crash state of one member with any of the other. The expected states come from running the
//! same operations on an unmirrored store.

use crashcheck_core::subject::Violation;
use seawall::{MirrorMode, Side};

use crate::panics::quiet_result;
#[doc(hidden)]
pub use crate::violation::counted_as;
use crate::violation::{Judged, p22};

mod crashes;
mod member_dir;
mod member_faults;
mod rollback;
mod single_error;
mod workload;

use crashes::{Crashes, MemberFailure};
use member_faults::{MemberCorruption, MemberFault};
use rollback::Resync;

const MODES: [MirrorMode; 3] = [MirrorMode::Both, MirrorMode::Either, MirrorMode::Standby];

/// The `gate` size runs one failing-call case in this many.
pub const STRIDE: usize = 53;

/// One test case.
#[derive(Clone, Debug)]
pub struct Case {
    mode: MirrorMode,
    side: Side,
    what: CaseKind,
}

#[derive(Clone, Debug)]
enum CaseKind {
    MemberFault(MemberFault),
    Corruption(MemberCorruption),
    Crashes(Crashes),
    FailsOnce(usize),
    Rollback(Resync),
}

/// Returns the cases, with the cheapest kinds first. Failing calls and corrupt sectors are sampled by `stride`, with a
/// different offset for each mode and member.
#[must_use]
pub fn cases(stride: usize) -> Vec<Case> {
    let pairs = || MODES.into_iter().flat_map(|mode| Side::BOTH.map(|side| (mode, side))).enumerate();
    let mut all = failing_once();
    let mut add = |each: &dyn Fn(usize, MirrorMode, Side) -> Vec<CaseKind>| {
        for (n, (mode, side)) in pairs() {
            all.extend(each(n * stride / 6, mode, side).into_iter().map(|what| Case { mode, side, what }));
        }
    };
    add(&|_, _, _| MemberFault::ALL.map(CaseKind::MemberFault).into());
    add(&|_, _, side| {
        (side == Side::First).then_some(CaseKind::Crashes(Crashes::Calm)).into_iter().collect()
    });
    add(&|first, _, _| {
        MemberCorruption::all()
            .skip(first / 4)
            .step_by(stride.div_ceil(4))
            .map(CaseKind::Corruption)
            .collect()
    });
    add(&|first, mode, side| {
        let failing = (0..crashes::calls(mode, side))
            .flat_map(|call| MemberFailure::ALL.map(|trouble| (trouble, call)));
        let failing = failing.skip(first).step_by(stride).enumerate();
        failing
            .map(|(n, (trouble, call))| {
                CaseKind::Crashes(Crashes::Failing { trouble, call, to_the_end: n % 32 == 8 })
            })
            .collect()
    });
    add(&|first, _, side| {
        let nested =
            (first / 4..workload::OPERATIONS).step_by(stride.div_ceil(4)).filter(|_| side == Side::First);
        nested.map(|operation| CaseKind::Crashes(Crashes::Nested { operation })).collect()
    });
    all.extend(resync_crashes());
    all
}

/// Returns the cases in which each call fails in turn, and a last one in which none does.
#[must_use]
pub fn failing_once() -> Vec<Case> {
    let calls = 0..=single_error::judge(usize::MAX).unwrap_or(0);
    calls
        .map(|call| Case { mode: MirrorMode::Both, side: Side::Second, what: CaseKind::FailsOnce(call) })
        .collect()
}

/// Returns the cases that crash a resync and its rollback.
pub(crate) fn resync_crashes() -> Vec<Case> {
    [Resync::DiskFull, Resync::Behind, Resync::Restarted]
        .map(|resync| Case { mode: MirrorMode::Both, side: Side::Second, what: CaseKind::Rollback(resync) })
        .into()
}

impl Case {
    /// Returns the number of states checked and the violations. With `hurry`, it stops at the first violation.
    #[must_use]
    pub fn run(&self, hurry: bool) -> (u64, Vec<Violation>) {
        let Self { mode, side, what } = self;
        let one = |judged: Judged| (1, judged.err().into_iter().collect());
        let run = || match what {
            CaseKind::MemberFault(mishap) => one(mishap.judge(*mode, *side)),
            CaseKind::FailsOnce(call) => one(single_error::judge(*call).map(drop)),
            CaseKind::Corruption(corruption) => one(corruption.judge(*mode, *side)),
            CaseKind::Rollback(resync) => resync.judge().unwrap_or_else(|wrong| one(Err(wrong))),
            CaseKind::Crashes(crashes) => {
                crashes.judge(*mode, *side, hurry).unwrap_or_else(|wrong| one(Err(wrong)))
            }
        };
        let (states, mut wrong) = quiet_result(run).unwrap_or_else(|panic| one(Err(p22(&panic))));
        wrong
            .iter_mut()
            .for_each(|wrong| wrong.text.insert_str(0, &format!("{mode:?}, {side} side, {what:?}: ")));
        (states, wrong)
    }
}
