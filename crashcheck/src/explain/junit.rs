//! Writes JUnit XML with quick-junit.
//!
//! quick-junit drops control characters and keeps some that XML forbids, so all text is escaped for a terminal first.

use quick_junit::{Report, TestCase, TestCaseStatus, TestSuite};

use crate::escape;

/// A test case. Its `output` may be empty.
pub(super) fn case(name: &str, status: TestCaseStatus, output: &str) -> TestCase {
    let mut case = TestCase::new(escape::word(name), status);
    case.set_classname("crashcheck");
    case.system_out = (!output.is_empty()).then(|| escape::lines(output).into());
    case
}

/// Adds a one-line message, and optionally the lines of a description, to a status.
pub(super) fn explained(
    mut status: TestCaseStatus,
    message: &str,
    description: Option<&str>,
) -> TestCaseStatus {
    status.set_message(escape::word(message));
    if let Some(description) = description {
        status.set_description(escape::lines(description));
    }
    status
}

/// A document whose root element is one `testsuite`.
pub(super) fn document(name: &str, cases: impl IntoIterator<Item = TestCase>) -> String {
    let (mut report, mut suite) = (Report::unnamed(), TestSuite::new(escape::lines(name)));
    suite.add_test_cases(cases);
    let xml = report.add_test_suite(suite).to_string().expect("writing to memory does not fail");
    // quick-junit always adds a `testsuites` root. No text can look like its tags, because `<` is escaped.
    let is_wrapper = |line: &str| line.starts_with("<testsuites ") || line.starts_with("</testsuites>");
    xml.split_inclusive('\n').filter(|line| !is_wrapper(line)).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use quick_junit::NonSuccessKind;

    use super::*;

    /// Parses a document with expat, a strict parser, and returns each case's name, message, description and output.
    fn read_by_expat(document: &str) -> Vec<[String; 4]> {
        let script = "import json, sys, xml.etree.ElementTree as tree\n\
                      root = tree.fromstring(sys.stdin.buffer.read())\n\
                      assert root.tag == 'testsuite'\n\
                      print(json.dumps([[c.get('name'), c[0].get('message'), c[0].text, c[1].text] for c in root]))";
        let mut python = Command::new("python3");
        let mut child =
            python.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // The script reads all input before it prints, so this cannot deadlock.
        child.stdin.take().unwrap().write_all(document.as_bytes()).unwrap();
        let done = child.wait_with_output().unwrap();
        assert!(done.status.success(), "the document is not well-formed");
        serde_json::from_slice(&done.stdout).unwrap()
    }

    #[test]
    fn junit_is_well_formed_and_matches_the_terminal_text() {
        if Command::new("python3").arg("--version").output().is_err() {
            println!("SKIPPED 1 test: there is no python3");
            return;
        }
        let code_points: Vec<char> = (char::MIN..=char::MAX).collect();
        let mut texts: Vec<String> = code_points.chunks(0x1000).map(String::from_iter).collect();
        texts.push("]]>\n</testsuites>\n\x1b[31m".to_owned());
        let failure =
            |text| explained(TestCaseStatus::non_success(NonSuccessKind::Failure), text, Some(text));
        let read =
            read_by_expat(&document(&texts[0], texts.iter().map(|text| case(text, failure(text), text))));
        assert_eq!(read.len(), texts.len());
        for (text, found) in texts.iter().zip(read) {
            let (word, lines) = (&*escape::word(text), &*escape::lines(text));
            assert_eq!(found, [word, word, lines, lines]);
        }
    }
}
