//! Every option that a message recommends exists in the subcommand that prints it.

use crate::common::{Fixture, finish};

/// Runs a command with a `/dev` that has no FUSE device.
const NO_FUSE: &str = "mount -t tmpfs none /dev && mknod -m 666 /dev/null c 1 3 && exec \"$@\"";

/// Whether FUSE is missing, a command line, a script for it to run, and a part of its advice.
const CASES: &[(bool, &str, &str, &str)] = &[
    (true, "record --dir data -o new.trace --by fuse", "true", "--by ptrace"),
    (true, "test --dir data --by fuse", "true", "--by ptrace"),
    (true, "test --dir data", "true", "recording by ptrace"),
    (true, "mount data", "true", "load the kernel's module"),
    (true, "fuzz --dir data --expect log", "true", "load the kernel's module"),
    (true, "fault --dir data --call write --error EIO", "true", "load the kernel's module"),
    (false, "mount /etc", "true", "name a directory of yours"),
    (false, "cluster /etc", "true", "name a directory of yours"),
    (false, "test --dir /etc", "true", "with --dir"),
    (false, "explore run.trace --check true --at /etc", "", "with --at"),
    (false, "explore run.trace --check true", "", "changed nothing"),
    (false, "mount data", "trap : 40; touch data/a; kill -40 $$", "real-time signal 40"),
    (false, "test --dir data --check true --states 2", "echo 1 > data/a; echo 2 > data/b", "--resume"),
    (
        false,
        "fault --dir data --call write --error EIO --check true --states 1",
        "echo 1 > data/c",
        "raise --states",
    ),
];

/// The options in a text, except in the quoted commands of other subcommands and programs.
fn options(text: &str) -> Vec<&str> {
    let own = text
        .split('`')
        .filter(|part| !["crashcheck ", "docker ", "podman "].iter().any(|name| part.starts_with(name)));
    let words = own.flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric() && c != '-'));
    words.filter(|word| word.len() > 2 && word.starts_with("--")).collect()
}

pub(crate) fn names_only_options_of_the_subcommand() {
    let fixture = Fixture::of_shell(&[], "true");
    for (lacks_fuse, line, script, advice) in CASES {
        let mut words: Vec<&str> = line.split(' ').collect();
        words.extend(["--", "sh", "-c", script].iter().filter(|_| !script.is_empty()));
        let wrapper: &[&str] = if *lacks_fuse { &["unshare", "-m", "sh", "-c", NO_FUSE, "-"] } else { &[] };
        let ran = finish(&mut fixture.wrapped(wrapper, &words)).prints(advice);
        let help = fixture.run(&[words[0], "--help"]).out;
        let declared: Vec<&str> = help
            .lines()
            .filter(|line| line.trim_start().starts_with('-'))
            .filter_map(|line| options(line).first().copied())
            .collect();
        let printed = ran.out + &ran.err;
        assert!(options(&printed).iter().all(|option| declared.contains(option)), "{line}: {printed}");
    }
}
