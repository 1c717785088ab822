//! Runs the user's checker on a state.
//!
//! A one-shot checker runs once per state, and everything that it started is killed afterwards. Exit code 0 passes;
//! otherwise a line of stderr, usually the last, is the reason. A persistent checker exchanges one JSON line per state,
//! and is restarted if it dies. An unsolicited answer ends the run, because it cannot be matched to a state. Signals,
//! sanitizer reports and timeouts are failures. With an [`Expect`], the command's output is judged here. This code must
//! run as PID 1 of a namespace, or as a subreaper.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::block::tools;
use crate::explore::expect::Expect;
pub use crate::explore::expect::Reason;
use crate::sandbox::multi_dir::{self, Part};
use crate::sandbox::namespaces;
use crate::sandbox::pipes::{Capture, Feed, Keep, ready, wait};
use crate::sandbox::privileges::{self, Rights};
use crate::trace::location::MemoryFile;
use crate::trace::recording::Note;
use crashcheck_console::names;

pub(crate) mod error_line;
mod forked;
mod limit;
mod probing;
pub(crate) mod reading;
mod served;

use forked::Forked;
pub(crate) use limit::Limit;
use served::Host;
pub use served::Serving;

/// How much of the end of stderr is kept.
const TAIL: usize = 64 << 10;
/// The limit on output that an oracle judges.
const MOST_OUTPUT: usize = 64 << 20;
/// How long an answer may be.
const MOST_ANSWER: usize = 1 << 20;
/// Follows the path of a database in the reason for its failure.
const DAMAGED: &str = " is a damaged database: ";
/// Markers of a sanitizer report, which may come with exit code 0.
const SANITIZERS: [&str; 4] = [
    "SUMMARY: AddressSanitizer",
    "SUMMARY: UndefinedBehaviorSanitizer",
    "SUMMARY: ThreadSanitizer",
    "SUMMARY: MemorySanitizer",
];

/// How states are checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckerOptions {
    /// The command and its arguments.
    pub command: Vec<String>,
    /// The built-in check to apply, if any.
    pub expect: Option<Expect>,
    /// A second command that must succeed afterwards.
    pub then: Option<Vec<String>>,
    /// The working directory of the commands, as an encoded name. The default is the state directory.
    pub cwd: Option<String>,
    /// The directories to mount at their own paths, if several were recorded.
    pub parts: Vec<Part>,
    /// Whether it is started once for all states.
    pub persistent: bool,
    /// How long it may take for one state, in milliseconds.
    pub limit_millis: u64,
    /// The user that owns the states. The commands must already be [`confined`](privileges::confined) to that user.
    pub user: Option<Rights>,
    /// The server that runs on each state while it is checked, if any. The checker must not be persistent.
    pub server: Option<Serving>,
}

impl CheckerOptions {
    /// Whether there is a check that could use the server. Otherwise the server only has to start.
    pub(crate) fn has_client(&self) -> bool {
        self.then.is_some() || privileges::own(&self.command).iter().any(|word| word != "true")
    }
}

/// Splits a checker command into arguments, and wraps it in `sh -c` if it needs a shell. An argument equal to `given`,
/// the directory as typed when recording, is replaced by its absolute path `dir`. A relative program or script is
/// looked up in `cwd`.
#[must_use]
pub fn command(text: &str, given: &str, dir: &Path, cwd: &Path) -> Vec<String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || " _-./:=,+@%".contains(c) || !c.is_ascii();
    let mut words: Vec<String> = text.split(' ').map(str::to_owned).collect();
    let mut shown = Vec::new();
    for (i, word) in words.iter_mut().enumerate() {
        let is_dir =
            word == given || (!given.is_empty() && word.trim_end_matches('/') == given.trim_end_matches('/'));
        if i > 0 && is_dir {
            *word = dir.display().to_string();
            shown.push(i);
        }
    }
    let is_local = |word: &str| cwd.join(word).is_file() && !dir.join(word).exists();
    let mut role = Role::Program;
    // After a `cd`, relative paths mean something else.
    for (i, word) in words.iter_mut().enumerate().take_while(|(_, word)| *word != "cd") {
        let next = role.after(word);
        // A shell operator may follow without a space.
        let rest = word.split_off(word.find([';', '|', '&', '<', '>']).unwrap_or(word.len()));
        let is_run = match std::mem::replace(&mut role, next) {
            Role::Program if word.contains('/') => i == 0 || is_local(word),
            Role::Program => is_local(word) && tools::find(word).is_none(),
            Role::Script => is_local(word),
            Role::Argument => false,
        };
        if is_run && !word.starts_with('/') && cwd.join(&*word).exists() {
            // Quote the path if the command goes to a shell.
            let path = cwd.join(&*word).display().to_string();
            let is_word = text.chars().all(plain) || path.chars().all(|c| c != ' ' && plain(c));
            *word = if is_word { path } else { format!("'{}'", path.replace('\'', "'\\''")) };
        }
        word.push_str(&rest);
    }
    if text.chars().all(plain) && !words[0].contains('=') && words[0] != "exec" {
        words.retain(|word| !word.is_empty());
        return words;
    }
    // Quote the directory for the shell.
    for i in shown.into_iter().filter(|_| !dir.display().to_string().chars().all(plain)) {
        words[i] = format!("'{}'", words[i].replace('\'', "'\\''"));
    }
    vec!["/bin/sh".to_owned(), "-c".to_owned(), words.join(" ")]
}

