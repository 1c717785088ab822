//! `crashcheck engine` and `crashcheck kill`, which moved to the program `seawall-check`.
//!
//! Both are hidden commands that keep the flags of release 948f855. They translate their arguments and replace this
//! process with `seawall-check`, which validates the values. crashcheck does not link it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Args, FromArgMatches};

use crate::console::{Exit, Missing};

const PROGRAM: &str = "seawall-check";

/// A flag of `crashcheck engine` that selects a subcommand of `seawall-check`.
struct Mode {
    flag: &'static str,
    subcommand: &'static str,
    /// The options that apply to it. The others are accepted and ignored, as they always were.
    options: &'static str,
}

/// What `crashcheck engine` does without such a flag.
const EXPLORE: Mode = Mode {
    flag: "",
    subcommand: "explore",
    options: "length groups max-units omissions tears nested nested-every profile seconds states complete seed resume jobs json",
};

const MODES: &[Mode] = &[
    Mode { flag: "replay", subcommand: "replay", options: "max-units omissions tears nested profile json" },
    Mode { flag: "mutants", subcommand: "mutants", options: "row seconds seed jobs json" },
    Mode { flag: "flip-bits", subcommand: "flip-bits", options: "jobs json" },
    Mode { flag: "scoreboard", subcommand: "scoreboard", options: "row seconds progress jobs json" },
    Mode { flag: "replicas", subcommand: "replicas", options: "states resume seconds seed jobs json" },
    Mode { flag: "second-reader", subcommand: "second-reader", options: "cases resume seed jobs json" },
    Mode { flag: "spec-traces", subcommand: "spec-traces", options: "out seed json" },
];

/// The flags that take no value.
const SWITCHES: &[&str] = &["complete", "json", "mutants", "flip-bits", "second-reader"];

/// The arguments of `crashcheck engine`, translated to those of `seawall-check`.
#[derive(Debug)]
pub(super) struct EngineArgs(pub(super) Vec<OsString>);

impl Args for EngineArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let arg = |name: &'static str| match SWITCHES.contains(&name) {
            true => Arg::new(name).long(name).action(ArgAction::SetTrue),
            false => Arg::new(name).long(name).value_parser(clap::value_parser!(OsString)),
        };
        let mut options: Vec<_> = MODES.iter().chain([&EXPLORE]).flat_map(|m| m.options.split(' ')).collect();
        options.sort_unstable();
        options.dedup();
        let mode = |mode: &Mode| arg(mode.flag).help(format!("Run `{PROGRAM} {}`", mode.subcommand));
        command
            .args(MODES.iter().map(mode))
            .args(options.into_iter().map(arg))
            .group(ArgGroup::new("mode").args(MODES.iter().map(|mode| mode.flag)))
            .mut_arg("scoreboard", |arg| arg.num_args(0..=1).default_missing_value("gate"))
            .mut_arg("progress", |arg| arg.requires("scoreboard"))
            .mut_arg("cases", |arg| arg.requires("second-reader"))
            .mut_arg("out", |arg| arg.requires("spec-traces"))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for EngineArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_given =
            |name: &str| matches.value_source(name) == Some(clap::parser::ValueSource::CommandLine);
        let value =
            |name: &str| if SWITCHES.contains(&name) { None } else { matches.get_one::<OsString>(name) };
        let mode = MODES.iter().find(|mode| is_given(mode.flag));
        let positional = mode.and_then(|mode| value(mode.flag));
        let mode = mode.unwrap_or(&EXPLORE);

        let mut words = vec![OsString::from(mode.subcommand)];
        words.extend(positional.cloned());
        for name in mode.options.split(' ').filter(|name| is_given(name)) {
            let renamed = if (mode.flag, name) == ("replicas", "states") { "cases" } else { name };
            let mut word = OsString::from(format!("--{renamed}"));
            if let Some(value) = value(name) {
                word.extend([OsStr::new("="), value]);
            }
            words.push(word);
        }
        Ok(Self(words))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|args| *self = args)
    }
}

/// The arguments of `crashcheck kill`, which are those of `seawall-check kill`.
#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
pub(super) struct KillArgs {
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    words: Vec<OsString>,
}

impl KillArgs {
    pub(super) fn translated(self) -> Vec<OsString> {
        std::iter::once("kill".into()).chain(self.words).collect()
    }
}

/// Replaces this process with `seawall-check`. Returns only if that fails.
pub(super) fn hand_over(words: &[OsString]) -> anyhow::Result<Exit> {
    let this = env::current_exe().context("looking for this program")?;
    let sibling = this.with_file_name(PROGRAM);
    let installed = || Command::new(if sibling.is_file() { sibling.as_os_str() } else { PROGRAM.as_ref() });
    let error = cargo_run(&this).unwrap_or_else(installed).args(words).exec();
    if error.kind() != ErrorKind::NotFound {
        return Err(error).with_context(|| format!("starting {PROGRAM}"));
    }
    Err(Missing(format!(
        "this command has moved to {PROGRAM}, which is neither next to crashcheck nor on the PATH: run \
         `cargo install --locked --path crashcheck/seawall` in a checkout of seawall, then try again"
    ))
    .into())
}

/// If cargo started this program from a checkout, the command that builds and runs `seawall-check` with the same profile.
/// A binary that is already there may be older than the source, and would give a verdict on another engine.
fn cargo_run(this: &Path) -> Option<Command> {
    let package = env::var_os("CARGO_MANIFEST_DIR").filter(|dir| dir == env!("CARGO_MANIFEST_DIR"))?;
    let manifest = Some(Path::new(&package).join("seawall/Cargo.toml")).filter(|path| path.is_file())?;
    let profile = this.parent()?.file_name()?;
    let mut cargo = Command::new(env::var_os("CARGO")?);
    cargo.args(["run", "--manifest-path"]).arg(manifest);
    cargo.arg("--profile").arg(if profile == "debug" { "dev".as_ref() } else { profile }).arg("--");
    Some(cargo)
}
