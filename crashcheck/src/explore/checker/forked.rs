//! A fork server for Python checkers (`forked.py`), which saves starting an interpreter for every state.
//!
//! No code of the checker or its packages runs before the fork, so checks cannot influence each other. The server is
//! reused only if its child finished in time and left no processes.

use std::io::{self, PipeReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use super::{Checker, TAIL};
use crate::sandbox::pipes::{Capture, Keep, ready};
use crate::sandbox::{descendants, namespaces, privileges};

/// An interpreter that waits for the next state.
#[derive(Debug)]
pub(super) struct Forked {
    control: UnixStream,
    errors: PipeReader,
    output: PipeReader,
    /// Whether it can be reused.
    pub(super) is_fit: bool,
}

impl Forked {
    /// Starts the interpreter, if the command is `python SCRIPT.py ...` and that Python can do it.
    pub(super) fn start(checker: &Checker) -> anyhow::Result<Option<Self>> {
        let words = &checker.options.command;
        let own @ [program, script, ..] = privileges::own(words) else { return Ok(None) };
        let program = program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        if program.rsplit('/').next() != Some("python") || script.starts_with('-') || !script.ends_with(".py")
        {
            return Ok(None);
        }
        let (head, tail) = words.split_at(words.len() - own.len() + 1);
        let words = [head, &["-c", include_str!("forked.py")].map(str::to_owned), tail].concat();
        let ((errors, errors_end), (output, output_end)) = (io::pipe()?, io::pipe()?);
        let (control, control_end) = UnixStream::pair()?;
        checker.start(&words, |command| {
            command.stdin(OwnedFd::from(control_end)).stdout(output_end).stderr(errors_end);
        })?;
        let forked = Self { control, errors, output, is_fit: true };
        if forked.listen(Keep::First(0), checker.limit())?.0.is_some_and(|line| line == "ready") {
            return Ok(Some(forked));
        }
        namespaces::end_all_others();
        Ok(None)
    }

    /// Runs the script. Returns its exit status, unless it timed out, and its stderr and stdout.
    pub(super) fn run(
        &mut self,
        keep: Keep,
        limit: Duration,
    ) -> io::Result<(Option<ExitStatus>, [Capture; 2])> {
        self.control.write_all(b"\n")?;
        let (line, streams) = self.listen(keep, limit)?;
        let status = line.and_then(|line| line.parse().ok());
        self.is_fit = status.is_some() && descendants::list().len() == 1;
        Ok((status.map(ExitStatus::from_raw), streams))
    }

    /// The interpreter's next line, and what was printed until then.
    fn listen(&self, keep: Keep, limit: Duration) -> io::Result<(Option<String>, [Capture; 2])> {
        let until = Instant::now() + limit;
        let mut status = Capture::new(self.control.try_clone()?, Keep::Last(TAIL))?;
        let mut errors = Capture::new(self.errors.try_clone()?, Keep::Last(TAIL))?;
        let mut output = Capture::new(self.output.try_clone()?, keep)?;
        loop {
            ready(&[status.wanted(), errors.wanted(), output.wanted()], until)?;
            // The order matters: once the status line has arrived, so has all of the child's output.
            [&mut status, &mut errors, &mut output].into_iter().try_for_each(Capture::take)?;
            let line = status.line().filter(|_| !output.is_over());
            if line.is_some() || status.is_closed() || output.is_over() || Instant::now() >= until {
                return Ok((line, [errors, output]));
            }
        }
    }
}
