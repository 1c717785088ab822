//! Finds what a subject needs on this machine, and installs its pinned packages into a cache, one directory each.
//!
//! Commands in the manifest may use these placeholders: `{dir}` for the recorded directory, `{subjects}` for the
//! workloads' directory, `{node}` and `{python}` for the interpreters, `{crates}` for the built Rust subjects,
//! `{seawall}` for the `seawall` command, and `{servers}` for the server templates of `crashcheck init`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::block::tools::find;
use crate::escape;
pub use crate::sandbox::pipes::last_line;
use crate::subjects::table::{Expected, Subject};

/// Where the subjects are, and where what they need goes.
#[derive(Clone, Debug)]
pub struct Places {
    /// The workloads and checkers.
    pub subjects: PathBuf,
    /// Packages, programs, recordings.
    pub cache: PathBuf,
}

/// How many states to check for a subject that must pass, and for one that must fail, whose classification costs extra.
const STATES: [u64; 2] = [1500, 400];

/// Why a subject cannot be run here.
pub type Missing = String;

/// A subject that has all that it needs.
#[derive(Clone, Debug)]
pub struct Ready {
    /// The subject, with its commands ready to run.
    pub subject: Subject,
    /// The directory that is recorded.
    pub dir: PathBuf,
    /// The recording.
    pub trace: PathBuf,
    /// How many of its crash states are checked, at most.
    pub states: u64,
    /// What its commands find in their environment.
    pub environment: Vec<(&'static str, String)>,
    /// Directories in which there is something that it runs.
    pub needed: Vec<PathBuf>,
}

impl Ready {
    /// The options of `record` and `explore` that run its server, if it has one.
    pub(super) fn serving(&self) -> Vec<String> {
        let Subject { server, ready, .. } = &self.subject;
        let given =
            [("--server", server), ("--ready", ready)].into_iter().filter(|(_, words)| !words.is_empty());
        given.flat_map(|(option, words)| [option.to_owned(), escape::shell(words)]).collect()
    }
}

impl Places {
    /// Installs what a subject needs, and fills in its placeholders.
    ///
    /// # Errors
    /// What is missing.
    pub fn provide(&self, subject: &Subject) -> Result<Ready, Missing> {
        let runs = self.cache.join("runs");
        let name = &subject.name;
        let name = subject.profile.as_ref().map_or(name.clone(), |profile| format!("{name}-{profile}"));
        let (dir, trace) = (runs.join(&name), runs.join(format!("{name}.trace")));
        let words = || subject.prepare.iter().chain(&subject.workload).chain(&subject.check);
        let needs = |what: &str| words().any(|word| word.contains(what));
        let mut known = vec![("{dir}", text(&dir)?), ("{subjects}", text(&self.subjects)?)];
        let mut environment = Vec::new();
        let mut needed = vec![self.subjects.clone(), self.cache.clone()];
        if needs("{node}") {
            let node = program("node", "nodejs")?;
            needed.extend(tree(&node));
            known.push(("{node}", text(&node)?));
            if let Some(package) = &subject.npm {
                let modules = self.npm(subject, package)?.join("node_modules");
                environment.push(("NODE_PATH", text(&modules)?));
            }
        }
        if needs("{python}") {
            let (python, trees) = python()?;
            needed.extend(trees);
            let mut path = text(&self.subjects.join("shared"))?;
            if let Some(package) = &subject.pip {
                path = format!("{}:{path}", text(&self.pip(subject, package, &python)?)?);
            }
            environment.extend([("PYTHONPATH", path), ("PYTHONDONTWRITEBYTECODE", "1".to_owned())]);
            known.push(("{python}", python));
        }
        if needs("{crates}") {
            known.push(("{crates}", text(&self.crates(subject)?)?));
        }
        if needs("{seawall}") {
            let seawall = seawall()?;
            needed.extend(seawall.parent().map(Path::to_owned));
            known.push(("{seawall}", text(&seawall)?));
        }
        if needs("{servers}") {
            let servers = self.subjects.with_file_name("starts").join("servers");
            if !servers.is_dir() {
                return Err(format!(
                    "there is no {}: give --from a directory in a checkout",
                    servers.display()
                ));
            }
            known.push(("{servers}", text(&servers)?));
            needed.push(servers);
        }
        let mut subject = subject.clone();
        let Subject { prepare, workload, check, adapter, server, ready, .. } = &mut subject;
        for words in [prepare, workload, check, adapter, server, ready] {
            *words = filled(words, &known);
        }
        let states = subject.states.unwrap_or(STATES[usize::from(subject.expected == Expected::Fail)]);
        Ok(Ready { subject, dir, trace, states, environment, needed })
    }

