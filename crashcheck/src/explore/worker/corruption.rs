//! A worker for the corruption sweep, with the same sandbox and state directory as one that checks crash states.
//!
//! Each request is one JSON line with the changes to make. The worker restores the intact directory, applies them and
//! runs the read command. It answers with one JSON line, followed by the command's output.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::sync::mpsc::channel;

use anyhow::{Context, anyhow};
use serde::{Deserialize, Serialize};

use super::opens::Opens;
use super::{WORK, Worker, still_shown};
use crate::explore::checker::reading::Reading;
use crate::explore::damage::{self, Damage};
use crate::explore::options::Options;
use crate::sandbox::namespaces::{self, Supervised};
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State};
use crate::trace::file;
use crashcheck_console::names;

/// Follows [`WORK`] in the arguments of such a worker.
pub(crate) const CORRUPT: &str = "corrupt";

/// What to do to the directory before a read.
#[derive(Serialize, Deserialize)]
struct Changes {
    damages: Vec<Damage>,
    /// The files in which to overwrite all data.
    overwritten: Vec<String>,
}

/// A reading and the length of its output, or a failure of the harness.
type Reply = Result<(Reading, usize), String>;

/// The worker's main loop.
pub(crate) fn serve(arguments: &[OsString]) -> anyhow::Result<()> {
    namespaces::die_with_parent()?;
    let given = arguments.first().context("a worker has options")?.as_encoded_bytes();
    let (options, warns): (Options, bool) = serde_json::from_slice(given).context("a worker's options")?;
    let recording = file::read(&options.trace)?;
    let mut worker = Worker::new(&options, &recording, warns, None)?;
    let micro = MicroTrace::new(&recording.trace, options.profile, options.unit);
    let mut point = CrashPoint::at(&micro, 0);
    let intact = point.state(&Loss::default());
    for line in io::stdin().lock().lines() {
        let changes: Changes = serde_json::from_str(&line?).context("a job")?;
        let reading = worker.read(&intact, &changes).map_err(|e| format!("{e:#}"));
        let output = reading.as_ref().map_or(&[][..], |reading| &reading.output);
        let mut out = io::stdout().lock();
        writeln!(
            out,
            "{}",
            serde_json::to_string(&reading.as_ref().map(|reading| (reading, output.len())))?
        )?;
        out.write_all(output)?;
        out.flush()?;
    }
    Ok(())
}

impl Worker<'_> {
    fn read(&mut self, intact: &State<'_>, changes: &Changes) -> anyhow::Result<Reading> {
        // The state directory undoes the previous corruption, as it does any change by a checker.
        self.stage.show(intact).context("copying the directory")?;
        for damage in &changes.damages {
            damage.apply(Path::new(".")).with_context(|| damage.to_string())?;
        }
        for path in &changes.overwritten {
            damage::overwrite(Path::new(&names::name(path)))
                .with_context(|| format!("overwriting {path}"))?;
        }
        let opens = (!changes.overwritten.is_empty()).then(|| Opens::watch(&changes.overwritten));
        still_shown(&self.options.at)?;
        let reading = self.with_users_umask(|checker| checker.read());
        let was_opened = opens.is_some_and(Opens::has_seen_one);
        still_shown(&self.options.at)?;
        if let Some(places) = &mut self.places {
            places.renew(&self.options.at).context("resetting the temporary directories")?;
        }
        Ok(Reading { was_opened, ..reading? })
    }
}

/// A running worker, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Reader {
    process: Supervised,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Reader {
    /// Starts a worker. Only one with `warns` set prints warnings.
    pub(crate) fn start(options: &Options, warns: bool) -> anyhow::Result<Self> {
        let given = serde_json::to_string(&(options, warns))?;
        let (sender, streams) = channel();
        let process = Supervised::start(
            vec![WORK.into(), CORRUPT.into(), given.into()],
            |command| {
                command.stdin(Stdio::piped()).stdout(Stdio::piped());
            },
            move |child| drop(sender.send(child.stdin.take().zip(child.stdout.take()))),
        )?;
        let (input, output) = streams.recv().ok().flatten().context("a worker's streams")?;
        Ok(Self { process, input, output: BufReader::new(output) })
    }

    /// Runs the read command on a copy of the directory with these corruptions.
    pub(crate) fn read(&mut self, damages: &[Damage]) -> anyhow::Result<Reading> {
        self.ask(&Changes { damages: damages.to_vec(), overwritten: Vec::new() })
    }

    /// Runs the read command on a copy of the directory in which all data of these files is overwritten.
    pub(crate) fn read_overwritten(&mut self, paths: &[String]) -> anyhow::Result<Reading> {
        self.ask(&Changes { damages: Vec::new(), overwritten: paths.to_vec() })
    }

    fn ask(&mut self, changes: &Changes) -> anyhow::Result<Reading> {
        let request = serde_json::to_string(changes)? + "\n";
        // The cause is dropped, because a broken pipe would be taken for a closed stdout.
        let died = || anyhow!("a worker died during a read");
        self.input.write_all(request.as_bytes()).map_err(|_| died())?;
        let mut line = String::new();
        self.output.read_line(&mut line).map_err(|_| died())?;
        let reply: Reply = serde_json::from_str(&line).map_err(|_| died())?;
        let (mut reading, len) = reply.map_err(anyhow::Error::msg)?;
        reading.output = vec![0; len];
        self.output.read_exact(&mut reading.output).map_err(|_| died())?;
        Ok(reading)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.process.kill();
    }
}
