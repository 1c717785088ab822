//! Stores that are correct if sector writes are atomic, and so must pass.
//!
//! Each has a variant without one sync that must fail, which shows that its checker can detect a bug.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;

use crashcheck_core::profile::Profile;

use super::classes::{filled, number};
use super::fixture::{recorded, setting};
use super::roles::{Done, ack, acks, fail, prepared};
use crate::common::Fixture;

/// The offsets of two records that change together, the recovery header and the recovery data.
const RECORDS: [usize; 2] = [0, 4096];
const HEAD: usize = 8192;
const AREA: usize = HEAD + 512;
const RECORD: usize = 600;
const INDEX: usize = 32;

fn rounds() -> usize {
    setting("CRASHCHECK_CONTROL_ROUNDS", 2) as usize
}

/// What a transaction leaves in a record.
fn record(n: usize) -> Vec<u8> {
    if n == 0 { vec![0; RECORD] } else { filled(n, RECORD) }
}

/// Writes both records in place, then invalidates the recovery area.
fn apply(file: &File, record: &[u8]) -> Done {
    RECORDS.iter().try_for_each(|at| file.write_all_at(record, *at as u64))?;
    file.sync_data()?;
    file.write_all_at(&[0; 4], HEAD as u64)?;
    file.sync_data()
}

/// Commits like tdb: the old bytes go to a recovery area, which a magic number without a checksum marks as valid.
pub(crate) fn transactions(dir: &Path, synced: bool) -> Done {
    let file = prepared(dir, "db", 12 << 10)?;
    for n in 1..=rounds() {
        file.write_all_at(&record(n - 1), AREA as u64)?;
        if synced {
            file.sync_data()?;
        }
        file.write_all_at(b"UNDO", HEAD as u64)?;
        file.sync_data()?;
        apply(&file, &record(n))?;
        ack(&n.to_string());
    }
    Ok(())
}

pub(crate) fn recover(dir: &Path) -> Done {
    let path = dir.join("db");
    let bytes = fs::read(&path).unwrap_or_default();
    match bytes.get(HEAD..HEAD + 4) {
        None if acks().is_empty() => return Ok(()),
        Some(b"UNDO") => apply(&File::options().write(true).open(&path)?, &bytes[AREA..AREA + RECORD])?,
        Some([0, 0, 0, 0]) => {}
        _ => return fail("the recovery area has a bad magic"),
    }
    let bytes = fs::read(path)?;
    let n = number(&bytes, 0);
    let is_whole = RECORDS.iter().all(|at| bytes[*at..].starts_with(&record(n)));
    if is_whole && n >= acks().len() { Ok(()) } else { fail(format!("transaction {n} is old or not whole")) }
}

/// Two threads write entries, and for each a record of 32 bytes without a checksum. Those share sectors.
pub(crate) fn append(dir: &Path, synced: bool) -> Done {
    let (log, index) = (prepared(dir, "log", 0)?, prepared(dir, "index", 4096)?);
    let write = |first: usize| {
        (first..=2 * rounds()).step_by(2).try_for_each(|n| {
            log.write_all_at(&record(n), (n * RECORD) as u64)?;
            if synced {
                log.sync_data()?;
            }
            index.write_all_at(&filled(n, INDEX), (n * INDEX) as u64)?;
            index.sync_data().map(|()| ack(&n.to_string()))
        })
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| write(2));
        write(1).and(other.join().unwrap())
    })
}

pub(crate) fn read_log(dir: &Path) -> Done {
    let [log, index] = ["log", "index"].map(|name| fs::read(dir.join(name)).unwrap_or_default());
    let mut missing = acks();
    for (n, entry) in index.chunks(INDEX).enumerate().filter(|(_, entry)| *entry != [0; INDEX]) {
        if entry != filled(n, INDEX) || log.get(n * RECORD..(n + 1) * RECORD) != Some(&record(n)) {
            return fail(format!("entry {n} is damaged"));
        }
        missing.retain(|acked| *acked != n.to_string());
    }
    if missing.is_empty() { Ok(()) } else { fail(format!("{missing:?} are missing")) }
}

/// `posix-strict` allows every state of the other profiles, so those are only tried where a size is given.
pub(crate) fn correct_stores_pass() {
    for store in ["recovery-area", "indexed-log"] {
        let (fixture, check) = (Fixture::of(&format!("{store}-synced")), format!("check-{store}"));
        for profile in Profile::ALL.iter().take(if rounds() > 2 { usize::MAX } else { 1 }) {
            let json = fixture.explore(&check, &["--profile", profile.name()]).ends(0).json();
            let (states, torn) = (&json["distinct_states"], &json["torn_states"]);
            println!(
                "  {store}, {}: PASS in {states} states; {torn} fail with a torn sector",
                profile.name()
            );
            assert!(torn.as_u64() > Some(0), "it relies on whole sectors: {json}");
        }
        Fixture::of(store).explore(&check, &["--fail-fast"]).ends(1);
    }
}

/// Recovery repairs only a torn file, and does so in place.
pub(crate) fn repair_of_a_torn_state_is_explored() {
    let fixture = recorded("f", "aa", "printf bb 1<> data/f");
    let check = "case $(cat f) in aa | bb) ;; ab | ba) printf aa > f ;; *) exit 1 ;; esac";
    let explore = ["explore", "run.trace", "--json", "--nested", "1", "--check", check];
    let json = fixture.run(&explore).ends(0).json();
    assert_eq!(json["classes"][0]["only_torn"], true, "{json}");
    fixture.run(&[&explore[..], &["--tears", "1"]].concat()).ends(1).out_has("within its own recovery");
}
