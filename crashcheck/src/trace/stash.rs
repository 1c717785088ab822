//! Moves the contents of the user's directory aside while states are written into it, and back again.
//!
//! Files are only renamed, so they keep their inodes and need no space. The stash is a directory on the same mount, and
//! the name of its subdirectory shows after a kill how far the work got:
//!
//! | Subdirectory | The user's files are | The user's directory may hold a state |
//! | --- | --- | --- |
//! | neither | in place | no |
//! | `moving` | partly in each | no |
//! | `contents` | all in the stash | yes |

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::fs::{Access, FlockOperation, access, flock};
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::geteuid;

use crate::sandbox::machine::Need;
use crate::sandbox::path_fd::{at, mount_of, named};
use crate::sandbox::privileges::Rights;
use crate::trace::{found, state_dir};

mod ledger;
mod linked;
mod moves;

pub(crate) use ledger::{Ledger, Made};
pub(crate) use linked::Linked;
use moves::{SavedMetadata, move_entries, sync};

const MOVING: &str = "moving";
const CONTENTS: &str = "contents";
/// An empty directory with the metadata of the user's.
const METADATA: &str = "metadata";
/// Receives what is found in the user's directory and may be the user's own work.
const FOUND: &str = "found";
/// The file of the [`Ledger`].
const LEDGER: &str = "ledger";
/// Holds the copies of [`Linked`].
const LINKED: &str = "linked";
/// How long a run that was just killed may take to clean up.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Stash {
    dir: PathBuf,
    path: PathBuf,
    /// Checkers inherit the lock, so that the files never return while one of them is alive.
    lock: File,
    /// The user's directory, if this process has emptied it.
    emptied: Option<File>,
}

/// Where the stash of a directory can be, in order of preference.
fn candidates(dir: &Path) -> impl Iterator<Item = PathBuf> {
    dir.ancestors().skip(1).chain([Path::new("/var/tmp")]).map(move |base| {
        // The relative path stays the same if a volume is mounted elsewhere next time.
        let relative = dir.strip_prefix(base).unwrap_or(dir);
        base.join(format!(
            ".crashcheck-{}",
            &blake3::hash(relative.as_os_str().as_encoded_bytes()).to_hex()[..12]
        ))
    })
}

/// Chooses the place for the stash of a canonical directory.
pub(crate) fn choose(dir: &Path) -> anyhow::Result<PathBuf> {
    let is_usable = |base: &Path| mount_of(base) == mount_of(dir) && access(base, Access::WRITE_OK).is_ok();
    candidates(dir).find(|path| path.parent().is_some_and(is_usable)).with_context(|| {
        format!(
            "without a sandbox, the contents of {} must move aside during the search, but it is a mount point or has no \
             writable directory above it: test a subdirectory of it, or {}",
            dir.display(),
            Need::Sandbox.container_advice()
        )
    })
}

/// Puts back what a killed run has left in a stash. Returns a message if there was anything.
pub(crate) fn recover(dir: &Path) -> anyhow::Result<Option<String>> {
    let existing = |path: PathBuf| Some((fs::symlink_metadata(&path).ok()?, path));
    let Some((meta, path)) = candidates(dir).find_map(existing) else { return Ok(None) };
    ensure!(
        meta.is_dir() && meta.uid() == geteuid().as_raw(),
        "a run of user {} has moved the contents of {} to {}: run crashcheck as that user to put them back",
        meta.uid(),
        dir.display(),
        path.display()
    );
    let Some(stash) = Stash::lock(dir, path)? else { return Ok(None) };
    let found =
        stash.put_back()?.map(|found| format!("; what was there instead is now in {}", found.display()));
    Ok(Some(format!(
        "put back the contents of {}, which a killed run had moved aside{}",
        dir.display(),
        found.unwrap_or_default()
    )))
}

/// Lets the user of a worker's checker, and that worker while it acts as the user, into their parts of a stash.
pub(crate) fn share(stash: &Path, user: Rights) -> io::Result<()> {
    [FOUND, LINKED].iter().try_for_each(|dir| chown(stash.join(dir), Some(user.uid), Some(user.gid)))
}

