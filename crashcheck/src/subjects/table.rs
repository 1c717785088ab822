//! The manifest of subjects, and the table that compares their verdicts with the expected ones.
//!
//! The table passes only if every row is as expected. An expected failure must show each cause that the manifest lists,
//! and each sync that it names as missing must have been confirmed.

use std::fmt::Write;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::escape;
use crate::explain::classes::UNORDERED_STORES;
use crate::explain::report::{Verdict, count};

/// How many classes per subject the text table shows. JSON has all.
const SHOWN_FINDINGS: usize = 3;
/// The longest state ID in the text table. One that was not minimized can have thousands of bytes.
const SHOWN_ID_BYTES: usize = 40;

/// What is expected of a subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Expected {
    /// A control: no state may fail.
    #[default]
    Pass,
    /// It is known to lose data: a state must fail.
    Fail,
}

impl Expected {
    fn verdict(self) -> Verdict {
        match self {
            Self::Pass => Verdict::Pass,
            Self::Fail => Verdict::Fail,
        }
    }
}

/// A manifest entry. [`provide`](super::provide) fills in the placeholders in braces.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subject {
    /// The library and its version.
    pub name: String,
    /// What is expected.
    pub expected: Expected,
    /// The causes that must be found, each as a substring of a class's cause.
    #[serde(default)]
    pub causes: Vec<String>,
    /// Profiles under which it must pass, each in a row of its own.
    #[serde(default)]
    pub passes_under: Vec<String>,
    /// The profile of such a row.
    #[serde(skip)]
    pub profile: Option<String>,
    /// Whether it is in the short table.
    #[serde(default)]
    pub quick: bool,
    /// How many states are checked, where the usual number takes too long.
    pub states: Option<u64>,
    /// Whether the checker may be started once for all states: it is then given the word `--persistent`.
    #[serde(default)]
    pub persistent: bool,
    /// The packages from npm, with spaces between them.
    pub npm: Option<String>,
    /// The packages from PyPI, likewise: what is not named is not installed.
    pub pip: Option<String>,
    /// The feature of the Rust subjects' package that it needs.
    pub feature: Option<String>,
    /// A file in `stores` that provides `prepare`, `workload` and a persistent `check`.
    pub store: Option<String>,
    /// What fills the directory before the recording.
    #[serde(default)]
    pub prepare: Vec<String>,
    /// What is recorded.
    #[serde(default)]
    pub workload: Vec<String>,
    /// What checks a state.
    #[serde(default)]
    pub check: Vec<String>,
    /// A server to start for the workload and on each state.
    #[serde(default)]
    pub server: Vec<String>,
    /// That server's readiness test.
    #[serde(default)]
    pub ready: Vec<String>,
    /// The least time budget, in seconds, where the usual one is too short for a verdict.
    pub seconds: Option<u64>,
    /// The command of its key-value fuzzing adapter, if any. The last argument is the adapter's source file.
    #[serde(default)]
    pub adapter: Vec<String>,
}

impl Subject {
    /// Itself, and a control for each profile under which it must pass.
    pub fn rows(&self) -> impl Iterator<Item = Self> {
        let under = |profile: &String| Self {
            profile: Some(profile.clone()),
            expected: Expected::Pass,
            causes: Vec::new(),
            ..self.clone()
        };
        std::iter::once(self.clone()).chain(self.passes_under.iter().map(under))
    }
}

/// Reads a manifest.
///
/// # Errors
/// If it is invalid.
pub fn manifest(text: &str) -> serde_json::Result<Vec<Subject>> {
    let mut subjects: Vec<Subject> = serde_json::from_str(text)?;
    for subject in &mut subjects {
        if let Some(store) = &subject.store {
            let interpreter = if subject.npm.is_some() { "{node}" } else { "{python}" };
            let file = format!("{{subjects}}/stores/{store}");
            let call = |verb| [interpreter, &file, verb, "{dir}"].map(str::to_owned).to_vec();
            [subject.prepare, subject.workload, subject.check] = ["prepare", "run", "check"].map(call);
            subject.persistent = true;
        }
        if subject.workload.is_empty() || subject.check.is_empty() {
            let why = format!("give {} a store, or a workload and a check", subject.name);
            return Err(serde::de::Error::custom(why));
        }
    }
    Ok(subjects)
}

