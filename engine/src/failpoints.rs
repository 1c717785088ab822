//! Failpoints, through which the checker injects bugs to show that it would find them.
//!
//! A failpoint is a statement that compiles to nothing without the feature `failpoints`, so the engine never depends on one.
//! With that feature or `mem`, the simulators shrink the [capacities](capacity), so that small stores overflow them.

use std::ops::RangeInclusive;

/// `failpoint!(Bug, action)` runs the action if that bug is enabled, and `failpoint!(Bug, let name = value)` replaces a
/// local variable. `A | B` matches either bug, and `Bug if condition` also requires the condition.
macro_rules! failpoint {
    ($($bug:ident)|+ $(if $condition:expr)?, let $name:ident = $value:expr) => {
        #[cfg(feature = "failpoints")]
        let $name = if ($($crate::failpoints::is_enabled(stringify!($bug)))||+) $(&& $condition)? { $value } else { $name };
    };
    ($($bug:ident)|+ $(if $condition:expr)?, $action:expr) => {
        #[cfg(feature = "failpoints")]
        if ($($crate::failpoints::is_enabled(stringify!($bug)))||+) $(&& $condition)? {
            $action;
        };
    };
}

#[cfg(feature = "failpoints")]
thread_local! {
    static ENABLED: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}

#[cfg(any(feature = "failpoints", feature = "mem"))]
thread_local! {
    static CAPACITY_SEED: std::cell::Cell<Option<u64>> = const { std::cell::Cell::new(None) };
}

/// Enables the failpoints of one bug, or of none, in this thread.
#[cfg(feature = "failpoints")]
pub fn enable_failpoints(bug: Option<&'static str>) {
    ENABLED.set(bug);
}

#[cfg(feature = "failpoints")]
pub(crate) fn is_enabled(bug: &str) -> bool {
    ENABLED.get() == Some(bug)
}

/// Makes a seed choose the capacities in this thread, or restores their real values.
#[cfg(any(feature = "failpoints", feature = "mem"))]
pub fn shrink_capacities(seed: Option<u64>) {
    CAPACITY_SEED.set(seed);
}

/// The size of an internal list, buffer, round or pause, which is the end of `range`.
///
/// A seed shrinks three quarters of all capacities to between one and four times the start of their range.
#[inline]
pub(crate) fn capacity(_name: &str, range: RangeInclusive<usize>) -> usize {
    #[cfg(any(feature = "failpoints", feature = "mem"))]
    if let Some(seed) = CAPACITY_SEED.get() {
        let mut hasher = crc32fast::Hasher::new_with_initial(seed as u32);
        hasher.update(_name.as_bytes());
        let drawn = (u64::from(hasher.finalize()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize;
        if !drawn.is_multiple_of(4) {
            let least = *range.start();
            return (least + drawn / 4 % (3 * least + 1)).min(*range.end());
        }
    }
    *range.end()
}
