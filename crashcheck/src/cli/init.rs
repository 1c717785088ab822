//! `crashcheck init`: copies templates from `starts/` into a new directory, so that nothing is overwritten.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};

use crate::console::{Exit, names, print};
use crate::escape;

#[derive(Args, Debug)]
pub(super) struct InitArgs {
    /// Which template to write
    kind: TemplateKind,
    /// The directory to create
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TemplateKind {
    Config,
    Log,
    Sqlite,
    Lmdb,
    Leveldb,
    Rocksdb,
    Postgres,
    Redis,
    Etcd,
    Server,
    Pytest,
    NodeTest,
    GoTest,
}

/// A file of `starts/`: its name and its text.
macro_rules! start {
    ($name:literal) => {
        ($name, include_str!(concat!("../../starts/", $name)))
    };
}

struct Template {
    files: Vec<(&'static str, &'static str)>,
    /// What it needs from PyPI.
    package: Option<&'static str>,
    command: &'static str,
}

impl TemplateKind {
    fn start(self) -> Template {
        let store = |(_, text), package| Template {
            files: vec![("store.py", text), start!("workload.py"), start!("check.py")],
            package,
            command: "mkdir -p data && crashcheck test --dir data --check ./check.py -- ./workload.py data",
        };
        let server = |(_, text), more: &[(&'static str, &'static str)]| Template {
            files: [&[("crash-test", text)], more].concat(),
            package: None,
            command: "./crash-test",
        };
        match self {
            Self::Postgres => server(start!("servers/postgres"), &[]),
            Self::Redis => server(start!("servers/redis"), &[]),
            Self::Etcd => server(start!("servers/etcd"), &[]),
            Self::Server => {
                server(start!("servers/generic"), &[("example.py", start!("servers/example.py").1)])
            }
            Self::Config => store(start!("stores/config.py"), None),
            Self::Log => store(start!("stores/log.py"), None),
            Self::Sqlite => store(start!("stores/sqlite.py"), None),
            Self::Lmdb => store(start!("stores/lmdb.py"), Some("lmdb")),
            Self::Leveldb => store(start!("stores/leveldb.py"), Some("plyvel")),
            Self::Rocksdb => store(start!("stores/rocksdb.py"), Some("rocksdict")),
            Self::Pytest => Template {
                files: vec![start!("crashcheck_fixture.py"), start!("test_crash.py")],
                package: Some("pytest"),
                command: "python3 -m pytest",
            },
            Self::NodeTest => Template {
                files: vec![start!("crashcheck.mjs"), start!("crash.test.mjs")],
                package: None,
                command: "node --test",
            },
            Self::GoTest => Template {
                files: vec![start!("crashcheck.go"), start!("crash_test.go")],
                package: None,
                command: "go test -count=1 *.go",
            },
        }
    }
}

/// Writes the templates and prints the commands that run them.
pub(super) fn init(args: &InitArgs) -> anyhow::Result<Exit> {
    let Template { files, package, command } = args.kind.start();
    fs::create_dir(&args.dir).with_context(|| args.dir.display().to_string())?;
    for (name, text) in &files {
        let (path, mode) = (args.dir.join(name), if text.starts_with("#!") { 0o777 } else { 0o666 });
        let file = File::options().write(true).create_new(true).mode(mode).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .with_context(|| path.display().to_string())?;
    }
    let files: Vec<&str> = files.iter().map(|(name, _)| *name).collect();
    let dir = escape::shell_of_names(&[names::text(Path::new(".").join(&args.dir).as_os_str())]);
    let install = package.map_or(String::new(), |package| format!("  python3 -m pip install {package}\n"));
    print(&format!("wrote {}. Next:\n\n  cd {dir}\n{install}  {command}\n", files.join(", ")))?;
    Ok(Exit::Pass)
}
