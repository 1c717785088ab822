//! The corruption sweep: reads copies of a directory with one corrupt file each, and compares with the intact result.
//!
//! The comparison is meaningful only if the read command is deterministic and depends on the files, so both are checked
//! first. A finding must repeat before it counts, alternating with reads of the intact directory that must stay right.
//! A sweep without a finding must also pass the negative [`controls`].

use std::ffi::OsStr;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{bail, ensure};
use strum::IntoStaticStr;

use crate::console::{count, names};
use crate::explore::checker::reading::{End, Reading};
use crate::explore::damage::Damage;
use crate::explore::options::Options;
use crate::explore::worker::corruption::Reader;
use crate::lock;
use crashcheck_core::pool::pool;

pub(crate) mod controls;
mod elsewhere;
pub(crate) mod report;

use controls::{Contents, Controls};

/// How often the intact directory is read again before the sweep, and after a result that did not repeat.
const CONTROLS: usize = 3;
/// How often a silently wrong result must repeat. A crash or a hang must repeat once.
const REPEATS: usize = 2;
/// How many bytes of a line are quoted.
const QUOTED: usize = 60;

/// What the program made of a corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Outcome {
    Right,
    Refused,
    SilentlyWrong,
    Crashed,
    Hung,
    /// A finding that did not repeat.
    Unstable,
}

impl Outcome {
    pub(crate) fn is_finding(self) -> bool {
        matches!(self, Self::SilentlyWrong | Self::Crashed | Self::Hung)
    }

    /// Its name in text.
    fn label(self) -> &'static str {
        if self == Self::SilentlyWrong { "SILENTLY WRONG" } else { self.into() }
    }
}

/// A corruption and its result.
#[derive(Debug)]
pub(crate) struct Case {
    pub(crate) damage: Damage,
    pub(crate) outcome: Outcome,
    /// The program's message, or how its output differs.
    pub(crate) detail: String,
}

/// Runs the planned corruptions, until the time budget ends or `stop` is set.
pub(crate) fn sweep(
    options: &Options,
    planned: &[Damage],
    contents: &Contents,
    stop: &AtomicBool,
    progress: &mut dyn FnMut(),
) -> anyhow::Result<(Vec<Case>, Controls)> {
    let jobs = options.jobs.clamp(1, planned.len().max(1));
    let mut readers: Vec<Reader> =
        (0..jobs).map(|index| Reader::start(options, index == 0)).collect::<anyhow::Result<_>>()?;
    let intact = Intact::read(&mut readers)?;
    let mut controls = Controls::before(&intact, &mut readers[0], contents)?;
    let idle = Mutex::new(readers);
    let run = |_, damage: &Damage, _: &AtomicBool| {
        let mut reader = lock(&idle).pop().expect("there is a reader for each thread");
        let case = intact.try_case(&mut reader, damage);
        lock(&idle).push(reader);
        Some(case)
    };
    let mut cases = Vec::new();
    let work = planned.iter().take_while(|_| !stop.load(Ordering::Relaxed));
    pool(jobs, 0, work, options.time, run, |_, case| {
        let flow = if case.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
        cases.push(case);
        progress();
        flow
    });
    let cases: Vec<Case> = cases.into_iter().collect::<anyhow::Result<_>>()?;
    // A command that has begun to fail for another reason would look like a program that refuses everything.
    lock(&idle).iter_mut().try_for_each(|reader| intact.control(reader))?;
    if cases.len() == planned.len() && cases.iter().all(|case| case.outcome <= Outcome::Refused) {
        controls.after(&intact, &mut lock(&idle)[0], contents, &cases)?;
    }
    Ok((cases, controls))
}

/// The output for the intact directory.
struct Intact(Vec<u8>);

impl Intact {
    /// Reads the intact directory, and checks that the command prints something, and always the same.
    fn read(readers: &mut [Reader]) -> anyhow::Result<Self> {
        let Reading { end, message, output, .. } = readers[0].read(&[])?;
        ensure!(
            end == End::Succeeded,
            "the read command does not succeed on the intact directory ({message}): it runs in a copy of the \
             directory, and must print the data and exit with code 0 within --read-limit"
        );
        ensure!(
            !output.trim_ascii().is_empty(),
            "the read command prints nothing for the intact directory, so wrong data would go unnoticed: make it \
             print all the data on standard output"
        );
        let intact = Self(output);
        (1..=CONTROLS).try_for_each(|run| intact.control(&mut readers[run % readers.len()]))?;
        Ok(intact)
    }

