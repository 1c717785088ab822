//! `seawall dump`.

use std::io::Read;
use std::process::Stdio;

use seawall::{Engine, Entry, Options, WriteBatch};
use seawall_testkit::fixtures::{G, compact_to, durably};
use serde_json::json;

use crate::{Bench, command};

#[test]
fn prints_every_record_in_stream_order() {
    let bench = Bench::with_lines("text\n");
    bench.run("append", &["--group", "2"], b"\xff\x00\nmore\n").expect_code(0);
    let before = bench.bytes();
    let records = bench.run("dump", &["--json"], b"").expect_code(0).json();
    let positions: Vec<u64> = records.iter().map(|r| r["position"].as_u64().expect("a number")).collect();
    assert!(positions.is_sorted_by(|a, b| a < b), "each position once, in order: {positions:?}");
    let entries: Vec<_> = records.iter().filter(|r| r["index"] != 0).collect();
    assert_eq!(entries.len(), 3, "{records:?}");
    assert_eq!((&entries[0]["group"], &entries[0]["data"]), (&1.into(), &"text".into()));
    assert_eq!((&entries[1]["group"], &entries[1]["data_hex"]), (&2.into(), &"ff00".into()));
    assert!(entries[1].get("data").is_none(), "binary data must appear only as data_hex");
    assert_eq!(entries[2]["state"], "durable");

    let of_group = bench.run("dump", &["--json", "--group", "2"], b"").expect_code(0).json();
    assert!(of_group.iter().all(|r| r["group"] == 2) && of_group.len() >= 2, "{of_group:?}");
    let text = bench.run("dump", &[], b"").expect_code(0).out();
    assert_eq!(text.lines().count(), records.len());
    assert!(text.contains(r"\xff\x00"), "{text}");
    assert_eq!(bench.bytes(), before, "dump writes nothing");
}

#[test]
fn reports_entries_that_a_writer_removes_while_the_output_waits() {
    let bench = Bench::new();
    bench.run("create", &["--cluster", "1", "--node", "1", "--segment-bytes", "64K"], b"").expect_code(0);
    bench.run("append", &["--batch", "100"], "a line\n".repeat(10_000).as_bytes()).expect_code(0);
    let mut dump = command(&["dump", bench.store().to_str().expect("UTF-8")]);
    let mut dump = dump.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("seawall starts");
    dump.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the listing begins");

    let (engine, _) = Engine::open(bench.store(), Options::default()).expect("the store opens");
    compact_to(&engine, G, engine.group(G).expect("the group").last);
    engine.close().expect("the store closes");

    let ended = dump.wait_with_output().expect("seawall ends");
    let message = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(3), "{message}");
    assert!(message.contains("a writer removed entry"), "{message}");
}

#[test]
fn prints_application_records_and_their_changes() {
    let bench = Bench::with_lines("text\n");
    let (engine, _) = Engine::open(bench.store(), Options::default()).expect("the store opens");
    let mut batch = WriteBatch::new();
    batch.put_record(G, "peer", "node two").put_record(G, [0xff], [0xfe]);
    batch.put_record(G, "old", "x").delete_record(G, "old");
    batch.append(G, Entry::command(2, 1, *b"keeps the segment"));
    durably(&engine, &batch);
    engine.close().expect("the store closes");

    let current = bench.run("dump", &["--records", "--json"], b"").expect_code(0).json();
    let expected = [
        json!({"group": 1, "key": "peer", "data": "node two"}),
        json!({"group": 1, "key_hex": "ff", "data_hex": "fe"}),
    ];
    assert_eq!(current, expected);
    let text = bench.run("dump", &["--records", "--group", "1"], b"").expect_code(0).out();
    assert_eq!(text, "group 1  peer = node two\ngroup 1  \\xff = \\xfe\n");
    bench.run("dump", &["--records", "--group", "9"], b"").expect_code(2);

    let log = bench.run("dump", &["--json"], b"").expect_code(0).json();
    let changes: Vec<_> =
        log.iter().filter(|r| r["key"] == "old").map(|r| json!([r["kind"], r["data"]])).collect();
    assert_eq!(changes, [json!(["put_record", "x"]), json!(["delete_record", ""])]);
    bench.run("dump", &[], b"").expect_code(0).out_has("put_record peer");

    bench.damage(b"node two");
    bench.run("dump", &["--records"], b"").expect_code(1);
}

#[test]
fn reports_a_corrupt_entry() {
    let bench = Bench::with_lines("first line\nsecond line\nthird line\n");
    bench.damage(b"second line");
    let ran = bench.run("dump", &["--json"], b"").expect_code(1);
    assert!(!ran.out().contains("second line"), "{}", ran.all());
    assert!(ran.out().contains("damaged") || ran.err().contains("damaged"), "{}", ran.all());
}

#[test]
fn dump_and_history_report_a_destroyed_frame_and_continue() {
    let bench = Bench::with_lines("one\n");
    let (engine, _) = Engine::open(bench.store(), Options::default()).expect("the store opens");
    for (index, data) in (2..).zip(["before", "destroyed", "after"]) {
        engine.append(G, &[Entry::command(index, 1, data.as_bytes())]).expect("a valid entry");
    }
    engine.close().expect("the store closes");
    for (path, mut bytes) in bench.bytes() {
        if let Some(at) = bytes.windows(9).position(|part| part == b"destroyed") {
            // A single flipped bit would be corrected.
            bytes[at / 4096 * 4096 + 20] ^= 0xff;
            std::fs::write(path, bytes).expect("a file that was just read");
        }
    }
    let ran = bench.run("dump", &["--json"], b"").expect_code(1);
    let listed: Vec<_> =
        ran.json().iter().filter(|r| r["kind"] == "command").map(|r| r["data"].clone()).collect();
    assert_eq!(listed, ["one", "before", "", "after"]);
    ran.err_has("gap");
    bench.run("history", &[], b"").expect_code(1).err_has("gap");
}