    fn npm(&self, subject: &Subject, package: &str) -> Result<PathBuf, Missing> {
        let npm = program("npm", "npm")?;
        self.once(subject, |into| {
            let mut command = Command::new(npm);
            command.args(["install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix"]);
            command.arg(into).args(package.split(' '));
            command
        })
    }

    fn pip(&self, subject: &Subject, package: &str, python: &str) -> Result<PathBuf, Missing> {
        run(Command::new(python).args(["-c", "import pip"]))
            .map_err(|e| format!("{python} has no pip ({e}): install the package python3-pip"))?;
        self.once(subject, |into| {
            let mut command = Command::new(python);
            command.args(["-m", "pip", "install", "--quiet", "--no-deps", "--target"]);
            command.arg(into).args(package.split(' '));
            command
        })
    }

    /// Runs an installation into a directory of the subject's own, unless it was done before.
    fn once(&self, subject: &Subject, install: impl FnOnce(&Path) -> Command) -> Result<PathBuf, Missing> {
        let into = self.cache.join("packages").join(&subject.name);
        let done = into.join("installed");
        if !done.exists() {
            // Remove any interrupted installation.
            let _ = fs::remove_dir_all(&into);
            fs::create_dir_all(&into).map_err(|e| format!("{}: {e}", into.display()))?;
            run(&mut install(&into)).map_err(|e| format!("cannot install it: {e}"))?;
            fs::write(&done, "").map_err(|e| format!("{}: {e}", done.display()))?;
        }
        Ok(into)
    }

    fn crates(&self, subject: &Subject) -> Result<PathBuf, Missing> {
        let cargo = program("cargo", "cargo")?;
        let target = self.cache.join("crates");
        let mut command = Command::new(cargo);
        command.args(["build", "--quiet", "--locked", "--manifest-path"]);
        command.arg(self.subjects.join("crates/Cargo.toml")).arg("--target-dir").arg(&target);
        command.args(subject.feature.iter().flat_map(|feature| ["--features", feature]));
        run(&mut command).map_err(|e| format!("cannot build it: {e}"))?;
        Ok(target.join("debug"))
    }
}

/// Replaces the placeholders in a command.
fn filled(words: &[String], known: &[(&str, String)]) -> Vec<String> {
    let fill =
        |word: &String| known.iter().fold(word.clone(), |word, (name, value)| word.replace(name, value));
    words.iter().map(fill).collect()
}

/// A program of the search path.
fn program(name: &str, package: &str) -> Result<PathBuf, Missing> {
    find(name).ok_or_else(|| format!("there is no {name} here: install the package {package}"))
}

/// The installation prefix of a program.
fn tree(program: &Path) -> Option<PathBuf> {
    let real = fs::canonicalize(program).ok()?;
    let dir = real.parent()?;
    Some(if dir.ends_with("bin") { dir.parent()?.to_owned() } else { dir.to_owned() })
}

/// The real interpreter, since `PATH` may lead to a shim, and its library directories.
fn python() -> Result<(String, Vec<PathBuf>), Missing> {
    const ASK: &str = "import sys; print(sys.executable, sys.prefix, sys.base_prefix, sep='\\n')";
    let mut command = Command::new(program("python3", "python3")?);
    let printed = run(command.args(["-c", ASK]))
        .map_err(|e| format!("python3 does not run ({e}): install the package python3"))?;
    let mut lines = printed.lines();
    let executable = lines.next().unwrap_or_default().to_owned();
    Ok((executable, lines.map(PathBuf::from).collect()))
}

fn seawall() -> Result<PathBuf, Missing> {
    let here = env::current_exe().map_err(|e| format!("cannot find the path of this executable: {e}"))?;
    let seawall = here.with_file_name("seawall");
    if seawall.is_file() {
        return Ok(seawall);
    }
    let where_ = seawall.display();
    Err(format!("there is no {where_}: build it with `cargo build -p seawall-tools`, in the same profile"))
}

/// Runs a command and returns its stdout, or on failure the last line of its stderr.
fn run(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().display().to_string();
    let done = command.stdin(Stdio::null()).output().map_err(|e| format!("{name}: {e}"))?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    Err(last_line(&done.stderr).unwrap_or_else(|| format!("{name} ended with {}", done.status)))
}

fn text(path: &Path) -> Result<String, Missing> {
    path.to_str().map(str::to_owned).ok_or_else(|| format!("{} is not valid UTF-8", path.display()))
}

#[cfg(test)]
mod tests {
    use super::filled;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn placeholders_are_replaced_in_every_argument() {
        let known = [("{dir}", "/d".to_owned()), ("{python}", "/bin/py".to_owned())];
        let check = |text: &str, expected: &str| {
            assert_eq!(filled(&words(text), &known), words(expected));
        };
        check("{python} {dir}/w.py run {dir}", "/bin/py /d/w.py run /d");
        check("{other} x", "{other} x");
    }
}
