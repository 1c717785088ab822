//! Runs the read command of a corruption sweep, and reports how it ended and what it printed without judging either.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use anyhow::Context;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::served::quoting;
use super::{Checker, MOST_OUTPUT, SANITIZERS, TAIL, error_line};
use crate::sandbox::crash_watch::{self, FATAL};
use crate::sandbox::namespaces;
use crate::sandbox::pipes::{Capture, Keep, wait};
use crate::sandbox::server::ServerFailure;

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
    /// Whether any overwritten file was opened. The worker sets this.
    pub(crate) was_opened: bool,
    /// Its stdout, if it succeeded.
    #[serde(skip)]
    pub(crate) output: Vec<u8>,
}

impl Reading {
    fn new(end: End, message: String) -> Self {
        Self { end, message, was_opened: false, output: Vec::new() }
    }

    /// The reading for a server that failed. One that exits, even with code 0, has served no wrong data.
    fn without_server(down: &ServerFailure, log: &str) -> Self {
        let end = match down {
            ServerFailure::NotReady(_) => End::Hung,
            ServerFailure::Exited(status) | ServerFailure::Quit(status) | ServerFailure::Died(status) => {
                // A shell reports a signal as 128 plus its number.
                let is_signal = status.code().is_none_or(|code| Signal::try_from(code - 128).is_ok());
                if is_signal { End::Crashed } else { End::Failed }
            }
        };
        Self::new(end, quoting(down.to_string(), log))
    }

    /// The reading of a process that ended, given the end of its stderr.
    fn ended(status: ExitStatus, errors: &[u8]) -> Self {
        let text = String::from_utf8_lossy(errors);
        let report = sanitizer_report(&text);
        let last = error_line::of_checker(errors);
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
        Self::new(end, message)
    }
}

fn sanitizer_report(text: &str) -> Option<&str> {
    text.lines().find(|line| SANITIZERS.iter().any(|mark| line.contains(mark)))
}

impl Checker {
    /// Runs the command on the mounted state, with the server if there is one, and then ends every process.
    pub(crate) fn read(&mut self) -> anyhow::Result<Reading> {
        let Some(mut host) = self.host.take() else {
            let reading = self.read_once();
            namespaces::end_all_others();
            return reading;
        };
        let ran = host.run(|| self.read_once(), |reading| reading.end == End::Failed);
        self.host = Some(host);
        let (outcome, log) = ran?;
        let reading = outcome.unwrap_or_else(|down| Reading::without_server(&down, &log));
        Ok(match crash_watch::crash(&log).or_else(|| sanitizer_report(&log)) {
            Some(crash) if reading.end != End::Succeeded && !reading.message.contains(crash) => {
                Reading::new(End::Crashed, format!("{crash}; {}", reading.message))
            }
            Some(_) if reading.end != End::Succeeded => Reading { end: End::Crashed, ..reading },
            _ => reading,
        })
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
            _ if output.is_over() => {
                Reading::new(End::Hung, format!("it printed more than {MOST_OUTPUT} bytes"))
            }
            None => Reading::new(End::Hung, self.silence()),
            Some(status) => Reading::ended(status, errors.bytes()),
        };
        if reading.end == End::Succeeded {
            reading.output = output.bytes().to_vec();
        }
        Ok(reading)
    }
}
