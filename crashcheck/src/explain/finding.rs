//! One class as text, in the form of a compiler's diagnostic: what breaks, where, the fix, and how to see the state.

use std::ffi::OsStr;
use std::fmt::Write;
use std::path::Path;

use crate::advice;
use crate::console::count;
use crate::escape;
use crate::explain::classes::{Class, Fate, Line, ONLY_TORN};
use crate::explore::options::Options;
use crate::trace::location::MemoryFile;
use crashcheck_core::profile::{Profile, Unit};

/// How many lost steps, and how many surviving ones, a brief finding lists.
const MOST_STEPS: usize = 3;

/// How much a report says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    Brief,
    Full,
}

/// A class, without the command that replays it.
pub(crate) fn text(number: usize, class: &Class, detail: Detail) -> String {
    let class = &class.shown();
    let rows = |what: &str, texts: &[String]| -> String {
        texts.iter().map(|text| format!("  {what}: {text}\n")).collect()
    };
    let steps = |what: &str, steps: &[String]| match detail {
        Detail::Brief if steps.len() > MOST_STEPS => {
            format!("{}, and more\n", rows(what, &steps[..MOST_STEPS]).trim_end())
        }
        _ => rows(what, steps),
    };
    let torn = if class.only_torn { format!(", {ONLY_TORN}") } else { String::new() };
    let mut text = format!("class {number}{torn}: {}\n{}", class.symptom, rows("also", &class.also));
    text += &steps("lost", &class.lost);
    text += &steps("survived", &class.survived);
    let _ = writeln!(text, "  {}", class.cure());
    text += &rows("called from", class.call_site.as_slice());
    let profile = |name: &&str| match class.narrow_race.is_some() && *name == Profile::Ext4.name() {
        true => format!("{name} (in a narrow race)"),
        false => (*name).to_owned(),
    };
    let _ = writeln!(
        text,
        "  possible under: {}",
        class.profiles.iter().map(profile).collect::<Vec<_>>().join(", ")
    );
    if detail == Detail::Full {
        text.extend(class.narrow_race.map(|note| format!("  likelihood: {note}\n")));
        let _ = writeln!(text, "  {}; the smallest is {}", count(class.states, "state"), class.id);
        text += &timeline(class);
    }
    text
}

/// The lines for the classes that repeat the cause of another in further files.
pub(super) fn repetitions(classes: &[&Class], detail: Detail) -> String {
    match (classes, detail) {
        ([], _) => String::new(),
        ([first, more @ ..], Detail::Brief) => {
            let more = match more.len() {
                0 => String::new(),
                more => format!(", and {more} more{}", advice::with("--verbose", " that --verbose lists")),
            };
            format!("  same cause: {}{more}\n", escape::word(&first.symptom))
        }
        (_, Detail::Full) => {
            let line =
                |class: &&Class| escape::word(&format!("{}; {}", class.symptom, class.cure())).into_owned();
            classes.iter().map(|class| format!("  same cause: {}\n", line(class))).collect()
        }
    }
}

fn timeline(class: &Class) -> String {
    let row = |line: &Line| {
        let fate = match line.fate {
            Fate::Partly | Fate::Lost => line.fate.word().to_uppercase(),
            Fate::After => "not yet".to_owned(),
            fate => fate.word(),
        };
        let site = line.site.as_ref().map_or(String::new(), |site| format!(" at {site}"));
        format!("    {:5} {fate:8} {:9} {} {}{site}\n", line.step, line.call, line.text, line.task)
    };
    let (before, after) =
        class.timeline.split_at(class.timeline.partition_point(|it| it.fate != Fate::After));
    let crash = "    ------ crash ------\n".to_owned();
    before.iter().map(row).chain([crash]).chain(after.iter().map(row)).collect()
}

/// The line that says how to see the smallest state of a class.
pub(super) fn replay_line(number: usize, class: &Class, options: &Options) -> String {
    match replay_command(number, class, options) {
        Some(command) if class.id.contains('/') => {
            format!("  replay: {command}   # the state before that recovery\n")
        }
        Some(command) => format!("  replay: {command}\n"),
        None if advice::offers("--output") => {
            "  replay: run again with -o FILE to keep the recording\n".to_owned()
        }
        None => "  replay: explore the recording from a file instead of standard input\n".to_owned(),
    }
}

/// The command that writes the smallest state of a class to a new directory, unless the recording is in no file. For a
/// nested crash, that is the state in which the recovery started.
pub(super) fn replay_command(number: usize, class: &Class, options: &Options) -> Option<String> {
    if MemoryFile::is_one(&options.trace) {
        return None;
    }
    let id = class.id.split('/').next().unwrap_or_default();
    let is_like_option = options.trace.as_os_str().as_encoded_bytes().starts_with(b"-");
    let trace = if is_like_option { Path::new(".").join(&options.trace) } else { options.trace.clone() };
    let mut into = format!("state-{number}");
    for attempt in 2.. {
        if Path::new(&into).symlink_metadata().is_err() {
            break;
        }
        into = format!("state-{number}.{attempt}");
    }
    let mut words = ["crashcheck", "replay", id].map(OsStr::new).to_vec();
    words.extend([trace.as_os_str(), OsStr::new("--into"), OsStr::new(&into)]);
    if options.profile != Profile::PosixStrict {
        words.extend(["--profile", options.profile.name()].map(OsStr::new));
    }
    words.extend((options.unit == Unit::Block).then_some(OsStr::new("--blocks")));
    Some(escape::shell(words))
}
