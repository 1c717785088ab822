//! Runs the read command of a corruption sweep, and reports how it ended and what it printed without judging either.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use anyhow::Context;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::served::quoting;
use super::{Checker, MOST_OUTPUT, SANITIZERS, TAIL};
use crate::sandbox::namespaces;
use crate::sandbox::pipes::{Capture, Keep, last_line, wait};
use crate::sandbox::server::ServerFailure;

/// The signals of a crash. A shell reports them as exit code 128 plus their number.
const FATAL: [Signal; 7] = [
    Signal::SIGILL,
    Signal::SIGTRAP,
    Signal::SIGABRT,
    Signal::SIGBUS,
    Signal::SIGFPE,
    Signal::SIGKILL,
    Signal::SIGSEGV,
];

/// How a read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    Succeeded,
    /// With an exit code other than 0.
    Failed,
    /// With a signal or a sanitizer report.
    Crashed,
    /// It exceeded the limit on time or output.
    Hung,
}

/// One run of the read command.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) end: End,
    /// Why it did not succeed, or else the last line of its stderr, if any.
    pub(crate) message: String,
    /// Its stdout, if it succeeded.
    #[serde(skip)]
    pub(crate) output: Vec<u8>,
}

impl Reading {
    fn hung(message: String) -> Self {
        Self { end: End::Hung, message, output: Vec::new() }
    }

    /// The reading for a server that failed. One that exits, even with code 0, has served no wrong data.
    fn without_server(down: &ServerFailure, log: &str) -> Self {
        let end = match down {
            ServerFailure::NotReady(_) => End::Hung,
            ServerFailure::Exited(status) | ServerFailure::Died(status) => {
                match Self::ended(*status, log.as_bytes()).end {
                    End::Crashed => End::Crashed,
                    _ => End::Failed,
                }
            }
        };
        Self { end, message: quoting(down.to_string(), log), output: Vec::new() }
    }

    /// The reading of a process that ended, given the end of its stderr.
    fn ended(status: ExitStatus, errors: &[u8]) -> Self {
        let text = String::from_utf8_lossy(errors);
        let report = text.lines().find(|line| SANITIZERS.iter().any(|mark| line.contains(mark)));
        let last = last_line(errors);
        let with_last =
            |how: String| last.as_ref().map_or_else(|| how.clone(), |last| format!("{how}: {last}"));
        let of_shell = FATAL.into_iter().find(|signal| status.code() == Some(128 + *signal as i32));
        let (end, message) = match (report, status.code(), of_shell) {
            (Some(report), ..) => (End::Crashed, report.to_owned()),
            (_, Some(0), _) => (End::Succeeded, last.clone().unwrap_or_default()),
            (_, Some(code), Some(signal)) => {
                (End::Crashed, with_last(format!("exit code {code}, which a shell gives for {signal}")))
            }
            (_, Some(code), None) => (End::Failed, with_last(format!("exit code {code}"))),
            (_, None, _) => {
                let signal = status.signal().and_then(|signal| Signal::try_from(signal).ok());
                (End::Crashed, with_last(format!("killed by {}", signal.map_or("a signal", Signal::as_str))))
            }
        };
        Self { end, message, output: Vec::new() }
    }
}

impl Checker {
    /// Runs the command on the mounted state, with the server if there is one, and then ends every process.
    pub(crate) fn read(&self) -> anyhow::Result<Reading> {
        let Some(host) = &self.host else {
            let reading = self.read_once();
            namespaces::end_all_others();
            return reading;
        };
        let (outcome, log) = host.run(|| self.read_once())?;
        Ok(outcome.unwrap_or_else(|down| Reading::without_server(&down, &log)))
    }

    fn read_once(&self) -> anyhow::Result<Reading> {
        let ((errors, errors_end), (output, output_end)) = (io::pipe()?, io::pipe()?);
        let mut streams =
            [Capture::new(errors, Keep::Last(TAIL))?, Capture::new(output, Keep::First(MOST_OUTPUT))?];
        let mut child = self.start(&self.options.command, |command| {
            command.stdin(Stdio::null()).stdout(output_end).stderr(errors_end);
        })?;
        let ended = wait(&mut child, &mut streams, self.limit()).context("watching the read command")?;
        let [errors, output] = streams;
        let mut reading = match ended {
            _ if output.is_over() => Reading::hung(format!("it printed more than {MOST_OUTPUT} bytes")),
            None => Reading::hung(self.silence()),
            Some(status) => Reading::ended(status, errors.bytes()),
        };
        if reading.end == End::Succeeded {
            reading.output = output.bytes().to_vec();
        }
        Ok(reading)
    }
}