/// What a word of a command line is.
#[derive(Clone, Copy)]
enum Role {
    Program,
    /// The file that an interpreter runs.
    Script,
    Argument,
}

impl Role {
    /// The role of the word that follows `word`, which has this one.
    fn after(self, word: &str) -> Self {
        let name = word.rsplit('/').next().unwrap_or_default();
        let is_duration = word.trim_end_matches(['s', 'm']).parse::<f64>().is_ok();
        match self {
            _ if word.ends_with([';', '|', '&']) => Self::Program,
            Self::Program
                if matches!(name, "env" | "exec" | "timeout") || word.contains('=') || is_duration =>
            {
                self
            }
            Self::Program if name.starts_with("python") || matches!(name, "node" | "sh" | "bash") => {
                Self::Script
            }
            Self::Script if word.starts_with('-') && !matches!(word, "-c" | "-m") => self,
            _ => Self::Argument,
        }
    }
}

/// A command that runs SQLite's integrity check on a file, with `sqlite3` or else `python3`.
///
/// # Errors
/// If neither is installed.
pub fn sqlite(path: &str) -> anyhow::Result<Vec<String>> {
    const PYTHON: &str = "import sqlite3, sys\n\
        for row in sqlite3.connect(sys.argv[1]).execute('PRAGMA integrity_check'): print(row[0])";
    let runs = |words: &[&str]| {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    };
    let own = |words: &[&str]| Ok(words.iter().map(|word| (*word).to_owned()).collect());
    if runs(&["sqlite3", "-version"]) {
        return own(&["sqlite3", "-batch", "-noheader", "-list", path, "PRAGMA integrity_check"]);
    }
    if runs(&["python3", "-c", "import sqlite3"]) {
        return own(&["python3", "-c", PYTHON, path]);
    }
    bail!("there is neither the sqlite3 command nor a python3 with its sqlite3 module: install one")
}

/// Whether a reason is the failure of a database from [`Checker::add_databases`].
pub(crate) fn is_about(reason: &str, database: &str) -> bool {
    reason.strip_prefix(database).is_some_and(|rest| rest.starts_with(DAMAGED))
}

/// Runs the checker command.
#[derive(Debug)]
pub struct Checker {
    options: CheckerOptions,
    dir: PathBuf,
    /// The acknowledgements file for the checker, and the number of lines in it.
    acks: (MemoryFile, usize),
    process: Option<CheckerProcess>,
    forked: Option<Forked>,
    host: Option<Host>,
    /// The databases to check before the command runs, each with the command that checks it.
    databases: Vec<(String, Vec<String>)>,
    /// How often the command was run.
    runs: u64,
    /// The limit that the last check has exceeded.
    exceeded: Option<Limit>,
}

#[derive(Debug)]
struct CheckerProcess {
    child: Child,
    input: Feed,
    output: Capture,
    errors: Capture,
}

#[derive(Deserialize)]
struct CheckerReply {
    ok: bool,
    #[serde(default)]
    reason: String,
}

