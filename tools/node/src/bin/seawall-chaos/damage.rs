//! Damage to the files of a store, done by the agent, and whether it justifies a refusal of the store.
//!
//! The rules follow "Unavoidable refusals" in `docs/design/fault-model.md`. This file knows only the names of the files and
//! two fields of a frame header, so that it shares no code with the system under test.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use nix::libc::{EIO, O_DIRECT};
use serde::{Deserialize, Serialize};

const SECTOR: usize = 4096;
/// crashcheck fails the reads of a sector that is filled with this line.
const UNREADABLE: &[u8; 16] = b"crashcheck:bad!\n";
/// This many frames at the end of the log may be above the durable watermark.
const TAIL_FRAMES: usize = 4;

/// Where a sector is destroyed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Place {
    /// In the log entry that writes this key.
    Entry(String),
    /// In a chunk of the snapshot that has none of these file names.
    Chunk(Vec<String>),
    Manifest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Harm {
    FlippedBit,
    Zeroed,
    Unreadable,
}

/// One damaged place.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Damage {
    pub harm: Harm,
    /// The file's name, without its directory.
    pub file: String,
    pub offset: usize,
    /// Whether it is in the last frames of the log, where recovery cannot distinguish corruption from a torn write.
    pub is_in_tail: bool,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = match self.harm {
            Harm::FlippedBit => "flipped a bit",
            Harm::Zeroed => "zeroed the sector",
            Harm::Unreadable => "made the sector unreadable",
        };
        write!(f, "{action} at offset {} of {}", self.offset, self.file)
    }
}

/// Whether a node may give up a store with this damage, by refusing it or by catching up like a replacement. What no peer can
/// supply is stored twice, in adjacent sectors, so both copies must have been hit, or else the end of the log.
pub fn justifies_refusal(damage: &[Damage]) -> bool {
    let are_copies = |one: &Damage, other: &Damage| {
        one.file == other.file
            && (one.file == "IDENTITY" || one.file.ends_with(".seg"))
            && one.offset / SECTOR + 1 == other.offset / SECTOR
    };
    damage.iter().any(|one| one.is_in_tail || damage.iter().any(|other| are_copies(one, other)))
}

/// Destroys one sector, durably. Does nothing if the store has no such place. The server may be running.
pub fn destroy_sector(dir: &Path, place: &Place, harm: Harm, seed: u64) -> anyhow::Result<Vec<Damage>> {
    let Some((path, offset)) = locate(dir, place, &mut fastrand::Rng::with_seed(seed))? else {
        return Ok(Vec::new());
    };
    // A direct write also drops the sector from the page cache.
    let opened = File::options().read(true).write(true).custom_flags(O_DIRECT).open(&path);
    let Some(file) = unless_deleted(opened)? else { return Ok(Vec::new()) };
    let offset = offset / SECTOR * SECTOR;
    let len = SECTOR.min(usize::try_from(file.metadata()?.len())?.saturating_sub(offset));
    let pattern = if harm == Harm::Unreadable { UNREADABLE } else { &[0; 16] };
    file.write_all_at(&pattern.repeat(SECTOR / pattern.len())[..len], offset as u64)?;
    file.sync_all()?;
    if harm == Harm::Unreadable {
        let mut sector = vec![0; len];
        let is_ignored =
            file.read_exact_at(&mut sector, offset as u64).is_ok() && sector.starts_with(pattern);
        ensure!(!is_ignored, "this crashcheck cannot make a sector unreadable: pass a newer one");
    }
    Ok(vec![Damage { harm, file: file_name(&path), offset, is_in_tail: false }])
}

/// Flips one bit in the entry that writes `key`, and sometimes up to four others anywhere. The server must be stopped.
pub fn flip_bits(dir: &Path, key: &str, seed: u64) -> anyhow::Result<Vec<Damage>> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let read_file = |path: PathBuf| Ok((read(&path)?, path));
    let files = list(dir)?.into_iter().map(read_file).collect::<io::Result<Vec<_>>>()?;
    // Most of a store is zero-filled or obsolete, so this chooses among the sectors that hold data.
    let mut sectors = Vec::new();
    for (bytes, path) in &files {
        let used = bytes.chunks(SECTOR).enumerate().filter(|(_, sector)| *sector != [0; SECTOR]);
        sectors.extend(used.map(|(number, sector)| (path, number * SECTOR, sector)));
    }
    let frames: Vec<_> = sectors.iter().filter(|(path, _, sector)| begins_frame(path, sector)).collect();
    let mut places = Vec::from_iter(locate(dir, &Place::Entry(key.into()), &mut rng)?);
    for _ in 0..rng.usize(..3) * rng.usize(..3) {
        let Some(&(path, start, sector)) = rng.choice(&sectors) else { break };
        let used: Vec<_> = (0..sector.len()).filter(|at| sector[*at] != 0).collect();
        places.push((path.clone(), start + rng.choice(used).unwrap_or(0)));
    }
    let mut flip = |(path, offset): (PathBuf, usize)| {
        let (file, mut byte) = (File::options().read(true).write(true).open(&path)?, [0]);
        file.read_exact_at(&mut byte, offset as u64)?;
        file.write_all_at(&[byte[0] ^ (1 << rng.u32(0..8))], offset as u64)?;
        file.sync_all()?;
        let later = frames.iter().filter(|(other, start, _)| (*other, *start) > (&path, offset));
        let is_in_tail = segment_number(&path).is_some() && later.count() < TAIL_FRAMES;
        anyhow::Ok(Damage { harm: Harm::FlippedBit, file: file_name(&path), offset, is_in_tail })
    };
    places.into_iter().map(&mut flip).collect()
}

