//! One bug must give one class, even if the checker's messages vary in numbers, names and positions.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crashcheck_core::profile::Profile;
use serde_json::Value;

use super::fixture::RECORDERS;
use super::roles::{Done, ack, acks, fail, mapped, prepared, publish, sync_dir};
use crate::common::Fixture;

/// How long the files are that are changed in place.
const LEN: u64 = 16 << 10;
const PAGE: usize = 4096;

pub(crate) fn number(bytes: &[u8], at: usize) -> usize {
    let bytes = bytes.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
    usize::try_from(u32::from_le_bytes(bytes.unwrap_or_default())).expect("it fits")
}

fn put(bytes: &mut [u8], at: usize, number: usize) {
    bytes[at..at + 4].copy_from_slice(&u32::try_from(number).expect("it fits").to_le_bytes());
}

/// The bytes of a record or a page: its number, and as many letters.
pub(crate) fn filled(n: usize, len: usize) -> Vec<u8> {
    let mut bytes = vec![b'a' + u8::try_from(n % 26).expect("a letter"); len];
    put(&mut bytes, 0, n);
    bytes
}

/// A memory-mapped log of 700-byte records, with their count in front. Each record is acknowledged.
pub(crate) fn log(dir: &Path, synced: bool) -> Done {
    let mut map = mapped(&prepared(dir, "log", LEN)?)?;
    for n in 1..=12 {
        let at = 16 + (n - 1) * 700;
        map[at..at + 700].copy_from_slice(&filled(n, 700));
        if synced {
            map.flush()?;
        }
        put(&mut map, 0, n);
        if synced {
            map.flush()?;
        }
        ack(&n.to_string());
    }
    Ok(())
}

pub(crate) fn check_log(dir: &Path) -> Done {
    let Ok(bytes) = fs::read(dir.join("log")) else { return Ok(()) };
    let count = number(&bytes, 0);
    for n in 1..=count {
        let at = 16 + (n - 1) * 700;
        match bytes.get(at..at + 700) {
            Some(record) if record == filled(n, 700) => {}
            Some(record) if record[0] == 0 => return fail(format!("record {n} of {count} is empty")),
            Some(record) if number(record, 0) == n => {
                return fail(format!("record {n}: bad end: {:?}", record[699]));
            }
            _ => return fail(format!("record {n} has another number")),
        }
    }
    let acked = acks().len();
    if count < acked {
        fail(format!("{acked} records were acknowledged, the log has {count}"))
    } else {
        Ok(())
    }
}

const SLOTS: usize = 60;
const SLOT: usize = 256;

/// A table that is changed in place through a mapping, with one msync for slot and number of entries.
pub(crate) fn table(dir: &Path) -> Done {
    let mut map = mapped(&prepared(dir, "table", LEN)?)?;
    for n in 1..=12 {
        let at = 512 + (n * 17 % SLOTS) * SLOT;
        map[at..at + SLOT].copy_from_slice(&filled(n, SLOT));
        put(&mut map, 0, n);
        map.flush()?;
        ack(&format!("key-{n}"));
    }
    Ok(())
}

pub(crate) fn check_table(dir: &Path) -> Done {
    let Ok(bytes) = fs::read(dir.join("table")) else { return Ok(()) };
    let count = number(&bytes, 0);
    let used = (0..SLOTS).filter(|slot| number(&bytes, 512 + slot * SLOT) > 0).count();
    for n in 1..=count {
        if bytes.get(512 + (n * 17 % SLOTS) * SLOT..).is_none_or(|slot| !slot.starts_with(&filled(n, SLOT))) {
            return fail(format!("key-{n} is not found"));
        }
    }
    match acks().len() {
        acked if count < acked => fail(format!("{acked} keys were stored, and the table says {count}")),
        // A slot without its number may be taken again.
        _ if used > count + 1 => fail(format!("{used} slots are taken by {count} keys")),
        _ => Ok(()),
    }
}

/// Copy-on-write pages, a free list and a page that lists those in use, followed by a single sync.
pub(crate) fn pages(dir: &Path) -> Done {
    let file = prepared(dir, "pages", LEN)?;
    for n in 1..=8 {
        let (new, free) = (2 + n % 2, 2 + (n + 1) % 2);
        file.write_all_at(&filled(n, 300), (new * PAGE) as u64)?;
        let mut list = vec![0; 64];
        put(&mut list, 0, n);
        put(&mut list, 4, free);
        file.write_all_at(&list, PAGE as u64)?;
        let mut meta = vec![0; 64];
        put(&mut meta, 0, n);
        put(&mut meta, 4, new);
        file.write_all_at(&meta, 0)?;
        file.sync_data()?;
        ack(&n.to_string());
    }
    Ok(())
}