impl Checker {
    /// Creates a checker for the states mounted at `dir`.
    ///
    /// # Errors
    /// If there is no memory for its file.
    pub fn new(options: CheckerOptions, dir: &Path) -> anyhow::Result<Self> {
        let acks = (MemoryFile::new(&[])?, 0);
        let host = options
            .server
            .as_ref()
            .map(|serving| Host::new(serving, dir, options.has_client()))
            .transpose()?;
        Ok(Self {
            options,
            dir: dir.to_owned(),
            acks,
            process: None,
            forked: None,
            host,
            databases: Vec::new(),
            runs: 0,
            exceeded: None,
        })
    }

    /// Checks the mounted state. `acks` are the acknowledgements before the crash, `history` is the input of an oracle,
    /// and `pending` is the state's ID.
    ///
    /// # Errors
    /// If the command cannot be run at all, or the oracle does not understand the history.
    pub fn check(
        &mut self,
        acks: &[String],
        history: &[Note],
        pending: &str,
    ) -> anyhow::Result<Result<(), Reason>> {
        self.exceeded = None;
        // Every crash point has a prefix of the same list, so the length identifies it.
        if self.acks.1 != acks.len() {
            let text: String = acks.iter().flat_map(|ack| [ack.as_str(), "\n"]).collect();
            self.acks.0.set(text.as_bytes())?;
            self.acks.1 = acks.len();
        }
        if self.options.persistent {
            return self.ask(acks, pending);
        }
        let Some(mut host) = self.host.take() else { return self.run_all(acks, history) };
        let outcome = host.around(pending, || self.run_all(acks, history));
        if host.was_late {
            self.exceeded = Some(Limit::Server);
        }
        self.host = Some(host);
        outcome
    }

    /// Adds SQLite's integrity check of these files to [`Expect::Files`].
    pub(crate) fn add_databases(&mut self, paths: &[String]) -> anyhow::Result<()> {
        for path in paths {
            let file = names::text(self.file(path).as_os_str());
            self.databases.push((path.clone(), privileges::confined(self.options.user, &sqlite(&file)?)));
        }
        Ok(())
    }

    /// Where a path of the recording is during a check.
    fn file(&self, path: &str) -> PathBuf {
        multi_dir::top(&self.options.parts).unwrap_or_else(|| self.dir.clone()).join(names::name(path))
    }

    fn check_databases(&mut self) -> anyhow::Result<Result<(), Reason>> {
        for (path, command) in self.databases.clone() {
            if !self.file(&path).exists() {
                continue;
            }
            let result = match self.run(&command, Keep::First(MOST_OUTPUT))? {
                Ok(printed) => Expect::Sqlite(path.clone()).judge(&[], &printed)?,
                Err(reason) => Err(reason),
            };
            if let Err(reason) = result {
                return Ok(Err(format!("{path}{DAMAGED}{reason}")));
            }
        }
        Ok(Ok(()))
    }

    pub(crate) fn take_exceeded_limit(&mut self) -> Option<Limit> {
        self.exceeded.take()
    }

    /// Runs a one-shot checker, and then the second command.
    fn run_all(&mut self, acks: &[String], history: &[Note]) -> anyhow::Result<Result<(), Reason>> {
        let first = match self.options.expect.clone() {
            None => self.run_own(Keep::Last(0))?.map(drop),
            Some(expect) => self.expected(&expect, !acks.is_empty(), history)?,
        };
        match (first, &self.options.then.clone()) {
            (Ok(()), Some(then)) => Ok(self
                .run(then, Keep::Last(0))?
                .map(drop)
                .map_err(|reason| format!("then {}: {reason}", privileges::own(then).join(" ")))),
            (first, _) => Ok(first),
        }
    }

