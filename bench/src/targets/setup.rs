//! Finds or builds the executables that host the engines of a run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::rows::{Kind, Row};
use crate::child::build;
use crate::engines::{EARLIER, ENGINES};

const PEERS: [&str; 2] = ["peers", "seawall-bench-peers"];
const CLUSTER: [&str; 2] = ["cluster", "seawall-bench-cluster"];
const LOAD: [&str; 2] = ["../tools/node", "seawall-load"];
const COMMAND: [&str; 2] = ["../tools", "seawall"];

/// Absolute paths, because child processes run in other directories.
pub(crate) struct Programs {
    own: PathBuf,
    earlier: Option<PathBuf>,
    others: BTreeMap<&'static str, PathBuf>,
}

/// The package and the program that host an engine, unless `seawall-bench` does.
fn package(kind: Kind, engine: &str) -> Option<[&'static str; 2]> {
    match kind {
        Kind::Cluster { .. } | Kind::Transfer { .. } | Kind::Groups { .. } => Some(CLUSTER),
        Kind::Node { .. } | Kind::Replacement { .. } => Some(LOAD),
        Kind::Import { .. } => Some(COMMAND),
        _ => ENGINES.iter().any(|e| e.name == engine && e.peer.is_some()).then_some(PEERS),
    }
}

fn find(path: &Path) -> anyhow::Result<PathBuf> {
    path.canonicalize().with_context(|| format!("finding {}", path.display()))
}

impl Programs {
    /// Builds everything that the rows need, so that no compiler runs between two measurements.
    pub(crate) fn new(rows: &[Row], prebuilt: Option<&Path>, earlier: Option<&Path>) -> anyhow::Result<Self> {
        let (earlier, mut others) = (earlier.map(find).transpose()?, BTreeMap::new());
        let engines = || rows.iter().flat_map(|row| row.engines.iter().map(|engine| (row.kind, *engine)));
        let is_used = |name| engines().any(|(_, engine)| engine == name);
        let features: Vec<_> = ENGINES.iter().filter(|e| is_used(e.name)).filter_map(|e| e.peer).collect();
        for needed @ [package, program] in engines().filter_map(|(kind, engine)| package(kind, engine)) {
            if !others.contains_key(program) {
                let path = match prebuilt {
                    Some(dir) => find(&dir.join(program))?,
                    None => build(package, if needed == PEERS { &features } else { &[] })?,
                };
                others.insert(program, path.with_file_name(program));
            }
        }
        Ok(Self { own: std::env::current_exe()?, earlier, others })
    }

    /// The executable that hosts an engine, and the engine's name there. Fails if the earlier build lacks the program.
    pub(crate) fn host<'e>(&self, kind: Kind, engine: &'e str) -> anyhow::Result<(PathBuf, &'e str)> {
        let program = package(kind, engine).map(|[_, program]| program);
        if engine != EARLIER {
            return Ok((program.map_or(&self.own, |program| &self.others[program]).clone(), engine));
        }
        let earlier = self.earlier.as_ref().context("there is no earlier build")?;
        Ok((find(&program.map_or(earlier.clone(), |program| earlier.with_file_name(program)))?, "seawall"))
    }
}
