//! `seawall top` and `seawall metrics`, with and without a running writer.

use std::io::{BufRead, BufReader, Write};

use crate::{Bench, command};

#[test]
fn top_and_metrics_work_only_while_a_writer_runs() {
    let bench = Bench::with_lines("one\n");
    let store = bench.store();
    let mut writer =
        command(&["append", store.to_str().unwrap(), "--monitor", "--batch", "1"]).spawn().unwrap();
    writer.stdin.as_mut().unwrap().write_all(b"two\n").unwrap();
    let said = BufReader::new(writer.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
    assert_eq!(said, "durable through index 2");

    let metrics = bench.run("metrics", &[], b"").expect_code(0).out();
    assert!(metrics.contains("seawall_sync_seconds_count{cluster=\"7\",node=\"1\"} 1\n"), "{metrics}");
    let view = bench.run("top", &["--interval", "10"], b"").expect_code(0).out();
    assert!(view.starts_with("cluster 7, node 1") && !view.contains('\x1b'), "{view:?}");
    let readings = bench.run("top", &["--interval", "10", "--count", "2", "--json"], b"").json();
    assert_eq!(readings.iter().map(|reading| &reading["groups"][0]["last"]).collect::<Vec<_>>(), [2, 2]);
    bench.run("verify", &[], b"").expect_code(0);

    writer.kill().unwrap();
    writer.wait().unwrap();
    assert!(bench.run("top", &[], b"").expect_code(3).err().contains("no monitor answers"));
    bench.run("append", &["--monitor"], b"three\n").expect_code(0);
    assert!(bench.run("metrics", &[], b"").expect_code(3).err().contains("no monitor answers"));
}