pub(crate) fn check_pages(dir: &Path) -> Done {
    let Ok(bytes) = fs::read(dir.join("pages")) else { return Ok(()) };
    let (n, root) = (number(&bytes, 0), number(&bytes, 4));
    let (list, free) = (number(&bytes, PAGE), number(&bytes, PAGE + 4));
    if n < acks().len() {
        return fail(format!("transaction {n} is the last"));
    }
    if n == 0 {
        return Ok(());
    }
    if list < n {
        return fail(format!("free list of transaction {list} in transaction {n}"));
    }
    if free == root && list == n {
        return fail(format!("page {root} is free and in use"));
    }
    let page = &bytes[root * PAGE..root * PAGE + 300];
    if page == filled(n, 300) {
        Ok(())
    } else {
        fail(format!("page {root}: checksum {:#x}", number(page, 0) * 77))
    }
}

/// A JSON file that is emptied and written again.
pub(crate) fn json(dir: &Path) -> Done {
    for n in 1..=5 {
        let people: Vec<_> =
            (0..40).map(|i| serde_json::json!({ "id": i, "name": format!("p{i}"), "age": n })).collect();
        let mut file = File::create(dir.join("people.json"))?;
        for part in serde_json::to_string_pretty(&people)?.as_bytes().chunks(1500) {
            file.write_all(part)?;
        }
        file.sync_all()?;
        sync_dir(dir)?;
        ack(&n.to_string());
    }
    Ok(())
}

pub(crate) fn check_json(dir: &Path) -> Done {
    let Ok(text) = fs::read(dir.join("people.json")) else {
        return if acks().is_empty() { Ok(()) } else { fail("no such file") };
    };
    let people: Vec<serde_json::Value> = serde_json::from_slice(&text)?;
    let ages = people.iter().map(|person| person["age"].as_u64().unwrap_or(0));
    let oldest = ages.min().unwrap_or(0);
    if (oldest as usize) < acks().len() {
        fail(format!("{} people are {oldest}", people.len()))
    } else {
        Ok(())
    }
}

/// A 64-byte header that is overwritten in place, which is correct if sector writes are atomic.
pub(crate) fn header(dir: &Path) -> Done {
    let file = prepared(dir, "header", LEN)?;
    for n in 1..=4 {
        file.write_all_at(&filled(n, 64), 0)?;
        file.sync_data()?;
        ack(&n.to_string());
    }
    Ok(())
}

pub(crate) fn check_header(dir: &Path) -> Done {
    let Ok(bytes) = fs::read(dir.join("header")) else { return Ok(()) };
    let n = number(&bytes, 0);
    if n < acks().len() {
        return fail(format!("{n} is old"));
    }
    if n > 0 && !bytes.starts_with(&filled(n, 64)) { fail(format!("header {n} is damaged")) } else { Ok(()) }
}

/// Values that are written to a file of `mkstemp` and renamed, without a sync.
pub(crate) fn publish_at_random(dir: &Path) -> Done {
    for value in 1..=3 {
        let mut temporary = tempfile::Builder::new().prefix(".conf.").tempfile_in(dir)?;
        temporary.write_all(format!("value {value}\n").as_bytes())?;
        temporary.persist(dir.join("conf"))?;
        ack(&value.to_string());
    }
    Ok(())
}

/// The same with a fixed name, after a rename to another directory, which some profiles take for two changes.
pub(crate) fn publish_and_move(dir: &Path) -> Done {
    fs::create_dir(dir.join("old"))?;
    fs::write(dir.join("first"), "first")?;
    fs::rename(dir.join("first"), dir.join("old/first"))?;
    publish(dir, false, false)
}

/// The symptom and the fix of each of a program's classes.
fn classes(fixture: &Fixture, checker: &str, options: &[&str]) -> Vec<(String, String)> {
    let json = fixture.explore(checker, options).json();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let cure = |class: &Value| text(&class["missing_sync"]) + &text(&class["instead"]);
    let classes = json["classes"].as_array().unwrap().iter().filter(|class| class["only_torn"] == false);
    let found = classes.map(|class| (text(&class["symptom"]), cure(class))).collect();
    println!("  {checker}: {} states failed: {found:?}", json["failed_states"]);
    found
}

