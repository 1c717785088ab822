//! The interface to the system under test: recover from a disk image and check the result.
//!
//! A subject must be deterministic: the same image gives the same result and trace, on any thread and in any order. The
//! subject owns its history, and uses a [`Cut`] to determine what was issued and acknowledged before the crash.

use std::hash::Hash;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::image::Image;
use crate::trace::{Cut, Trace};

/// The property that a panic violates: recovery must handle arbitrary bytes.
pub const TOTAL: &str = "P22";

/// A system under test, together with the oracle that checks it.
pub trait Subject: Sync {
    /// One executed workload, with its history and trace.
    type Run: Sync;

    /// The state that a completed recovery exposes to the application. Equal hashes must mean equal states.
    type Exposed: Hash;

    /// Returns a run's trace.
    fn trace<'a>(&self, run: &'a Self::Run) -> &'a Trace;

    /// Returns a key for the history at `cut`, used to deduplicate states. Equal keys must mean equal histories, also
    /// across runs, and the key may change only at a mark. The default, the number of marks, suffices if runs differ
    /// only in length.
    fn history_key(&self, _run: &Self::Run, cut: Cut) -> u64 {
        cut.marks as u64
    }

    /// Returns the first crash point to explore. Override this to skip a prefix that another run already covers.
    fn first_cut(&self, _run: &Self::Run) -> usize {
        0
    }

    /// Runs the unmodified recovery on `image` and checks the result against the history up to `cut`.
    ///
    /// If an earlier recovery completed just before this crash, `exposed` is its result, and this one must match it. If
    /// `record` is set, also returns the trace of the recovery, up to the point where it exposed its result.
    ///
    /// A panic is caught and counts as a violation of [`TOTAL`].
    fn check(
        &self,
        run: &Self::Run,
        cut: Cut,
        image: Image,
        exposed: Option<&Self::Exposed>,
        record: bool,
    ) -> Checked<Self::Exposed>;
}

/// Calls [`Subject::check`], turns a panic into a violation, and sets the recovery trace's initial tree to `image`.
pub(crate) fn judge<S: Subject>(
    subject: &S,
    run: &S::Run,
    cut: Cut,
    image: Image,
    exposed: Option<&S::Exposed>,
    record: bool,
) -> Checked<S::Exposed> {
    let initial = if record { image.clone() } else { Image::default() };
    match catch_unwind(AssertUnwindSafe(|| subject.check(run, cut, image, exposed, record))) {
        Ok(checked) => Checked { trace: checked.trace.map(|trace| Trace { initial, ..trace }), ..checked },
        Err(cause) => {
            let text = cause.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| cause.downcast_ref::<&str>().copied()).unwrap_or("no message");
            let text = format!("recovery panicked: {text}");
            let violation = Violation { property: TOTAL, silent: false, false_alarm: false, text };
            Checked { violations: vec![violation], trace: None, exposed: None }
        }
    }
}

/// The result of checking one state.
#[derive(Clone, Debug)]
pub struct Checked<E> {
    /// The violated properties; empty if the state passed.
    pub violations: Vec<Violation>,
    /// The recovery's trace, if requested. Its `initial` tree may be left empty.
    pub trace: Option<Trace>,
    /// The recovered state; `None` if recovery refused to open the store.
    pub exposed: Option<E>,
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property's name, such as `"P1"`.
    pub property: &'static str,
    /// Whether the application would not have noticed the violation.
    pub silent: bool,
    /// Whether the system reported a fault that did not occur.
    pub false_alarm: bool,
    /// A description of the expected and actual results.
    pub text: String,
}
