//! The HTML and JUnit reports of a run that ended without a result.

use maud::{DOCTYPE, html};
use quick_junit::{NonSuccessKind, TestCaseStatus};

use crate::escape;
use crate::explain::junit::{case, document, explained};
use crate::explain::report::Verdict;

/// Whether a text is an HTML or JUnit report that crashcheck wrote.
pub(crate) fn is_report(text: &str) -> bool {
    let is_our_case = |line: &str| line.contains("<testcase ") && line.contains(" classname=\"crashcheck\"");
    text.lines().any(is_our_case) || text.contains("<footer>crashcheck ")
}

/// A JUnit report with one error.
pub(crate) fn junit(reason: &str) -> String {
    let message = format!("{}: {reason}", Verdict::HarnessBroken.name());
    let error = explained(TestCaseStatus::non_success(NonSuccessKind::Error), &message, None);
    document("crashcheck", [case("0 states", error, "")])
}

/// A page with only the reason.
pub(crate) fn html(reason: &str) -> String {
    let verdict = Verdict::HarnessBroken.name();
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head { meta charset="utf-8"; title { (verdict) } }
            body {
                h1 { (verdict) }
                p { (escape::word(reason)) }
                footer { "crashcheck " (env!("CARGO_PKG_VERSION")) }
            }
        }
    };
    page.into_string()
}
