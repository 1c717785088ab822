//! Help examples, man pages and shell completions.
//!
//! In an examples file, each section starts with `[PROGRAM]` or `[PROGRAM SUBCOMMAND]` and ends at a blank line. Its
//! lines are shown at the top of that command's help, and `tools/scripts/test-documented-commands` runs them.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Args, Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

/// The arguments of the subcommand `generate`.
#[derive(Args, Debug)]
#[command(about = "Generate man pages or shell completions")]
pub struct Generate {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand, Debug)]
enum What {
    /// Write a man page for the command and for each subcommand
    Man {
        /// The output directory, which is created if necessary
        dir: PathBuf,
    },
    /// Print a shell completion script
    Completions {
        /// The shell to generate it for
        shell: Shell,
    },
}

impl Generate {
    /// Writes the man pages or completions for `command`.
    ///
    /// # Errors
    /// If a page or the output cannot be written.
    pub fn run(&self, command: Command, examples: &str, out: &mut impl Write) -> io::Result<()> {
        let command = whole(command, examples);
        let name = command.get_name().to_owned();
        match &self.what {
            What::Man { dir } => {
                let source = format!("{name} {}", command.get_version().unwrap_or_default());
                let mut command = command.disable_help_subcommand(true);
                command.build();
                let written = fs::create_dir_all(dir).and_then(|()| write_pages(&command, &source, dir));
                written.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", dir.display())))
            }
            What::Completions { shell } => {
                // Given the full command, the generator would offer hidden subcommands. It also panics on a closed pipe.
                let shown = command.get_subcommands().filter(|sub| !sub.is_hide_set()).cloned();
                // clap requires a `'static` name.
                let mut shown =
                    Command::new(&*name.clone().leak()).version(env!("CARGO_PKG_VERSION")).subcommands(shown);
                let mut script = Vec::new();
                clap_complete::generate(*shell, &mut shown, &name, &mut script);
                // For bash, clap_complete 4.6 spells a hyphen in the program's name in two ways, so no subcommand would match.
                let in_labels = name.replace('-', "__subcmd__");
                let script = String::from_utf8_lossy(&script).replace(&in_labels, &name.replace('-', "__"));
                out.write_all(script.as_bytes())
            }
        }
    }
}

/// Adds the examples to the help of a command and its subcommands, and adds `--quiet` to each leaf subcommand.
pub(crate) fn whole(command: Command, examples: &str) -> Command {
    let begin = |command: Command, name: &str| {
        let heading = format!("[{name}]\n");
        let Some(lines) = examples.split("\n\n").find_map(|part| part.strip_prefix(&heading)) else {
            return command;
        };
        let style = *command.get_styles().get_header();
        command
            .before_help(format!("{style}Examples:{style:#}\n  {}", lines.trim_end().replace('\n', "\n  ")))
    };
    let program = command.get_name().to_owned();
    begin(command, &program).mut_subcommands(|sub| {
        let name = format!("{program} {}", sub.get_name());
        let has_own = sub.has_subcommands() || sub.get_arguments().any(|arg| arg.get_id() == "quiet");
        let quiet = Arg::new("quiet").long("quiet").action(ArgAction::SetTrue).help("Do not show progress");
        // A nested subcommand without examples inherits those of its parent.
        let sub = sub.mut_subcommands(|below| {
            let own = format!("{name} {}", below.get_name());
            begin(begin(below, &name), &own)
        });
        begin(sub, &name).args((!has_own).then_some(quiet))
    })
}

fn write_pages(command: &Command, source: &str, dir: &Path) -> io::Result<()> {
    let man = Man::new(command.clone()).source(source);
    let mut page = Vec::new();
    man.render(&mut page)?;
    if let Some(examples) = command.get_before_help() {
        let mut roff = Roff::new();
        roff.control("SH", ["EXAMPLES"]).control("nf", []);
        for line in examples.to_string().lines().skip(1) {
            roff.text([roman(line.trim_start())]);
        }
        roff.control("fi", []).to_writer(&mut page)?;
    }
    fs::write(dir.join(man.get_filename()), page)?;
    command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set())
        .try_for_each(|sub| write_pages(sub, source, dir))
}
