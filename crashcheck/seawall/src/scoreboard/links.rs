//! The scoreboard row that replaces each file of a store with a link or a special file, on a real file system.
//!
//! The open, or the first read that needs the file, must fail with the file's name and must not block. Nothing outside
//! the store may change. Once the file is put back, nothing may be lost.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use seawall::internals::QUARANTINE;
use seawall::{CreateOptions, Driver, Engine, Error, GroupId, Index, LogId, Options, Store, Vote};
use seawall_format::highwater;
use seawall_testkit::fixtures::Log;

use super::{Row, Size, case};
use crate::independent::kill::{names, tree};
use crate::panics::within;
use crate::tally::Piece;
use crate::temp_dir::Swept;

/// What is put in place of a file or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Substitute {
    /// A symbolic link to the file itself, which was moved out of the store.
    LinkOutside,
    /// A symbolic link to another file in the same directory.
    LinkBeside,
    /// A dangling symbolic link.
    LinkNowhere,
    /// The file itself, with a hard link outside the store.
    SecondName,
    /// A directory for a file, a file for a directory.
    Other,
    Pipe,
    Socket,
}

const ALL: [Substitute; 7] = [
    Substitute::LinkOutside,
    Substitute::LinkBeside,
    Substitute::LinkNowhere,
    Substitute::SecondName,
    Substitute::Other,
    Substitute::Pipe,
    Substitute::Socket,
];

const G: GroupId = GroupId(1);
const ENTRIES: u64 = 50;
/// A case that takes longer than this counts as hung.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn links(row: &mut Row, _: Size, piece: &Piece) {
    row.what =
        "each file of a store on a real disk replaced by a symlink, hard link, directory, pipe or socket"
            .into();
    if let Err(e) = replace_each(row, piece) {
        row.harness_is_broken(e);
    }
}

fn replace_each(row: &mut Row, piece: &Piece) -> Result<()> {
    let home = Swept::new()?;
    let sound = home.path().join("sound");
    make(&sound)?;
    let names = names(&sound)?;
    let all = names.iter().flat_map(|name| ALL.map(|instead| (name.clone(), instead)));
    let all = all.filter(|(name, instead)| *instead != Substitute::SecondName || sound.join(name).is_file());
    row.run(piece, all, |number, (name, instead)| {
        let (place, sound) = (home.path().join(number.to_string()), sound.clone());
        let what = format!("{name}, {instead:?}");
        case(match within(TIMEOUT, move || judge(&place, &sound, &name, instead)) {
            Ok(judged) => judged.map_err(|e| ("silent", format!("{what}: {e}"))),
            Err(e) => Err(("panics", format!("{what}: {e}"))),
        })
    });
    Ok(())
}

fn options() -> Options {
    Options { driver: Driver::Caller, zstd_level: None, chunk_bytes: 4096, ..Options::default() }
}

const LOG: Log = Log::text(2000);

fn snapshot() -> Vec<u8> {
    (0..1500_u32).flat_map(u32::to_le_bytes).collect()
}

/// Creates a store with several segments, a snapshot and a quarantine directory, and does not close it.
fn make(dir: &Path) -> Result<()> {
    Engine::create(dir, &CreateOptions { segment_bytes: 64 << 10, unit: 512, ..CreateOptions::new(1, 1) })?;
    let (engine, _) = Engine::open(dir, options())?;
    engine.create_group(G)?;
    engine.save_vote(G, Vote::new(1, 1, *b"vote"))?;
    for first in (1..ENTRIES).step_by(5) {
        engine.append(G, &LOG.entries(first..first + 5))?;
    }
    let mut writer = engine.snapshot_writer(G, LogId::new(10, 1), b"members")?;
    writer.write_all(&snapshot())?;
    writer.publish()?;
    Ok(fs::create_dir(dir.join(QUARANTINE))?)
}

fn judge(place: &Path, sound: &Path, name: &str, instead: Substitute) -> Result<()> {
    let (store, outside) = (place.join("store"), place.join("outside"));
    for dir in [&outside, &store.join("snapshots"), &store.join(QUARANTINE)] {
        fs::create_dir_all(dir)?;
    }
    for file in names(sound)?.iter().filter(|file| sound.join(file).is_file()) {
        fs::copy(sound.join(file), store.join(file))?;
    }
    if name == QUARANTINE {
        // Corrupt a file, so that recovery needs the quarantine directory.
        fs::write(store.join(highwater::NAME), [0; 8192])?;
    }
    let (path, original) = (store.join(name), outside.join("original"));
    fs::rename(&path, &original)?;
    put(&path, &original, instead)?;
    let before = tree(&outside)?;
    written(&store, name)?;
    if name != QUARANTINE {
        looked_at(&store, name)?;
    }
    let after = tree(&outside)?;
    ensure!(after == before, "outside of the store {before:?} became {after:?}");
    if path.is_dir() && !path.is_symlink() { fs::remove_dir(&path) } else { fs::remove_file(&path) }?;
    fs::rename(&original, &path)?;
    whole(&store)?;
    Ok(fs::remove_dir_all(place)?)
}