/// Copies a stopped store without its preallocated segments, with zeros in place of unreadable sectors.
pub fn copy_store(from: &Path, to: &Path) -> io::Result<()> {
    unless_deleted(fs::remove_dir_all(to))?;
    for dir in ["", "snapshots"] {
        fs::create_dir_all(to.join(dir))?;
        for path in list(&from.join(dir))?.iter().filter(|path| !file_name(path).starts_with("spare-")) {
            File::create(to.join(dir).join(file_name(path)))?.write_all(&read(path)?)?;
        }
    }
    Ok(())
}

fn locate(dir: &Path, place: &Place, rng: &mut fastrand::Rng) -> io::Result<Option<(PathBuf, usize)>> {
    let (suffix, spared) = match place {
        Place::Entry(key) => return locate_entry(dir, key),
        Place::Chunk(spared) => (".chunk", spared.as_slice()),
        Place::Manifest => (".manifest", &[][..]),
    };
    let mut paths = list(&dir.join("snapshots"))?;
    paths.retain(|path| file_name(path).ends_with(suffix) && !spared.contains(&file_name(path)));
    let Some(path) = rng.choice(paths) else { return Ok(None) };
    // The last sector must have room for crashcheck's marker.
    let len = unless_deleted(path.metadata())?.map_or(0, |about| about.len() as usize).saturating_sub(64);
    Ok((len > 0).then(|| (path, rng.usize(..len))))
}

/// The newest segment counts, because recovery and recycling leave obsolete copies of an entry behind.
fn locate_entry(dir: &Path, key: &str) -> io::Result<Option<(PathBuf, usize)>> {
    // In the request, the tag of the value follows the key.
    let wanted = [key.as_bytes(), b"\x12"].concat();
    for path in list(dir)?.into_iter().rev().filter(|path| segment_number(path).is_some()) {
        let bytes = unless_deleted(read(&path))?.unwrap_or_default();
        let sectors: Vec<_> = bytes.chunks(SECTOR).collect();
        let last = sectors.iter().rposition(|sector| begins_frame(&path, sector)).unwrap_or(0);
        for (number, sector) in sectors[..last].iter().enumerate().rev() {
            if let Some(at) = sector.windows(wanted.len()).position(|window| window == wanted) {
                return Ok(Some((path, number * SECTOR + at)));
            }
        }
    }
    Ok(None)
}

/// A recycled segment also holds frames from its earlier use, which have another segment number.
fn begins_frame(path: &Path, sector: &[u8]) -> bool {
    sector.starts_with(b"SWFR")
        && segment_number(path).is_some_and(|number| sector.get(48..56) == Some(&number.to_le_bytes()))
}

fn segment_number(path: &Path) -> Option<u64> {
    u64::from_str_radix(file_name(path).strip_suffix(".seg")?, 16).ok()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The regular files of a directory, in order.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.is_file());
    paths.sort();
    Ok(paths)
}

/// Reads a file, with zeros in place of unreadable sectors.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(e) if e.raw_os_error() == Some(EIO) => {}
        whole => return whole,
    }
    let file = File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    for (number, sector) in bytes.chunks_mut(SECTOR).enumerate() {
        drop(file.read_exact_at(sector, (number * SECTOR) as u64));
    }
    Ok(bytes)
}

/// A running server may delete or rename a file at any time.
fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_needs_both_copies_or_the_end_of_the_log() {
        for (places, expected) in [
            (&[][..], false),
            (&[("1.seg", 9000, false)], false),
            (&[("1.seg", 9000, true)], true),
            (&[("1.seg", 9000, false), ("1.seg", 5000, false)], true),
            (&[("1.seg", 9000, false), ("1.seg", 90_000, false)], false),
            (&[("1.seg", 9000, false), ("2.seg", 5000, false)], false),
            (&[("IDENTITY", 10, false), ("IDENTITY", 20, false)], false),
            (&[("IDENTITY", 10, false), ("IDENTITY", 4100, false)], true),
            (&[("a.chunk", 10, false), ("a.chunk", 4100, false)], false),
        ] {
            let damage = |&(file, offset, is_in_tail): &(&str, usize, bool)| Damage {
                harm: Harm::FlippedBit,
                file: file.into(),
                offset,
                is_in_tail,
            };
            let damage: Vec<_> = places.iter().map(damage).collect();
            assert_eq!(justifies_refusal(&damage), expected, "{places:?}");
        }
    }
}
