//! Performs litmus operations on a mounted file system, and forces writeback to vary what reaches the device.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::fs::{
    Advice, CWD, FallocateFlags, OFlags, RenameFlags, fadvise, fallocate, renameat_with, syncfs,
};
use rustix::io::Errno;

use crate::block::mounts::MOUNTED;
use crate::block::tools::tool;
use crate::calibrate::litmus::Act;
use crate::calibrate::outcome::BYSTANDER;

/// A way to force writeback that the program did not request. The kernel may do any of these at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push {
    /// All of it: syncfs.
    All,
    /// The journal: an fsync of an unrelated file.
    Journal,
    /// The bytes of a range of a file (all of it if the length is zero), and then time for them to arrive.
    Data(&'static str, u64, u64),
    /// The same without waiting.
    DataBegun(&'static str, u64, u64),
}

/// How long writeback that was begun is waited for.
const ARRIVAL: Duration = Duration::from_millis(10);

fn at(path: &str) -> PathBuf {
    Path::new(MOUNTED).join(path)
}

fn write(path: &Path, offset: u64, data: &[u8], flags: OFlags) -> anyhow::Result<()> {
    let mut options = File::options();
    let file = options.write(true).custom_flags(flags.bits().cast_signed()).open(path)?;
    Ok(file.write_all_at(data, offset)?)
}

/// Runs `xfs_io` commands on a file, to store through a mapping without unsafe code.
fn mapped(path: &Path, commands: &[String]) -> anyhow::Result<()> {
    let mut command = Command::new(tool("xfs_io", "xfsprogs")?);
    commands.iter().for_each(|words| {
        command.args(["-c", words]);
    });
    let output = command.arg(path).stdin(Stdio::null()).output().context("xfs_io")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success() && errors.is_empty(), "xfs_io {commands:?}: {}", errors.trim());
    Ok(())
}

/// Does one operation in a directory.
///
/// # Errors
/// If it fails.
pub fn act(dir: &Path, act: &Act) -> anyhow::Result<()> {
    do_act(dir, act).with_context(|| format!("{act:?}"))
}

fn do_act(dir: &Path, act: &Act) -> anyhow::Result<()> {
    let at = |path: &str| dir.join(path);
    let open = |path: &str| File::options().write(true).open(at(path));
    match *act {
        Act::Create(path) => drop(File::create_new(at(path))?),
        Act::Write(path, offset, letter, len) => {
            write(&at(path), offset, &vec![letter; len], OFlags::empty())?;
        }
        Act::WriteDsync(path, offset, letter, len) => {
            write(&at(path), offset, &vec![letter; len], OFlags::DSYNC)?;
        }
        Act::MapWrite(path, offset, letter, len) => {
            let store = format!("mwrite -S {letter} {offset} {len}");
            mapped(&at(path), &[format!("mmap -rw {offset} {len}"), store, "munmap".to_owned()])?;
        }
        Act::MapSync(path, len) => {
            mapped(&at(path), &[format!("mmap -rw 0 {len}"), format!("msync -s 0 {len}")])?;
        }
        Act::SetLen(path, len) => open(path)?.set_len(len)?,
        Act::Allocate(path, len) => match fallocate(open(path)?, FallocateFlags::empty(), 0, len) {
            // ext2 and ext3 have no extents to allocate.
            Err(Errno::OPNOTSUPP) => open(path)?.set_len(len.max(fs::metadata(at(path))?.len()))?,
            done => done?,
        },
        Act::Punch(path, offset, len) => {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(open(path)?, mode, offset, len)?;
        }
        Act::Rename(from, to) => fs::rename(at(from), at(to))?,
        Act::Exchange(one, other) => {
            renameat_with(CWD, at(one), CWD, at(other), RenameFlags::EXCHANGE)?;
        }
        Act::Link(from, to) => fs::hard_link(at(from), at(to))?,
        Act::Remove(path) => fs::remove_file(at(path))?,
        Act::MakeDir(path) => fs::create_dir(at(path))?,
        Act::RemoveDir(path) => fs::remove_dir(at(path))?,
        Act::Sync(path) => open(path)?.sync_all()?,
        Act::SyncData(path) => open(path)?.sync_data()?,
        Act::SyncDir(path) => File::open(at(path))?.sync_all()?,
    }
    Ok(())
}

/// Forces writeback. A file that no longer exists is skipped.
///
/// # Errors
/// If it fails.
pub fn push(push: Push) -> anyhow::Result<()> {
    match push {
        Push::All => syncfs(File::open(MOUNTED)?)?,
        Push::Journal => {
            let file = File::options().append(true).open(at(BYSTANDER))?;
            // Change only metadata, so that the commit waits for no data.
            file.set_len(file.metadata()?.len() + 4096)?;
            file.sync_all()?;
        }
        Push::Data(path, offset, len) => {
            begin(path, offset, len)?;
            std::thread::sleep(ARRIVAL);
        }
        Push::DataBegun(path, offset, len) => begin(path, offset, len)?,
    }
    Ok(())
}

/// Begins to write back: POSIX_FADV_DONTNEED does that for dirty pages, as sync_file_range does.
fn begin(path: &str, offset: u64, len: u64) -> anyhow::Result<()> {
    match File::open(at(path)) {
        Ok(file) => Ok(fadvise(&file, offset, std::num::NonZeroU64::new(len), Advice::DontNeed)?),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e.into()),
    }
}
