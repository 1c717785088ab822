//! The recorder must not deadlock when threads hold the mmap lock while they wait for it.
//!
//! The program has more threads than the recorder. They share a file, so one that unmaps waits for one that writes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::thread;

use super::fixture::me;
use super::roles::mapped;
use crate::common::{Fixture, Ran, finish};

const THREADS: usize = 8;
pub(crate) const ROUNDS: usize = 40;

/// Each thread repeatedly writes, truncates, maps, stores and unmaps.
pub(crate) fn write_and_unmap(dir: &Path, rounds: usize) -> io::Result<()> {
    let work = |thread: usize| {
        let name = dir.join((thread % 6).to_string());
        let file = File::options().read(true).write(true).create(true).truncate(false).open(name)?;
        (0..rounds).try_for_each(|round| {
            file.write_all_at(b"written", 0)?;
            file.set_len(8192)?;
            mapped(&file)?[4096 + 8 * thread..][..8].copy_from_slice(&(round as u64).to_le_bytes());
            Ok(())
        })
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|thread| scope.spawn(move || work(thread))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().unwrap())
    })
}

/// Records a role. A recorder that hangs is killed.
fn record(fixture: &Fixture, options: &[&str], role: &str) -> Ran {
    let (head, me) = (["record", "--json", "--dir", "data", "-o", "run.trace"], me());
    let arguments = [&head, options, &["--", &me, role, "data"]].concat();
    finish(&mut fixture.wrapped(&["timeout", "-s", "KILL", "120"], &arguments))
}

pub(crate) fn concurrent_unmapping_is_recorded() {
    let fixture = Fixture::new();
    assert_eq!(record(&fixture, &[], "write-and-unmap").ends(0).json()["gaps"], 0);
    let recording = fixture.recording();
    let mut writes = recording.metas.iter().filter(|meta| recording.calls[meta.call as usize] == "write");
    assert_eq!(writes.clone().count(), THREADS * ROUNDS);
    assert!(writes.any(|meta| meta.site != 0));
}

pub(crate) fn endless_unmapping_times_out() {
    record(&Fixture::new(), &["--time-limit", "1"], "write-and-unmap-for-ever").ends(4);
}

/// The first read of the program's executable outlasts the unwinder's timeout, as it can on a cold or busy disk.
pub(crate) fn slow_executable_is_no_deadlock() {
    if Command::new("strace").arg("-V").output().is_err() {
        return crate::skip("it needs strace");
    }
    let fixture = Fixture::new();
    let program = fs::canonicalize("/bin/mkdir").unwrap();
    let program = program.to_str().unwrap();
    let delay = "inject=read,pread64:delay_enter=2500000:when=1";
    let strace = ["strace", "-f", "-o", "delays", "-P", program, "-e", "trace=read,pread64", "-e", delay];
    let record = ["record", "--no-ptrace", "--dir", "data", "-o", "run.trace", "--", program, "data/a"];
    finish(&mut fixture.wrapped(&strace, &record)).ends(0);
    assert!(fixture.read("delays").contains("(DELAYED)"));
    let has_site: Vec<_> = fixture.recording().metas.iter().map(|meta| meta.site != 0).collect();
    assert_eq!(has_site, [true]);
}
