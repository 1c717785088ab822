//! The checker options that several subcommands share.

use std::path::PathBuf;

use anyhow::bail;
use clap::Args;

use super::server::ServerArgs;
use crate::console::{Usage, complain, names, values};
use crate::escape;
use crate::explore::checker::{self, CheckerOptions, Serving};
use crate::explore::expect::Expect;
use crate::sandbox::privileges::{self, Rights};
use crate::trace::recording::Origin;

#[derive(Args, Clone, Debug)]
pub(super) struct CheckArgs {
    /// The command that checks a state; with --expect, the command that opens the store or prints its contents
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) check: Option<String>,
    /// Use a built-in check: files, opens, sqlite=PATH, log, kv, consensus
    #[arg(long, value_name = "WHAT", value_parser = Expect::parse)]
    pub(super) expect: Option<Expect>,
    /// A second command that must succeed after the check, such as one that writes
    #[arg(long, value_name = "COMMAND", help_heading = "Checker")]
    pub(super) then: Option<String>,
    /// Start the checker once and send it every state
    #[arg(long, requires = "check", conflicts_with_all = ["expect", "then", "server"], help_heading = "Checker")]
    pub(super) persistent: bool,
    /// Run commands as this unprivileged user, who also owns the files of each state
    #[arg(long, value_name = "NAME", value_parser = Rights::of, help_heading = "Checker")]
    pub(super) user: Option<Rights>,
    /// Time limit for checking one state; a plain number is milliseconds
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = check_limit, help_heading = "Checker")]
    pub(super) check_limit: u64,
    #[command(flatten)]
    pub(super) serving: ServerArgs,
}

/// Parses the time limit of a check. A small plain number is probably meant as seconds, which the other limits take.
pub(super) fn check_limit(text: &str) -> Result<u64, String> {
    let millis = values::whole_millis(text)?;
    if text.parse::<f64>().is_ok() && millis < 1000 {
        complain(&format!(
            "--check-limit {text} means {text} milliseconds: write {text}s for seconds, or {text}ms"
        ))
        .map_err(|e| e.to_string())?;
    }
    Ok(millis)
}

impl CheckArgs {
    /// Whether the user chose a checker.
    pub(super) fn is_given(&self) -> bool {
        self.check.is_some() || self.expect.is_some() || self.serving.server.is_some()
    }
}

pub(super) fn checker_options(args: &CheckArgs, origin: &Origin) -> anyhow::Result<CheckerOptions> {
    let dir = PathBuf::from(names::name(&origin.dir));
    let cwd = std::env::current_dir()?;
    let words = |text: &str| checker::command(text, &origin.given, &dir, &cwd);
    let names_dir = |text: &String| text.split(' ').skip(1).any(|word| word == origin.given);
    if args.check.iter().chain(&args.then).any(names_dir)
        && !matches!(&*origin.given, "" | ".")
        && origin.given != origin.dir
    {
        let (given, dir) = (escape::word(&origin.given), escape::word(&origin.dir));
        complain(&format!(
            "in the checker's command, {given} stands for {dir}; quote the word to keep it as it is"
        ))?;
    }
    let command = match (&args.expect, &args.check) {
        (Some(Expect::Sqlite(_)), Some(_)) => {
            bail!(Usage("--expect sqlite takes no --check command: use --then".into()))
        }
        (Some(Expect::Sqlite(path)), None) => checker::sqlite(path)?,
        (_, Some(text)) => words(text),
        (Some(Expect::Files), None) => Vec::new(),
        // The server only has to start.
        (None, None) if args.serving.server.is_some() => words("true"),
        (_, None) => bail!(Usage("a checker is needed: --check COMMAND, or --expect files".into())),
    };
    let confined = |words: Vec<String>| match words.is_empty() {
        true => words,
        false => privileges::confined(args.user, &words),
    };
    Ok(CheckerOptions {
        command: confined(command),
        expect: args.expect.clone(),
        then: args.then.as_deref().map(words).map(confined),
        cwd: None,
        parts: origin.parts.clone(),
        user: args.user,
        persistent: args.persistent,
        limit_millis: args.check_limit,
        server: args.serving.options(args.user)?.map(Serving::new).transpose()?,
    })
}