    /// Runs the command and applies the built-in check.
    fn expected(
        &mut self,
        expect: &Expect,
        acked: bool,
        history: &[Note],
    ) -> anyhow::Result<Result<(), Reason>> {
        if let Expect::Sqlite(path) = expect
            && !multi_dir::top(&self.options.parts).unwrap_or_else(|| self.dir.clone()).join(path).exists()
        {
            // Opening it would create it.
            return Ok(if acked { Err(format!("{path} is not there")) } else { Ok(()) });
        }
        if *expect == Expect::Files {
            let intact = self.check_databases()?;
            let runs = intact.is_ok() && !self.options.command.is_empty();
            return if runs { Ok(self.run_own(Keep::Last(0))?.map(drop)) } else { Ok(intact) };
        }
        let printed = match self.run_own(Keep::First(MOST_OUTPUT))? {
            Ok(printed) => printed,
            Err(reason) => return Ok(Err(reason)),
        };
        if *expect != Expect::Opens {
            return expect.judge(history, &printed);
        }
        Ok(match self.run_own(Keep::First(MOST_OUTPUT))? {
            Err(reason) => Err(format!("opened once more: {reason}")),
            Ok(again) if again != printed => Err("opened once more, it prints something else".to_owned()),
            Ok(_) => Ok(()),
        })
    }

    fn start(&self, words: &[String], streams: impl FnOnce(&mut Command)) -> anyhow::Result<Child> {
        let (program, arguments) = words.split_first().context("the checker has no command")?;
        let mut command = Command::new(program);
        let cwd = self.options.cwd.as_deref().map(|cwd| names::name(cwd).into());
        // With several directories the combined tree has no path, so `getcwd` would fail in it.
        let cwd = cwd.or_else(|| multi_dir::top(&self.options.parts));
        // Its own process group keeps `kill 0` from reaching other processes.
        command.args(arguments).process_group(0);
        // By default it inherits our working directory, which is the state.
        cwd.map(|cwd| command.current_dir(cwd));
        command.env("CRASHCHECK_DIR", &self.dir);
        command.env(privileges::ACKS, self.acks.0.path());
        streams(&mut command);
        command.spawn().with_context(|| format!("the checker {program}"))
    }

    fn limit(&self) -> Duration {
        Duration::from_millis(self.options.limit_millis)
    }

    /// Runs the checker command: directly the first time, then through a fork server if possible.
    fn run_own(&mut self, keep: Keep) -> anyhow::Result<Result<String, Reason>> {
        self.runs += 1;
        // After another command or a server, all processes are killed, which would include the fork server.
        let is_alone =
            self.options.then.is_none() && self.options.server.is_none() && self.databases.is_empty();
        if self.runs == 2 && is_alone {
            self.forked = Forked::start(self)?;
        }
        let limit = self.limit();
        let Some(forked) = &mut self.forked else { return self.run(&self.options.command.clone(), keep) };
        let (ended, streams) = forked.run(keep, limit).context("watching the checker")?;
        if !forked.is_fit {
            self.forked = None;
            namespaces::end_all_others();
        }
        Ok(self.outcome(ended, streams))
    }

    /// Runs a command to completion and returns the kept part of its output.
    fn run(&mut self, words: &[String], keep: Keep) -> anyhow::Result<Result<String, Reason>> {
        let ((errors, errors_end), (output, output_end)) = (io::pipe()?, io::pipe()?);
        let mut streams = [Capture::new(errors, Keep::Last(TAIL))?, Capture::new(output, keep)?];
        let mut child = self.start(words, |command| {
            command.stdin(Stdio::null()).stdout(output_end).stderr(errors_end);
        })?;
        let ended = wait(&mut child, &mut streams, self.limit()).context("watching the checker")?;
        // Leftover processes would disturb the next state. A server must outlive this command, and is killed later.
        if self.options.server.is_none() {
            namespaces::end_all_others();
        }
        Ok(self.outcome(ended, streams))
    }

    fn outcome(
        &mut self,
        ended: Option<ExitStatus>,
        [errors, output]: [Capture; 2],
    ) -> Result<String, Reason> {
        match ended {
            None if output.is_over() => Err(format!("it printed more than {MOST_OUTPUT} bytes: print less")),
            None => {
                self.exceeded = Some(Limit::Check);
                Err(self.silence())
            }
            Some(status) => {
                judge(status, errors.bytes()).map(|()| String::from_utf8_lossy(output.bytes()).into_owned())
            }
        }
    }

    fn silence(&self) -> Reason {
        format!("no answer within {} ms", self.options.limit_millis)
    }

