//! `seawall verify`.

use crate::Bench;

#[test]
fn an_intact_store_passes() {
    let bench = Bench::with_lines("a\nb\n");
    let before = bench.bytes();
    let ran = bench.run("verify", &["--json"], b"").expect_code(0);
    let found = &ran.json()[0];
    assert_eq!((&found["ok"], &found["damage"]), (&true.into(), &serde_json::json!([])));
    assert!(found["records"].as_u64() >= Some(2), "{found}");
    let text = bench.run("verify", &[], b"").expect_code(0).out();
    assert!(text.starts_with("ok: "), "{text}");
    assert_eq!(bench.bytes(), before, "verify writes nothing");
}

#[test]
fn a_flipped_bit_is_reported_but_not_repaired() {
    let bench = Bench::with_lines("first line\nsecond line\nthird line\n");
    bench.damage(b"second line");
    let before = bench.bytes();
    let ran = bench.run("verify", &["--json"], b"").expect_code(1);
    let found = &ran.json()[0];
    assert_eq!(found["ok"], false);
    assert!(found["damage"][0]["from"].as_u64() < found["damage"][0]["to"].as_u64(), "{found}");
    assert_eq!(bench.bytes(), before, "verify repairs nothing");
}

#[test]
fn a_bad_byte_in_the_page_cache_is_not_reported_as_disk_corruption() {
    for unit in ["512", "4096"] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let script =
            ["--mount", "sh", "-c", include_str!("misread.sh"), "sh", env!("CARGO_BIN_EXE_seawall"), unit];
        let ran = std::process::Command::new("unshare").args(script).current_dir(&dir).output();
        if !dir.path().join("mounted").exists() {
            return println!("SKIPPED 1 test: ext4 on a loop device needs root: {ran:?}");
        }
        assert!(ran.as_ref().is_ok_and(|ran| ran.status.success()), "{ran:?}");
    }
}

#[test]
fn damage_that_an_open_repairs_is_no_reason_to_salvage() {
    let bench = Bench::with_lines("a\n");
    bench.file("store/HIGHWATER", b"");
    let text = bench.run("verify", &[], b"").expect_code(1).out();
    assert!(text.contains("repaired HIGHWATER") && text.contains("next: restart the node"), "{text}");
}

#[test]
fn a_damaged_checkpoint_has_no_node_to_restart() {
    let bench = Bench::with_lines("a\n");
    bench.check(&[("checkpoint @/store @/copy", 0, "")]);
    std::fs::remove_file(bench.dir.path().join("copy/HIGHWATER")).unwrap();
    bench.check(&[("verify @/copy", 1, "next: take a new checkpoint")]);
}