fn put(path: &Path, original: &Path, instead: Substitute) -> Result<()> {
    match instead {
        Substitute::LinkOutside => symlink(original, path)?,
        Substitute::LinkBeside => {
            let beside = fs::read_dir(path.parent().context("it is in the store")?)?;
            let beside: Vec<_> = beside.map(|other| Ok(other?.file_name())).collect::<Result<_>>()?;
            symlink(beside.iter().min().context("there is no other file")?, path)?;
        }
        Substitute::LinkNowhere => symlink(original.with_file_name("absent"), path)?,
        Substitute::SecondName => fs::hard_link(original, path)?,
        Substitute::Other if original.is_dir() => fs::write(path, b"no directory")?,
        Substitute::Other => fs::create_dir(path)?,
        Substitute::Pipe => mkfifo(path, Mode::S_IRWXU)?,
        Substitute::Socket => {
            // Socket paths have a length limit, so bind a short one and rename it.
            let made = original.with_file_name("socket");
            UnixListener::bind(&made)?;
            fs::rename(&made, path)?;
        }
    }
    Ok(())
}

/// Checks that an error names the file. Pass the first error, because later ones only report the poisoned handle.
fn said(name: &str, error: &impl ToString) -> Result<()> {
    let last = name.rsplit('/').next().unwrap_or(name);
    let error = error.to_string();
    ensure!(error.contains(last), "the error does not name the file: {error}");
    Ok(())
}

/// Checks that an open failed because of this file's type.
fn refused(name: &str, error: &Error) -> Result<()> {
    let is_of_a_file = matches!(error, Error::Unusual { .. } | Error::Snapshot { .. });
    ensure!(is_of_a_file, "the open failed for an unrelated reason: {error}");
    said(name, error)
}

/// Opens the store for writing and uses every file. Some call must fail with the file's name.
fn written(store: &Path, name: &str) -> Result<()> {
    let engine = match Engine::open(store, options()) {
        Err(e) => return refused(name, &e),
        Ok((engine, _)) => engine,
    };
    let entries = engine.read(G, Index(1)..Index(ENTRIES + 1), u64::MAX);
    let read = engine.snapshot_reader(G).map(|mut reader| reader.read_to_end(&mut Vec::new()));
    let appended = (ENTRIES + 1..ENTRIES + 60).find_map(|index| engine.append(G, &[LOG.entry(index)]).err());
    let closed = engine.close();
    match (entries, read, appended, closed) {
        (Err(e), ..) | (_, Err(e), ..) | (_, _, Some(e), _) | (.., Err(e)) => said(name, &e),
        (_, Ok(Err(e)), ..) => said(name, &e),
        _ => bail!("silent: all reads and writes succeeded"),
    }
}

fn looked_at(store: &Path, name: &str) -> Result<()> {
    let (store, report) = match Store::open_read_only(store) {
        Err(e) => return refused(name, &e),
        Ok(looked) => looked,
    };
    match store.verify() {
        Err(e) => said(name, &e),
        Ok(verified) if verified.damage.is_empty() => bail!("silent in a read-only open: {report}"),
        Ok(verified) => said(name, &format!("{:?}", verified.damage)),
    }
}

/// Checks that everything acknowledged is intact.
fn whole(store: &Path) -> Result<()> {
    let (engine, report) =
        Engine::open(store, options()).map_err(|e| anyhow!("after restoring the file: {e}"))?;
    ensure!(report.lost.is_empty(), "after restoring the file: {report}");
    let entries = engine.read(G, Index(1)..Index(ENTRIES + 1), u64::MAX)?;
    ensure!(entries.into_iter().eq(LOG.entries(1..=ENTRIES)), "after restoring it, entries differ");
    let vote = engine.group(G)?.vote;
    ensure!(vote == Some(Vote::new(1, 1, *b"vote")), "after restoring it, the vote is {vote:?}");
    let mut bytes = Vec::new();
    engine.snapshot_reader(G)?.read_to_end(&mut bytes)?;
    ensure!(bytes == snapshot(), "after restoring it, the snapshot differs");
    Ok(engine.close()?)
}
