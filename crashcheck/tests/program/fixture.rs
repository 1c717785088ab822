//! Extends [`Fixture`] with commands that record and explore the roles of this test binary.

use std::env;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use crashcheck::program::file;
use crashcheck::program::recording::Recording;
use crashcheck_core::trace::Op;
use serde_json::Value;

use crate::common::{Fixture, Ran, of_processes, until};

/// The options that select each recorder.
pub(crate) const RECORDERS: [[&str; 2]; 2] = [["--by", "fuse"], ["--by", "ptrace"]];

impl Fixture {
    /// A fixture with a recording of a role, which must succeed without gaps.
    #[track_caller]
    pub(crate) fn of(role: &str) -> Self {
        Self::of_with(&[], role)
    }

    /// The same, with options of `record`.
    #[track_caller]
    pub(crate) fn of_with(options: &[&str], role: &str) -> Self {
        let fixture = Self::new();
        fixture.record_with(options, role).ends(0).json_has("gaps", 0);
        fixture
    }

    /// A fixture with a recording of a shell script, which must succeed.
    #[track_caller]
    pub(crate) fn of_shell(options: &[&str], script: &str) -> Self {
        let fixture = Self::new();
        fixture.record_shell(options, script).ends(0);
        fixture
    }

    /// A fixture whose directory holds these files, separated by spaces, each with `contents`.
    pub(crate) fn holding(files: &str, contents: &str) -> Self {
        let fixture = Self::new();
        files.split(' ').for_each(|name| fixture.write(&format!("data/{name}"), contents));
        fixture
    }

    pub(crate) fn recording(&self) -> Recording {
        file::read(&self.trace()).unwrap()
    }

    /// Edits the recording and removes this user's seal, as if it came from someone else.
    pub(crate) fn forge(&self, change: impl FnOnce(&mut Recording)) {
        let mut recording = self.recording();
        change(&mut recording);
        fs::write(self.trace(), file::encode(&recording)).unwrap();
    }

    /// Makes the directory accessible to all users, with a copy of this program as `roles`, and gives `data` to
    /// the user `nobody`.
    pub(crate) fn open_to_all(&self) -> &Path {
        fs::set_permissions(self.home.path(), fs::Permissions::from_mode(0o755)).unwrap();
        copy_program(me(), self.path("roles"));
        chown(self.data(), Some(65534), Some(65534)).unwrap();
        self.home.path()
    }

    /// Empties the recorded directory.
    pub(crate) fn clear_data(&self) {
        fs::remove_dir_all(self.data()).and_then(|()| fs::create_dir(self.data())).unwrap();
    }

    /// Waits until no process or mount refers to this directory.
    #[track_caller]
    pub(crate) fn leaves_nothing(&self) {
        until("processes or mounts are left", || traces_of(self.home.path()) == (0, 0));
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.path("data")
    }

    pub(crate) fn trace(&self) -> PathBuf {
        self.path("run.trace")
    }

    /// Records a command, with options of `record` before it.
    pub(crate) fn record_command(&self, options: &[&str], command: &[&str]) -> Ran {
        let head = ["record", "--json", "--dir", "data", "-o", "run.trace"];
        self.run(&[&head, options, &["--"], command].concat())
    }

    /// Records a line of the shell.
    pub(crate) fn record_shell(&self, options: &[&str], script: &str) -> Ran {
        self.record_command(options, &["/bin/sh", "-c", script])
    }

    /// Records a role of this program.
    pub(crate) fn record_with(&self, options: &[&str], role: &str) -> Ran {
        self.record_command(options, &[&me(), role, "data"])
    }

    /// Records a role that must succeed without gaps.
    #[track_caller]
    pub(crate) fn record(&self, role: &str) -> Ran {
        self.record_with(&[], role).ends(0).json_has("gaps", 0)
    }

    /// Explores the recording with a role as its checker.
    pub(crate) fn explore(&self, role: &str, options: &[&str]) -> Ran {
        self.check(&play(role), options)
    }

    /// Explores the recording with a shell command as its checker.
    pub(crate) fn check(&self, checker: &str, options: &[&str]) -> Ran {
        self.explore_with(&[&["--check", checker], options].concat())
    }

    pub(crate) fn explore_with(&self, options: &[&str]) -> Ran {
        self.run(&[&["explore", "run.trace", "--json"], options].concat())
    }

    pub(crate) fn show(&self) -> String {
        self.run(&["show", "run.trace"]).out
    }

    /// Asserts that `crashcheck show` prints each text.
    #[track_caller]
    pub(crate) fn shows(&self, texts: &[&str]) {
        texts.iter().fold(self.run(&["show", "run.trace"]), |ran, text| ran.out_has(text));
    }
}

impl Ran {
    /// Asserts that some class has `symptom` in its symptom, and a missing sync that starts with `sync`.
    #[track_caller]
    pub(crate) fn finds(self, symptom: &str, sync: &str) -> Self {
        let found = symptoms(&self.json());
        assert!(
            found.iter().any(|(one, missing)| one.contains(symptom) && missing.starts_with(sync)),
            "{found:#?}"
        );
        self
    }
}

/// Records a script in a directory that holds `files`, each with `contents`.
pub(crate) fn recorded(files: &str, contents: &str, script: &str) -> Fixture {
    let fixture = Fixture::holding(files, contents);
    fixture.record_shell(&[], script).ends(0);
    fixture
}

/// Copies in another process. A child that another test has just forked would keep this one's file open, and an exec of the copy
/// would fail with ETXTBSY.
pub(crate) fn copy_program(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    assert!(Command::new("cp").arg(from.as_ref()).arg(to.as_ref()).status().unwrap().success());
}

/// This program's path.
pub(crate) fn me() -> String {
    env::current_exe().unwrap().to_str().unwrap().to_owned()
}

/// The command of a checker that is a role of this program.
pub(crate) fn play(role: &str) -> String {
    format!("{} {role} data", me())
}

/// How many processes have a marker in their arguments, and how many in their mounts.
pub(crate) fn traces_of(word: &Path) -> (usize, usize) {
    let count = |file| of_processes(file).filter(|text| text.contains(word.to_str().unwrap())).count();
    (count("cmdline"), count("mountinfo"))
}

/// The symptom and the missing sync of each class in a JSON report.
pub(crate) fn symptoms(json: &Value) -> Vec<(String, String)> {
    let classes = json["classes"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or("none").to_owned();
    classes.iter().map(|class| (text(&class["symptom"]), text(&class["missing_sync"]))).collect()
}

/// Appends a step to a recording.
pub(crate) fn add(recording: &mut Recording, op: Op) {
    recording.trace.steps.push(op.into());
    recording.metas.push(recording.metas[0]);
}

/// A size or seed, which an environment variable may override.
pub(crate) fn setting(name: &str, usual: u64) -> u64 {
    env::var(name).ok().map_or(usual, |text| text.parse().expect(name))
}
