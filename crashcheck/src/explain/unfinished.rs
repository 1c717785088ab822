//! The HTML and JUnit reports of a run that ended without a result.

use maud::{DOCTYPE, html};

use crate::escape;
use crate::explain::report::Verdict;

/// Whether a text is an HTML or JUnit report that crashcheck wrote.
pub(crate) fn is_report(text: &str) -> bool {
    text.contains("<testcase classname=\"crashcheck\"") || text.contains("<footer>crashcheck ")
}

/// A JUnit report with one error.
pub(crate) fn junit(reason: &str) -> String {
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuite name=\"crashcheck\" tests=\"1\" failures=\"0\" errors=\"1\" skipped=\"0\">\n\
         <testcase classname=\"crashcheck\" name=\"0 states\"><error message=\"{}: {}\"/></testcase>\n</testsuite>\n",
        Verdict::HarnessBroken.name(),
        escape::xml(&escape::word(reason))
    )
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