    fn ask(&mut self, acks: &[String], pending: &str) -> anyhow::Result<Result<(), Reason>> {
        if self.process.is_none() {
            self.process = Some(self.begin()?);
        }
        let line =
            json!({ "dir": self.dir.to_string_lossy(), "acks": acks, "pending": pending }).to_string() + "\n";
        let (limit, silence) = (self.limit(), self.silence());
        let process = self.process.as_mut().expect("it was started");
        let begun = Instant::now();
        let reason = match process.answer(&line, limit, silence)? {
            Ok(line) => {
                return Ok(match serde_json::from_str::<CheckerReply>(&line) {
                    Ok(CheckerReply { ok: true, .. }) => Ok(()),
                    Ok(CheckerReply { reason, .. }) if reason.is_empty() => {
                        Err("the checker gave no reason".to_owned())
                    }
                    Ok(CheckerReply { reason, .. }) => Err(reason),
                    Err(_) => Err(format!("the checker answered with no JSON object with \"ok\": {line}")),
                });
            }
            Err(reason) => reason,
        };
        self.exceeded = (begun.elapsed() >= limit).then_some(Limit::Check);
        self.process = None;
        namespaces::end_all_others();
        Ok(Err(reason))
    }

    /// Starts the persistent checker.
    fn begin(&self) -> anyhow::Result<CheckerProcess> {
        let (errors, writer) = io::pipe()?;
        let mut child = self.start(&self.options.command, |command| {
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::from(writer));
        })?;
        let (input, output) = (child.stdin.take(), child.stdout.take());
        Ok(CheckerProcess {
            child,
            input: Feed::new(input.context("its input")?)?,
            output: Capture::new(output.context("its output")?, Keep::First(MOST_ANSWER))?,
            errors: Capture::new(errors, Keep::Last(TAIL))?,
        })
    }
}

impl CheckerProcess {
    /// Sends a request and returns the answer, or why there is none. `silence` is the reason for a timeout.
    fn answer(
        &mut self,
        line: &str,
        limit: Duration,
        silence: Reason,
    ) -> anyhow::Result<Result<String, Reason>> {
        let until = Instant::now() + limit;
        self.output.take()?;
        if self.output.has_words() {
            let words = String::from_utf8_lossy(self.output.bytes()).trim().chars().take(80).collect();
            return unasked(words);
        }
        self.input.give(line.as_bytes());
        while self.input.push().is_ok() {
            if !ready(&[self.output.wanted(), self.errors.wanted(), self.input.wanted()], until)? {
                let is_deaf = !self.input.is_done();
                let deaf = ": the checker does not read its standard input to the end of the line";
                return Ok(Err(silence + if is_deaf { deaf } else { "" }));
            }
            self.errors.take()?;
            self.output.take()?;
            if let Some(line) = self.output.line() {
                let is_unasked = self.output.has_words() || !self.input.is_done();
                return if is_unasked { unasked(line) } else { Ok(Ok(line)) };
            }
            if self.output.is_over() {
                let most = format!("the answer is longer than {MOST_ANSWER} bytes");
                return Ok(Err(most + ": the checker must end it with a new line"));
            }
            if self.output.is_closed() {
                break;
            }
        }
        let ended = wait(&mut self.child, std::slice::from_mut(&mut self.errors), limit)?;
        Ok(Err(match ended {
            Some(status) => judge(status, self.errors.bytes())
                .err()
                .unwrap_or_else(|| "the checker ended without an answer".to_owned()),
            None => "the checker closed its output without an answer".to_owned(),
        }))
    }
}

/// The error for an answer that matches no request.
fn unasked(line: String) -> anyhow::Result<Result<String, Reason>> {
    bail!(
        "the checker gave an unsolicited answer, {line:?}: it must answer each line with one line, \
         and print nothing else on its standard output"
    )
}

fn judge(status: ExitStatus, tail: &[u8]) -> Result<(), Reason> {
    let text = String::from_utf8_lossy(tail);
    let report = text.lines().find(|line| SANITIZERS.iter().any(|mark| line.contains(mark)));
    if let Some(report) = report {
        return Err(report.to_owned());
    }
    let last = error_line::of_checker(tail);
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (_, Some(signal)) => {
            let name = Signal::try_from(signal).map_or("a signal", |s| s.as_str());
            Err(last.map_or_else(|| format!("killed by {name}"), |last| format!("killed by {name}: {last}")))
        }
        (code, _) => Err(last.unwrap_or_else(|| format!("exit code {}", code.unwrap_or(-1)))),
    }
}