/// The result for one subject.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Row {
    /// Its name.
    pub subject: String,
    /// The profile, if it is not the default.
    pub under: Option<String>,
    /// What was expected.
    pub expected: Expected,
    /// The actual verdict.
    pub verdict: Verdict,
    /// The profiles under which a state failed.
    pub profiles: Vec<String>,
    /// How many classes of failures there are.
    pub classes: usize,
    /// How many different states were checked.
    pub states: u64,
    /// How many of them failed.
    pub failed: u64,
    /// After how many seconds of exploring the first failed.
    pub first_failure_seconds: Option<f64>,
    /// How long recording and exploring took.
    pub seconds: f64,
    /// Each class.
    pub findings: Vec<Finding>,
    /// The causes that the manifest names and no class has.
    pub not_found: Vec<String>,
    /// The minimal program, of generated ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<Vec<String>>,
    /// Why there is no verdict, if there is none.
    pub reason: Option<String>,
}

/// A class of failures, in short.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The checker's message.
    pub symptom: String,
    /// The cause, as it is named in every recording.
    pub cause: String,
    /// The name of the smallest state, for `replay`.
    pub id: String,
    /// What that state has lost.
    pub lost: Vec<String>,
    /// The sync that rules the class out, if one does.
    pub missing_sync: Option<String>,
    /// Whether the cause was shown by experiment.
    #[serde(default)]
    pub confirmed: bool,
    /// Why it was not, if so.
    pub unconfirmed: Option<String>,
    /// The profiles under which it fails.
    pub profiles: Vec<String>,
    /// Whether it needs a torn unit: then it is no part of the verdict.
    #[serde(default, skip_serializing)]
    pub only_torn: bool,
}

/// What `explore --json` ends with, as far as the table needs it.
#[derive(Debug, Deserialize)]
struct ExploreSummary {
    verdict: Verdict,
    classes: Vec<Finding>,
    distinct_states: u64,
    failed_states: u64,
    first_failure_seconds: Option<f64>,
    program: Option<Vec<String>>,
    broken: Option<String>,
    reason: Option<String>,
}

impl Row {
    /// A row without a verdict on the subject.
    #[must_use]
    pub fn without(subject: &Subject, verdict: Verdict, reason: String) -> Self {
        let (subject, under, expected) = (subject.name.clone(), subject.profile.clone(), subject.expected);
        Self { subject, under, expected, verdict, reason: Some(reason), ..Self::default() }
    }

    /// The row that an exploration's last line gives.
    #[must_use]
    pub fn of(subject: &Subject, line: &str, seconds: f64) -> Self {
        let mut answer = match serde_json::from_str::<ExploreSummary>(line) {
            Ok(answer) => answer,
            Err(e) => {
                let reason = format!("the exploration ended without a result: {e}");
                return Self::without(subject, Verdict::HarnessBroken, reason);
            }
        };
        answer.classes.retain(|class| !class.only_torn);
        let why = |why: Option<String>| why.unwrap_or_else(|| "no reason was given".to_owned());
        let reason = match answer.verdict {
            Verdict::Pass | Verdict::Fail => None,
            // The advice is for options that `subjects` does not have.
            Verdict::NotMeasured => why(answer.reason).split(": raise --").next().map(str::to_owned),
            Verdict::Flaky => why(answer.reason).split("; make the checker").next().map(str::to_owned),
            Verdict::HarnessBroken => {
                Some(format!("the checker fails on the complete state: {}", why(answer.broken)))
            }
        };
        let mut profiles: Vec<String> = Vec::new();
        for profile in answer.classes.iter().flat_map(|class| &class.profiles) {
            if !profiles.contains(profile) {
                profiles.push(profile.clone());
            }
        }
        let is_found = |cause: &str| answer.classes.iter().any(|class| class.cause.contains(cause));
        Self {
            not_found: subject.causes.iter().filter(|cause| !is_found(cause)).cloned().collect(),
            profiles,
            classes: answer.classes.len(),
            states: answer.distinct_states,
            failed: answer.failed_states,
            first_failure_seconds: answer.first_failure_seconds,
            seconds,
            program: answer.program,
            findings: answer.classes,
            reason,
            ..Self::without(subject, answer.verdict, String::new())
        }
    }

    fn is_as_expected(&self) -> bool {
        self.verdict == self.expected.verdict() && self.not_found.is_empty() && self.is_confirmed()
    }

    /// Whether every sync that it names as missing was confirmed.
    pub(super) fn is_confirmed(&self) -> bool {
        self.syncs().all(|sync| sync.confirmed)
    }