impl Stash {
    /// Empties a canonical directory. After an error, it is as before.
    pub(crate) fn take(dir: &Path) -> anyhow::Result<Self> {
        let path = choose(dir)?;
        let failed = || format!("cannot move the contents of {} aside to check states there", dir.display());
        match DirBuilder::new().mode(0o711).create(&path) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => bail!(in_use(dir, &path)),
            created => created.with_context(failed)?,
        }
        let mut stash = Self::lock(dir, path.clone())?.with_context(|| in_use(dir, &path))?;
        match stash.fill() {
            Ok(()) => Ok(stash),
            Err(e) => stash.put_back().and(Err(e.context(failed()))),
        }
    }

    /// Returns `None` if its owner has removed it meanwhile.
    fn lock(dir: &Path, path: PathBuf) -> anyhow::Result<Option<Self>> {
        let begun = Instant::now();
        loop {
            let lock = match File::open(&path) {
                Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
                opened => opened.with_context(|| path.display().to_string())?,
            };
            match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) if is_at(&lock, &path) => {
                    return Ok(Some(Self { dir: dir.to_owned(), path, lock, emptied: None }));
                }
                Ok(()) | Err(Errno::WOULDBLOCK) => ensure!(begun.elapsed() < PATIENCE, in_use(dir, &path)),
                Err(e) => return Err(e).with_context(|| format!("locking {}", path.display())),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn fill(&mut self) -> anyhow::Result<()> {
        fcntl_setfd(&self.lock, FdFlags::empty())?;
        // A checker of another user must reach the linked copies, and nothing else.
        let create = |name| DirBuilder::new().mode(0o700).create(self.path.join(name));
        [FOUND, LINKED].into_iter().try_for_each(create)?;
        File::options().write(true).create_new(true).mode(0o600).open(self.path.join(LEDGER))?;
        fs::create_dir(self.path.join(METADATA))?;
        SavedMetadata::read(&self.dir)?.apply(&self.path.join(METADATA))?;
        create(MOVING)?;
        self.path.ancestors().take(2).try_for_each(sync)?;
        self.emptied = Some(at(&self.dir)?);
        move_entries(&self.dir, &self.path.join(MOVING))?;
        self.advance(MOVING, CONTENTS)
    }

    fn advance(&self, from: &str, to: &str) -> anyhow::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))?;
        Ok(sync(&self.path)?)
    }

    /// Restores the directory. Returns where its other contents went, if they may be more than a state.
    pub(crate) fn put_back(self) -> anyhow::Result<Option<PathBuf>> {
        self.restore().and_then(|()| self.remove()).with_context(|| {
            format!(
                "cannot put back the contents of {} from {}; the next run tries again",
                self.dir.display(),
                self.path.display()
            )
        })
    }

    fn restore(&self) -> anyhow::Result<()> {
        if self.path.join(CONTENTS).try_exists()? {
            match (&self.emptied, fs::symlink_metadata(&self.dir)) {
                (Some(emptied), _) if is_at(emptied, &self.dir) => self.sweep(&named(emptied))?,
                (_, Ok(meta)) if meta.is_dir() => move_entries(&self.dir, &self.path.join(FOUND))?,
                _ => fs::create_dir(&self.dir)?,
            }
            sync(&self.dir)?;
            self.advance(CONTENTS, MOVING)?;
        }
        let moving = self.path.join(MOVING);
        if moving.try_exists()? {
            move_entries(&moving, &self.dir)?;
            SavedMetadata::read(&self.path.join(METADATA))?.apply(&self.dir)?;
            fs::remove_dir(moving)?;
            sync(&self.path)?;
        }
        Ok(())
    }

    /// Empties the user's directory of the last state.
    fn sweep(&self, dir: &Path) -> anyhow::Result<()> {
        Ledger::open(&self.path)?.remove_entries(dir, Path::new(""))?;
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn remove(&self) -> anyhow::Result<Option<PathBuf>> {
        let found = self.path.join(FOUND);
        let mut kept = None;
        if fs::read_dir(&found).is_ok_and(|mut entries| entries.next().is_some()) {
            let base = self.path.parent().context("a stash is in a directory")?;
            fs::rename(&found, kept.insert(found::create_in(base)?))?;
        }
        [LEDGER, LINKED].iter().try_for_each(|own| state_dir::remove(&self.path.join(own)))?;
        // Only empty directories are removed, so no file can be lost here.
        fs::read_dir(&self.path)?.try_for_each(|entry| fs::remove_dir(entry?.path()))?;
        fs::remove_dir(&self.path)?;
        Ok(kept)
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let identity = |meta: fs::Metadata| (meta.dev(), meta.ino());
    file.metadata().map(identity).is_ok_and(|own| fs::symlink_metadata(path).map(identity).ok() == Some(own))
}

fn in_use(dir: &Path, stash: &Path) -> String {
    format!(
        "another run, or a checker that it has left behind, is checking states in {}: wait for it, or end the processes that \
         have {} open",
        dir.display(),
        stash.display()
    )
}
