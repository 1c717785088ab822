//! Failpoints, through which the checker injects bugs to show that it would find them.
//!
//! A failpoint is a statement that compiles to nothing without the feature `failpoints`, so the engine never depends on one.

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

/// Enables the failpoints of one bug, or of none, in this thread.
#[cfg(feature = "failpoints")]
pub fn enable_failpoints(bug: Option<&'static str>) {
    ENABLED.set(bug);
}

#[cfg(feature = "failpoints")]
pub(crate) fn is_enabled(bug: &str) -> bool {
    ENABLED.get() == Some(bug)
}
