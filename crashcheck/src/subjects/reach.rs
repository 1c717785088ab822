//! Lets an unprivileged user reach what a subject needs below a closed directory, such as root's home.
//!
//! In a private mount namespace, a tmpfs replaces the closed directory, and only the needed paths are bind-mounted into
//! it.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::mount::{MsFlags, mount};

use crate::sandbox::machine::Need;
use crate::sandbox::namespaces;
use crate::sandbox::privileges::Rights;
use crate::sandbox::temp_dirs::{at, named};

/// Makes directories reachable for a user, for this process and those that it starts.
///
/// # Errors
/// If it may not mount.
pub fn open_way(user: Rights, needed: &[PathBuf]) -> anyhow::Result<()> {
    namespaces::enter().map_err(|e| anyhow::anyhow!("{e:#}; {}", Need::Sandbox.container_advice()))?;
    let mut walls: BTreeMap<PathBuf, Vec<(PathBuf, File)>> = BTreeMap::new();
    for dir in needed {
        let dir = fs::canonicalize(dir).with_context(|| dir.display().to_string())?;
        if let Some(wall) = wall(user, &dir)? {
            // Before anything is mounted over it.
            let held = at(&dir)?;
            walls.entry(wall).or_default().push((dir, held));
        }
    }
    walls.iter().try_for_each(|(wall, needed)| pass(wall, needed))
}

/// The first directory on the way that the user may not search.
fn wall(user: Rights, dir: &Path) -> io::Result<Option<PathBuf>> {
    let mut above: Vec<&Path> = dir.ancestors().skip(1).collect();
    above.reverse();
    for dir in above {
        let meta = fs::metadata(dir)?;
        let shift = match () {
            () if meta.uid() == user.uid => 6,
            () if meta.gid() == user.gid => 3,
            () => 0,
        };
        if meta.mode() >> shift & 1 == 0 {
            return Ok(Some(dir.to_owned()));
        }
    }
    Ok(None)
}

/// Replaces a closed directory with a tmpfs that holds only the needed paths.
fn pass(wall: &Path, needed: &[(PathBuf, File)]) -> anyhow::Result<()> {
    namespaces::mount_memory(wall, "mode=755")?;
    for (dir, held) in needed {
        let within: Vec<&Path> = dir.ancestors().take_while(|above| *above != wall).collect();
        for above in within.into_iter().rev() {
            match fs::create_dir(above) {
                // Override the umask.
                Ok(()) => fs::set_permissions(above, Permissions::from_mode(0o755))?,
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(e).with_context(|| above.display().to_string()),
            }
        }
        let none = None::<&str>;
        mount(Some(&named(held)), dir, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)
            .with_context(|| format!("mounting {} where the user reaches it", dir.display()))?;
    }
    Ok(())
}
