//! The places that `targets` measures in: the directories of `--on` or `--dir`, and the volumes of `--volumes`.

use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;
use seawall_bench::environment::Environment;
use seawall_bench::results::Case;
use seawall_bench::scratch::Scratch;

use super::rows::Row;
use crate::volume::{FileSystem, Volume};

pub(super) struct Place {
    /// The directory that the user named, or the volume's mount point.
    pub(super) name: PathBuf,
    /// The directory for the stores.
    pub(super) dir: PathBuf,
    /// What tells its results from those of another place with the same kind of file system.
    pub(super) label: Option<String>,
}

/// Dropping this removes all that was made.
pub(super) struct Places {
    dirs: Vec<(PathBuf, Scratch)>,
    /// They come first, so that they are unmounted before `images` is removed.
    volumes: Vec<Volume>,
    images: Option<Scratch>,
}

impl Places {
    pub(super) fn in_dirs(dirs: &[PathBuf]) -> anyhow::Result<Self> {
        let mut places = Self { dirs: Vec::new(), volumes: Vec::new(), images: None };
        for dir in dirs {
            let scratch = Scratch::new(dir)?;
            let dir = dir.canonicalize()?;
            if places.dirs.iter().all(|(other, _)| *other != dir) {
                places.dirs.push((dir, scratch));
            }
        }
        Ok(places)
    }

    /// Adds volumes whose images are in `dir`.
    pub(super) fn make_volumes(&mut self, dir: &Path, kinds: &[FileSystem], gib: u64) -> anyhow::Result<()> {
        if !kinds.is_empty() {
            // This precedes the mount namespace, so that its remover does not keep the volumes mounted.
            let images = self.images.insert(Scratch::new(dir)?).path();
            self.volumes =
                kinds.iter().map(|kind| Volume::make(images, *kind, gib)).collect::<Result<_, _>>()?;
        }
        Ok(())
    }

    /// A directory keeps the label that it has in the `saved` results, so that a rerun replaces them.
    pub(super) fn list(&self, saved: &[Case]) -> anyhow::Result<Vec<Place>> {
        let kind = |dir: &Path| anyhow::Ok(Environment::of(dir)?.volume());
        let dirs = self.dirs.iter().map(|(_, scratch)| scratch.path());
        let kinds = dirs.chain(self.volumes.iter().map(Volume::path)).map(kind);
        let kinds = kinds.collect::<anyhow::Result<Vec<_>>>()?;
        let dirs = self.dirs.iter().zip(&kinds).map(|((name, scratch), kind)| {
            let is_ambiguous = kinds.iter().filter(|other| *other == kind).count() > 1;
            let label = Some(name.display().to_string());
            let is_saved = saved.iter().any(|case| case.environment.directory == label);
            let label = label.filter(|_| is_ambiguous || is_saved);
            Place { name: name.clone(), dir: scratch.path().to_owned(), label }
        });
        let volumes = self.volumes.iter().map(Volume::path);
        Ok(dirs.chain(volumes.map(|dir| Place { name: dir.into(), dir: dir.into(), label: None })).collect())
    }
}

impl Place {
    /// Advice for a row that has failed here, if it may have lacked space.
    pub(super) fn lack_of_space(&self, row: &Row) -> Option<String> {
        let stat = statvfs(&self.dir).ok()?;
        let free_mib = (stat.blocks_available() * stat.fragment_size()) >> 20;
        let gib = row.volume_gib();
        // 900 and not 1,024, because a file system of that size uses some of it for itself.
        (free_mib < gib * 900).then(|| {
            format!("{} has {free_mib} MiB free; use a directory with {gib} GiB", self.name.display())
        })
    }
}
