//! The rollback guard: a record of the store's progress, kept outside the store.
//!
//! An old copy of a store is consistent in itself, but has forgotten later votes and entries. Only such a record reveals
//! that. It is updated once a second, so a copy that is younger than that may pass.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use seawall_openraft::Intent;
use seawall_openraft::seawall::{Engine, Epoch, GroupId, Identity, Index, Store, Witness};
use serde::{Deserialize, Serialize};

use crate::{GROUP, Settings};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Guard {
    pub(crate) store: [u8; 16],
    epoch: u64,
    commit: u64,
    /// The cluster and the node. Release ea81978 does not record them.
    owner: Option<(u64, u64)>,
}

pub(crate) fn path(settings: &Settings) -> io::Result<PathBuf> {
    // Collecting the components drops a trailing slash.
    let mut default = std::path::absolute(&settings.dir)?.components().collect::<PathBuf>().into_os_string();
    default.push(".guard");
    std::path::absolute(settings.guard_file.clone().unwrap_or(default.into()))
}

impl Guard {
    pub(crate) fn of(engine: &Engine) -> Self {
        let commit = engine.group(GroupId(GROUP)).map_or(0, |group| group.commit.min(group.durable_last).0);
        let Identity { cluster, node, store } = engine.identity();
        Self { store, epoch: engine.epoch().0, commit, owner: Some((cluster, node)) }
    }

    /// The record that the store must satisfy, or `None` if the store may start a new one.
    pub(crate) fn for_start(settings: &Settings, path: &Path) -> anyhow::Result<Option<Self>> {
        let existing = || Store::open_read_only(&settings.dir).map(|(store, _)| store.identity().store);
        match settings.intent {
            // This intent opens no store that can vote, so it is also the way out if the record is unreadable.
            Intent::Replacement => Ok(Self::read(path)
                .ok()
                .flatten()
                .filter(|guard| existing().is_ok_and(|id| id == guard.store))),
            Intent::NewCluster => {
                let is_own =
                    |guard: Self| guard.owner.is_none_or(|owner| owner == (settings.cluster, settings.id));
                // An existing store is refused when it is opened, with advice of its own.
                ensure!(
                    !Self::read(path)?.is_some_and(is_own) || existing().is_ok(),
                    "{} shows that this node has run before: if its store is lost, start with --intent replacement. \
                     Delete that file only if the node has a new id, or the whole cluster starts again without data",
                    path.display()
                );
                Ok(None)
            }
            _ => Self::read(path),
        }
    }

    pub(crate) fn witness(self) -> Witness {
        Witness { epoch: Epoch(self.epoch), commits: [(GroupId(GROUP), Index(self.commit))].into() }
    }

    fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let advice =
            || format!("cannot read {}: delete it if the store is certainly the current one", path.display());
        match fs::read(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes.with_context(advice)?).with_context(advice),
        }
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(self, path: &Path) -> io::Result<()> {
        let new = path.with_extension("guard-new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(&self)?)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    }
}
