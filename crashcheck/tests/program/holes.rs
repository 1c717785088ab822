//! Memory use with sparse files, and programs that exceed the size limit of a recording.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};

use super::roles::{ack, acks, mapped};
use super::tool::{Bench, Ran, me, play};

const GIB: u64 = 1 << 30;
/// How long each file is.
const LEN: u64 = 64 * GIB;
const BY: [&[&str]; 2] = [&[], &["--by", "ptrace"]];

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
fn bounded(bench: &Bench, arguments: &[&str]) -> Ran {
    let line = "ulimit -d 131072; exec \"$0\" \"$@\"";
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line, env!("CARGO_BIN_EXE_crashcheck")]).args(arguments);
    shell.current_dir(bench.home.path()).env(crate::ROLE, "1").output().unwrap().into()
}

/// A sparse file of 64 GiB costs only its written data, with either recorder.
pub(crate) fn cost_nothing() {
    for by in BY {
        let bench = Bench::new();
        let old = File::create(bench.data().join("old")).unwrap();
        old.set_len(LEN).unwrap();
        old.write_all_at(b"old", 9 * GIB).unwrap();
        let head = [&["record", "--json", "--dir", "data", "-o", "run.trace"], by].concat();
        let ran = bounded(&bench, &[&head[..], &["--", &me(), "write-far", "data"]].concat());
        assert_eq!((ran.code, &ran.json()["gaps"]), (0, &0.into()), "{by:?} {}{}", ran.out, ran.err);
        let ran = bounded(&bench, &["explore", "run.trace", "--json", "--check", &play("check-far")]);
        assert_eq!(ran.code, 0, "{by:?} {}{}", ran.out, ran.err);
        let ran = bounded(&bench, &["replay", "0", "run.trace", "--into", "out"]);
        assert_eq!(ran.code, 0, "{by:?} {}{}", ran.out, ran.err);
        let meta = fs::metadata(bench.home.path().join("out/old")).unwrap();
        assert!(meta.len() == LEN && meta.blocks() < 1 << 10, "{meta:?}");
    }
}

/// The limit counts initial data and stores, but not holes.
pub(crate) fn limits() {
    for by in BY {
        let limit = [&["--limit", "8"], by].concat();
        let refused = |bench: &Bench, role: &str, code: i32, says: &str| {
            let ran = bench.record_with(&limit, role);
            assert_eq!((ran.code, ran.err.contains(says)), (code, true), "{by:?} {}{}", ran.out, ran.err);
        };
        refused(&Bench::new(), "store-much", 4, "limit of 8 MiB");
        let bench = Bench::new();
        let old = File::create(bench.data().join("old")).unwrap();
        old.write_all_at(&vec![7; (8 << 20) - 100], GIB).unwrap();
        refused(&bench, "publish", 4, "limit of 8 MiB");
        old.write_all_at(&[7; 4096], 0).unwrap();
        refused(&bench, "publish", 3, "data/old: ");
    }
}