/// The stores are all there after a kill, and none after a crash.
pub(crate) fn unsynced_mapping_is_one_class() {
    for by in RECORDERS {
        let fixture = Fixture::of_with(&by, "mapped-log");
        let found = classes(&fixture, "check-mapped-log", &[]);
        assert_eq!(found.len(), 1, "{by:?}: {found:#?}");
        assert!(found[0].1.starts_with("msync of log"), "{by:?}: {found:#?}");
    }
    Fixture::of("mapped-log-synced").explore("check-mapped-log", &[]).ends(0);
}

pub(crate) fn varying_messages_are_one_class() {
    for (role, cure) in [
        ("mapped-table", "msync of table"),
        ("pages", "fsync of pages after step"),
        ("json", "write a temporary file and rename it"),
    ] {
        let fixture = Fixture::of(role);
        let found = classes(&fixture, &format!("check-{role}"), &[]);
        assert!(found.len() == 1 && found[0].1.contains(cure), "{role}: {found:#?}");
    }
}

/// Two recordings of one program have the same classes.
pub(crate) fn random_file_names_match_the_baseline() {
    let fixture = Fixture::new();
    let explore = || {
        fixture.record("publish-at-random");
        fixture.explore("check-publish", &["--baseline", "known.json"])
    };
    explore().ends(1);
    fs::remove_file(fixture.path("data/conf")).unwrap();
    let again = explore().ends(0);
    let compared = &again.json()["ratchet"];
    assert_eq!((&compared["known"], &compared["gone"]), (&2.into(), &serde_json::json!({})), "{compared}");
}

/// A finding lists exactly the profiles that allow its state.
pub(crate) fn finding_lists_the_profiles_of_its_state() {
    let fixture = Fixture::of("publish-and-move");
    for searched in ["posix-strict", "ext4-writeback"] {
        let json = fixture.explore("check-publish", &["--profile", searched]).json();
        let classes = json["classes"].as_array().unwrap();
        assert!(!classes.is_empty());
        for class in classes {
            let named = class["profiles"].as_array().unwrap();
            assert!(named.contains(&searched.into()), "{class}");
            for profile in Profile::ALL.map(Profile::name) {
                let id = class["id"].as_str().unwrap();
                let ran = fixture.run(&["replay", id, "run.trace", "--into", "state", "--profile", profile]);
                assert_eq!(ran.code == 0, named.contains(&profile.into()), "{profile}: {class}");
                let _ = fs::remove_dir_all(fixture.path("state"));
            }
        }
    }
}

pub(crate) fn torn_sectors_are_reported_separately() {
    const ONLY: &str = "only where a sector can be torn";
    let fixture = Fixture::of("header");
    let reports = ["--html", "page.html", "--junit", "junit.xml", "--baseline", "known.json"];
    let ran = fixture.explore("check-header", &reports).ends(0).out_has(ONLY);
    let json = ran.json_has("verdict", "PASS").json_has("failed_states", 0).json();
    assert_eq!(json["classes"].as_array().unwrap().len(), 1, "{json}");
    assert_eq!(json["classes"][0]["only_torn"], true);
    assert!(json["torn_states"].as_u64() > Some(0), "{json}");
    let [page, junit, known] = ["page.html", "junit.xml", "known.json"].map(|name| fixture.read(name));
    assert!(page.contains(ONLY) && page.contains("PASS") && known.contains(ONLY), "{known}");
    assert!(
        junit.contains(&format!("<skipped message=\"{ONLY}")) && junit.contains("failures=\"0\""),
        "{junit}"
    );
    fixture.write("known.json", "{\"classes\": {}}");
    // A new class that needs a torn sector is not a finding.
    fixture.explore("check-header", &reports).ends(0);
    // With `--tears 1` it is an ordinary finding.
    let asked = fixture.explore("check-header", &["--tears", "1"]);
    assert_eq!((asked.code, &asked.json()["classes"][0]["only_torn"]), (1, &false.into()), "{}", asked.out);
    fixture.explore("check-header", &["--tears", "0"]).ends(0).json_has("classes", serde_json::json!([]));
}
