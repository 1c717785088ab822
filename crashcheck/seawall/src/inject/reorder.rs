//! Injected bugs that reorder file operations: a call returns at once, and is made after some later ones.

use std::cell::{Cell, RefCell};

use super::{Bug, Site};

thread_local! {
    static POSTPONED: RefCell<Vec<Box<dyn FnOnce()>>> = const { RefCell::new(Vec::new()) };
    /// Whether a recovery has begun and not yet reached its commit point.
    static IS_RECOVERING: Cell<bool> = const { Cell::new(false) };
}

/// When a call is made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// After the postponed calls.
    InTurn,
    /// Later.
    Postponed,
    /// Before the postponed calls.
    Overtakes,
    /// Before the postponed calls, which follow at once.
    OvertakesLast,
}

/// When the call at `site` is made with this bug.
pub(super) fn order(bug: Bug, site: Site) -> Order {
    use Bug::{EvidenceAfterAct, HighWaterTooEarly, RecycledBeforeCarry, ResealedBeforeCarry};
    let has_postponed = || POSTPONED.with_borrow(|calls| !calls.is_empty());
    let commits = site.is("recovery/apply.rs", "replace", "sync_data");
    IS_RECOVERING.set(IS_RECOVERING.get() && !commits);
    let reseals = || site.is("recovery/apply/old_segments.rs", "reseal", site.call);
    let is_high_water = site.is_in("metadata/highwater.rs");
    match bug {
        HighWaterTooEarly if site.is("log.rs", "rotate", "sync_data") => Order::Postponed,
        HighWaterTooEarly if is_high_water && site.call == "write_at" => Order::Overtakes,
        HighWaterTooEarly if is_high_water => Order::OvertakesLast,
        ResealedBeforeCarry | RecycledBeforeCarry if commits || is_high_water && has_postponed() => {
            Order::Postponed
        }
        RecycledBeforeCarry if reseals() && has_postponed() => Order::Postponed,
        RecycledBeforeCarry if site.is_in("log/segments") => Order::Overtakes,
        ResealedBeforeCarry | EvidenceAfterAct if reseals() && site.call == "sync_all" => {
            Order::OvertakesLast
        }
        ResealedBeforeCarry if reseals() => Order::Overtakes,
        EvidenceAfterAct if site.is("metadata/audit_log.rs", "write", site.call) && IS_RECOVERING.get() => {
            Order::Postponed
        }
        EvidenceAfterAct if ["recovery/", "log", "metadata/"].iter().any(|dir| site.is_in(dir)) => {
            Order::Overtakes
        }
        _ => Order::InTurn,
    }
}

pub(super) fn postpone(call: impl FnOnce() + 'static) {
    POSTPONED.with_borrow_mut(|calls| calls.push(Box::new(call)));
}

/// Makes the postponed calls.
pub(super) fn catch_up() {
    POSTPONED.take().into_iter().for_each(|call| call());
}

/// Notes that an open has taken the store's lock.
pub(super) fn begin_recovery() {
    catch_up();
    IS_RECOVERING.set(true);
}

/// Notes a directory listing. An open makes one after its recovery, so no call stays postponed when it returns.
pub(super) fn note_listing() {
    if !IS_RECOVERING.get() {
        catch_up();
    }
}
