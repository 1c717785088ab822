//! Memory use with sparse files, and programs that exceed the size limit of a recording.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use super::fixture::{RECORDERS, me, play};
use super::roles::{ack, acks, mapped};
use crate::common::{Fixture, Ran, finish};

const GIB: u64 = 1 << 30;
/// How long each file is.
const LEN: u64 = 64 * GIB;

/// Writes through a system call and through a mapping, and punches a hole.
pub(crate) fn write_far(dir: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).create_new(true).open(dir.join("new"))?;
    file.set_len(LEN)?;
    file.write_all_at(b"written", 8 * GIB)?;
    file.write_all_at(b"gone", 63 * GIB)?;
    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 48 * GIB, 16 * GIB)?;
    mapped(&file)?[32 << 30..][..6].copy_from_slice(b"stored");
    file.sync_all()?;
    File::open(dir)?.sync_all()?;
    ack("there");
    Ok(())
}

/// Checks the lengths and the data, and that the holes are still holes.
pub(crate) fn check_far(dir: &Path) -> io::Result<()> {
    let holds = |name: &str, parts: &[(u64, &[u8])]| -> io::Result<()> {
        let file = File::open(dir.join(name))?;
        let meta = file.metadata()?;
        let is_there = parts.iter().all(|(at, bytes)| {
            let mut read = vec![1; bytes.len()];
            file.read_exact_at(&mut read, at * GIB).is_ok() && read == *bytes
        });
        let is_whole = meta.len() == LEN && meta.blocks() < 1 << 10 && is_there;
        if is_whole { Ok(()) } else { Err(io::Error::other(format!("{name} is not whole: {meta:?}"))) }
    };
    holds("old", &[(0, b"\0"), (9, b"old")])?;
    if acks().is_empty() {
        Ok(())
    } else {
        holds("new", &[(8, b"written"), (32, b"stored"), (63, b"\0\0\0\0")])
    }
}

/// Stores 64 MiB into a mapping of a GiB.
pub(crate) fn store_much(dir: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).create_new(true).open(dir.join("big"))?;
    file.set_len(GIB)?;
    mapped(&file)?[..64 << 20].fill(7);
    file.sync_all()?;
    std::thread::sleep(std::time::Duration::from_secs(600));
    Ok(())
}

/// Runs the command with a memory limit of 128 MiB.
fn bounded(fixture: &Fixture, arguments: &[&str]) -> Ran {
    finish(&mut fixture.wrapped(&["/bin/sh", "-c", r#"ulimit -d 131072; exec "$0" "$@""#], arguments))
}

/// A sparse file of 64 GiB costs only its written data, with either recorder.
pub(crate) fn holes_take_no_memory() {
    for by in RECORDERS {
        let fixture = Fixture::new();
        let old = File::create(fixture.path("data/old")).unwrap();
        old.set_len(LEN).unwrap();
        old.write_all_at(b"old", 9 * GIB).unwrap();
        let head = [&["record", "--json", "--dir", "data", "-o", "run.trace"][..], &by].concat();
        let ran = bounded(&fixture, &[&head[..], &["--", &me(), "write-far", "data"]].concat());
        ran.ends(0).json_has("gaps", 0);
        bounded(&fixture, &["explore", "run.trace", "--json", "--check", &play("check-far")]).ends(0);
        bounded(&fixture, &["replay", "0", "run.trace", "--into", "out"]).ends(0);
        let meta = fs::metadata(fixture.path("out/old")).unwrap();
        assert!(meta.len() == LEN && meta.blocks() < 1 << 10, "{meta:?}");
    }
}

/// The limit counts initial data and stores, but not holes.
pub(crate) fn limit_counts_all_data() {
    for by in RECORDERS {
        let limit = [["--limit", "8"], by].concat();
        let refused = |fixture: &Fixture, role: &str, code: i32, message: &str| {
            fixture.record_with(&limit, role).ends(code).err_has(message);
        };
        refused(&Fixture::new(), "store-much", 4, "limit of 8 MiB");
        let fixture = Fixture::new();
        let old = File::create(fixture.path("data/old")).unwrap();
        old.write_all_at(&vec![7; (8 << 20) - 100], GIB).unwrap();
        refused(&fixture, "publish", 4, "limit of 8 MiB");
        old.write_all_at(&[7; 4096], 0).unwrap();
        refused(&fixture, "publish", 3, "data/old: ");
    }
}