    /// The findings that name a missing sync. Suggestions for mapped stores are not such claims, and cannot be tested.
    fn syncs(&self) -> impl Iterator<Item = &Finding> {
        let is_testable = |finding: &&Finding| finding.unconfirmed.as_deref() != Some(UNORDERED_STORES);
        self.findings.iter().filter(|finding| finding.missing_sync.is_some()).filter(is_testable)
    }
}

/// How many syncs are named as missing, and how many of those were confirmed.
fn syncs(rows: &[Row]) -> (usize, usize) {
    let all = || rows.iter().flat_map(Row::syncs);
    (all().count(), all().filter(|sync| sync.confirmed).count())
}

/// The table's verdict: `Pass` if every row is as expected, `Fail` if a verdict or a cause differs.
#[must_use]
pub fn verdict(rows: &[Row]) -> Verdict {
    let wrong = |verdict: Verdict| rows.iter().any(|row| !row.is_as_expected() && row.verdict == verdict);
    if wrong(Verdict::Pass) || wrong(Verdict::Fail) {
        Verdict::Fail
    } else if wrong(Verdict::HarnessBroken) {
        Verdict::HarnessBroken
    } else if rows.is_empty() || wrong(Verdict::NotMeasured) || wrong(Verdict::Flaky) {
        Verdict::NotMeasured
    } else {
        Verdict::Pass
    }
}

/// The table as JSON.
#[must_use]
pub fn machine(rows: &[Row]) -> Value {
    let (named, confirmed) = syncs(rows);
    json!({ "verdict": verdict(rows).name(), "subjects": rows, "named_syncs": named, "confirmed_syncs": confirmed })
}

/// The first profile, and how many more there are; JSON names all.
fn profiles(row: &Row) -> String {
    match row.profiles.as_slice() {
        [first, more @ ..] if !more.is_empty() => format!("{first} +{}", more.len()),
        [] => row.under.clone().unwrap_or_default(),
        few => few.concat(),
    }
}