    /// Fails unless the intact directory still gives the same output.
    fn control(&self, reader: &mut Reader) -> anyhow::Result<()> {
        match self.judge(reader.read(&[])?) {
            (Outcome::Right, _) => Ok(()),
            (Outcome::SilentlyWrong, detail) => bail!(
                "the read command is not deterministic: two reads of the intact directory differ ({detail}); sort its \
                 output, and leave out times, process IDs and statistics"
            ),
            (_, detail) => bail!(
                "the read command is not deterministic: it succeeded on the intact directory, and later did not \
                 ({detail}); fix that, or raise --read-limit"
            ),
        }
    }

    fn try_case(&self, reader: &mut Reader, damage: &Damage) -> anyhow::Result<Case> {
        let damages = std::slice::from_ref(damage);
        let (outcome, detail) = self.judge(reader.read(damages)?);
        let repeats = if outcome == Outcome::SilentlyWrong { REPEATS } else { outcome.is_finding().into() };
        for _ in 0..repeats {
            self.control(reader)?;
            let (again, _) = self.judge(reader.read(damages)?);
            if again != outcome {
                (0..CONTROLS).try_for_each(|_| self.control(reader))?;
                let detail = format!("first {} ({detail}), then {}", outcome.label(), again.label());
                return Ok(Case { damage: damage.clone(), outcome: Outcome::Unstable, detail });
            }
        }
        Ok(Case { damage: damage.clone(), outcome, detail })
    }

    fn judge(&self, Reading { end, message, output, .. }: Reading) -> (Outcome, String) {
        match end {
            End::Succeeded if output == self.0 => (Outcome::Right, message),
            End::Succeeded if message.is_empty() => (Outcome::SilentlyWrong, difference(&self.0, &output)),
            End::Succeeded => {
                (Outcome::SilentlyWrong, format!("{}; on stderr: {message}", difference(&self.0, &output)))
            }
            End::Failed => (Outcome::Refused, message),
            End::Crashed => (Outcome::Crashed, message),
            End::Hung => (Outcome::Hung, message),
        }
    }
}

/// Describes the first difference between two outputs.
fn difference(intact: &[u8], got: &[u8]) -> String {
    let lines = |text: &[u8]| text.split_inclusive(|byte| *byte == b'\n').count();
    let same = intact.iter().zip(got).take_while(|(one, other)| one == other).count();
    let start = intact[..same].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    if start == got.len() {
        return format!("the output ends after {} of {}", lines(got), count(lines(intact), "line"));
    }
    let from = start.max(same.saturating_sub(QUOTED / 2));
    let quote = |text: &[u8]| {
        let line = text[from..].split(|byte| *byte == b'\n').next().unwrap_or_default();
        let (before, after) =
            (if from > start { "..." } else { "" }, if line.len() > QUOTED { "..." } else { "" });
        format!("\"{before}{}{after}\"", names::text(OsStr::from_bytes(&line[..line.len().min(QUOTED)])))
    };
    let number = lines(&intact[..start]) + 1;
    let right = if start == intact.len() { "the end of the output".to_owned() } else { quote(intact) };
    let sizes = match (lines(got), lines(intact)) {
        (now, before) if now == before => String::new(),
        (now, before) => format!(", with {} instead of {before}", count(now, "line")),
    };
    format!("line {number} is {} instead of {right}{sizes}", quote(got))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_difference_is_described() {
        for (got, wanted) in [
            (&b""[..], "the output ends after 0 of 2 lines"),
            (b"a\n", "the output ends after 1 of 2 lines"),
            (b"a\nb", r#"line 2 is "b" instead of "bc""#),
            (b"a\nb\xff\n", "line 2 is \"b\u{f7ff}\" instead of \"bc\""),
            (b"bc\n", r#"line 1 is "bc" instead of "a", with 1 line instead of 2"#),
            (b"a\nbc\nd\n", r#"line 3 is "d" instead of the end of the output, with 3 lines instead of 2"#),
        ] {
            assert_eq!(difference(b"a\nbc\n", got), wanted);
        }
        let long = difference(&[b'a'; 1000], &[&[b'a'; 500][..], &[b'b'; 500]].concat());
        assert!(long.contains("aabb") && long.len() < 200, "{long}");
    }
}
