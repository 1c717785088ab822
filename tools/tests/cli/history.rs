//! `seawall history`.

use crate::Bench;

#[test]
fn prints_the_audit_log_even_if_the_store_is_corrupt() {
    let bench = Bench::with_lines("a\nb\nc\n");
    let before = bench.bytes();
    let ran = bench.run("history", &["--json"], b"").expect_code(0);
    let first = &ran.json()[0];
    assert_eq!((&first["what"], &first["act"]), (&"evidence".into(), &"created".into()));
    bench.run("history", &[], b"").expect_code(0).out_has("epoch 1  created");
    assert_eq!(bench.bytes(), before, "history writes nothing");

    for path in bench.files_with("seg") {
        std::fs::write(path, b"").expect("a file that was just listed");
    }
    bench.run("status", &[], b"").expect_code(1);
    bench.run("history", &[], b"").expect_code(1).out_has("epoch 1  created");
}

#[test]
fn history_refuses_a_path_without_a_store() {
    let bench = Bench::new();
    bench.run("history", &[], b"").expect_code(3);
}

#[test]
fn a_missing_manifest_is_a_gap_and_a_missing_chunk_is_not() {
    let bench = Bench::with_lines("a\n");
    crate::run(&["snapshot", "write", bench.store().to_str().expect("UTF-8")], b"state").expect_code(0);
    for (extension, code) in [("chunk", 0), ("manifest", 1)] {
        std::fs::remove_file(&bench.files_with(extension)[0]).expect("a file that was just listed");
        bench.run("history", &[], b"").expect_code(code);
    }
}