/// The table as text.
#[must_use]
pub fn text(rows: &[Row]) -> String {
    let mut text = format!(
        "{:23} {:8} {:14} {:20} {:>7} {:>7} {:>7} {:>7}\n",
        "subject", "expected", "verdict", "profiles", "classes", "states", "first", "seconds"
    );
    for row in rows {
        let mark = if row.is_as_expected() { "" } else { "  <- not as expected" };
        let first = row.first_failure_seconds.map_or(String::new(), |first| format!("{first:.1}"));
        let _ = writeln!(
            text,
            "{:23} {:8} {:14} {:20} {:7} {:7} {first:>7} {:7.1}{mark}",
            escape::word(&row.subject),
            row.expected.verdict().name(),
            row.verdict.name(),
            escape::word(&profiles(row)),
            row.classes,
            row.states,
            row.seconds
        );
        if let Some(reason) = &row.reason {
            let _ = writeln!(text, "    {}", escape::word(reason));
        }
        for cause in &row.not_found {
            let _ = writeln!(text, "    not found: {}", escape::word(cause));
        }
        if let (named @ 1.., confirmed) = syncs(std::slice::from_ref(row)) {
            let _ = writeln!(text, "    {} named as missing, {confirmed} confirmed", count(named, "sync"));
        }
        for Finding { symptom, cause, id, missing_sync, confirmed, .. } in
            row.findings.iter().take(SHOWN_FINDINGS)
        {
            let id = if id.len() > SHOWN_ID_BYTES { "(see --json)" } else { id };
            let cure = match (confirmed, missing_sync) {
                (false, _) => "unconfirmed",
                (true, Some(_)) => "missing",
                (true, None) => "no sync helps",
            };
            let _ =
                writeln!(text, "    {}", escape::word(&format!("state {id}: {symptom}; {cure}: {cause}")));
        }
        if let Some(more @ 1..) = row.findings.len().checked_sub(SHOWN_FINDINGS) {
            let _ = writeln!(text, "    and {}", count(more, "more class"));
        }
    }
    let (named, confirmed) = syncs(rows);
    let _ = writeln!(
        text,
        "{} named as missing, {confirmed} confirmed by a second exploration",
        count(named, "sync")
    );
    let expected = rows.iter().filter(|row| row.is_as_expected()).count();
    let _ = writeln!(text, "{}: {expected} of {} verdicts as expected", verdict(rows).name(), rows.len());
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Expected, Finding, Row, Subject, machine, manifest, text, verdict};
    use crate::explain::report::Verdict;

    fn subject(expected: Expected) -> Subject {
        let verdict = expected.verdict().name();
        let text = format!(
            r#"[{{"name": "a-1.0", "expected": "{verdict}", "workload": ["w", "{{dir}}"], "check": ["c"]}}]"#
        );
        manifest(&text).expect("a manifest").remove(0)
    }

    /// An exploration's last line: the verdict and the classes.
    fn line(verdict: &str, classes: &str) -> String {
        format!(
            r#"{{"verdict": "{verdict}", "reason": null, "classes": [{classes}], "distinct_states": 7, "failed_states": 4, "first_failure_seconds": 0.5, "broken": null}}"#
        )
    }

    fn row(expected: Expected, verdict: Verdict) -> Row {
        Row { verdict, ..Row::without(&subject(expected), Verdict::Pass, String::new()) }
    }

    #[test]
    fn a_failed_row_lists_its_failure_classes() {
        let classes = r#"{"symptom": "gone", "cause": "", "id": "1", "lost": [], "missing_sync": "fsync of a", "profiles": ["posix-strict", "ext4"], "states": 3},
            {"symptom": "torn", "cause": "", "id": "2", "lost": [], "missing_sync": null, "profiles": ["posix-strict"], "states": 1}"#;
        let row = Row::of(&subject(Expected::Fail), &line("FAIL", classes), 2.5);
        assert_eq!(row.verdict, Verdict::Fail);
        assert_eq!((row.classes, row.states, row.failed, row.seconds), (2, 7, 4, 2.5));
        assert_eq!(row.first_failure_seconds, Some(0.5));
        assert_eq!(row.profiles, ["posix-strict", "ext4"]);
        let Finding { symptom, missing_sync, .. } = &row.findings[0];
        assert_eq!((&**symptom, missing_sync.as_deref()), ("gone", Some("fsync of a")));
        assert_eq!(row.findings[1].profiles, ["posix-strict"]);
        assert_eq!(row.findings[1].missing_sync, None);
        assert_eq!(row.reason, None);
    }

    #[test]
    fn a_missing_result_is_reported_as_a_broken_harness() {
        for line in ["", "{}", "crashcheck: no such file", &line("HARNESS-BROKEN", "")] {
            let row = Row::of(&subject(Expected::Fail), line, 1.0);
            assert_eq!(row.verdict, Verdict::HarnessBroken, "{line}");
            assert!(row.reason.is_some(), "{line}");
        }
    }

    #[test]
    fn an_unmeasured_row_has_a_reason() {
        let line = line("NOT-MEASURED", "").replace(r#""reason": null"#, r#""reason": "db-shm: a mapping""#);
        let row = Row::of(&subject(Expected::Pass), &line, 1.0);
        assert_eq!(row.verdict, Verdict::NotMeasured);
        assert_eq!(row.reason.as_deref(), Some("db-shm: a mapping"));
    }

    #[test]
    fn the_table_passes_only_if_every_row_is_as_expected() {
        use Expected::{Fail, Pass};
        let good = [row(Pass, Verdict::Pass), row(Fail, Verdict::Fail)];
        let check = |other: Option<Row>, expected| {
            let rows: Vec<Row> = good.iter().cloned().chain(other).collect();
            assert_eq!(verdict(&rows), expected, "{rows:?}");
            assert_eq!(machine(&rows)["verdict"], expected.name());
        };
        check(None, Verdict::Pass);
        check(Some(row(Pass, Verdict::Fail)), Verdict::Fail);
        check(Some(row(Fail, Verdict::Pass)), Verdict::Fail);
        check(Some(row(Pass, Verdict::HarnessBroken)), Verdict::HarnessBroken);
        check(Some(row(Fail, Verdict::NotMeasured)), Verdict::NotMeasured);
        let both = [row(Pass, Verdict::NotMeasured), row(Pass, Verdict::HarnessBroken)];
        assert_eq!(verdict(&both), Verdict::HarnessBroken);
        let both = [row(Pass, Verdict::NotMeasured), row(Fail, Verdict::Pass)];
        assert_eq!(verdict(&both), Verdict::Fail);
        assert_eq!(verdict(&[]), Verdict::NotMeasured, "an empty table is not a pass");
    }

    #[test]
    fn json_has_a_row_for_each_subject_with_its_fields() {
        let rows = [row(Expected::Pass, Verdict::Pass), row(Expected::Fail, Verdict::NotMeasured)];
        let json = machine(&rows);
        for field in ["subject", "expected", "verdict", "profiles", "classes", "states", "seconds"] {
            assert!(json["subjects"][1].get(field).is_some(), "{field}");
        }
        assert_eq!(json["subjects"][0]["expected"], "PASS");
        assert_eq!(json["subjects"][1]["verdict"], "NOT-MEASURED");
    }

    #[test]
    fn a_row_that_is_not_as_expected_is_marked() {
        let printed = text(&[row(Expected::Pass, Verdict::Pass), row(Expected::Pass, Verdict::Fail)]);
        let marked: Vec<bool> = printed
            .lines()
            .filter(|line| line.starts_with("a-1.0"))
            .map(|line| line.ends_with("<- not as expected"))
            .collect();
        assert_eq!(marked, [false, true]);
        assert!(printed.ends_with("FAIL: 1 of 2 verdicts as expected\n"), "{printed}");
    }

    #[test]
    fn a_failure_of_another_cause_is_not_as_expected() {
        let subject = Subject { causes: vec!["fsync of a".to_owned()], ..subject(Expected::Fail) };
        let check = |cause: &str, only_torn: bool, expected| {
            let class = json!({
                "symptom": "gone", "cause": cause, "id": "1", "lost": [], "profiles": [], "only_torn": only_torn,
            });
            let rows = [Row::of(&subject, &line("FAIL", &class.to_string()), 1.0)];
            assert_eq!(verdict(&rows), expected, "{class}");
            assert_eq!(text(&rows).contains("not found: fsync of a"), expected == Verdict::Fail);
        };
        check("fsync of a after write of a", false, Verdict::Pass);
        check("fsync of a after write of a", true, Verdict::Fail);
        check("fsync of b after write of b", false, Verdict::Fail);
    }

    #[test]
    fn a_sync_reported_as_missing_must_be_confirmed() {
        for (confirmed, expected) in [(true, Verdict::Pass), (false, Verdict::Fail)] {
            let class = json!({
                "symptom": "gone", "cause": "", "id": "1", "lost": [], "profiles": [], "missing_sync": "fsync of a",
                "confirmed": confirmed,
            });
            let rows = [Row::of(&subject(Expected::Fail), &line("FAIL", &class.to_string()), 1.0)];
            assert_eq!(verdict(&rows), expected);
            let counts = format!("\n1 sync named as missing, {} confirmed by", u8::from(confirmed));
            assert!(text(&rows).contains(&counts), "{}", text(&rows));
        }
    }

    #[test]
    fn the_manual_matches_the_manifest() {
        let subjects = manifest(include_str!("../../subjects/subjects.json")).expect("a manifest");
        let mut rows: Vec<&str> = include_str!("../../../docs/crashcheck/tested-systems.md")
            .lines()
            .filter(|line| line.starts_with("| `"))
            .collect();
        for Subject { name, expected, causes, passes_under, quick, npm, pip, .. } in &subjects {
            let mut verdict = expected.verdict().name().to_owned();
            if !passes_under.is_empty() {
                verdict = format!("{verdict}; PASS under {}", passes_under.join(", "));
            }
            let start = format!("| `{name}`{} | {verdict} |", if *quick { " (quick)" } else { "" });
            let row = rows.remove(rows.iter().position(|row| row.starts_with(&start)).expect(&start));
            assert_eq!(causes.is_empty(), *expected == Expected::Pass, "{name}");
            assert!(causes.is_empty() || row.contains(&format!("| `{}` |", causes.join("`; `"))), "{row}");
            if let Some(package) = npm.iter().chain(pip).flat_map(|all| all.split(' ')).next() {
                assert_eq!(package.rsplit(['@', '=']).next(), name.rsplit('-').next(), "its version");
            }
        }
        assert!(rows.is_empty(), "not in the manifest: {rows:?}");
    }

    #[test]
    fn an_invalid_manifest_is_rejected() {
        let text = r#"[{"name": "a", "expected": "PASS", "store": "s", "skip": true}]"#;
        assert!(manifest(text).is_err());
        assert!(manifest(r#"[{"name": "a", "expected": "MAYBE", "store": "s"}]"#).is_err());
        assert!(manifest(r#"[{"name": "a", "expected": "PASS", "check": ["c"]}]"#).is_err());
    }
}
