//! The output and exit codes of `salvage`, and the length of reports about large losses.

use seawall::{Engine, Entry, GroupId, Options, WriteBatch};

use crate::{Bench, files, run};

#[test]
fn a_damaged_store_becomes_a_writable_one_once_the_loss_is_accepted() {
    let bench = Bench::with_lines("first\na needle\nthird\n");
    bench.check(&[
        ("append @/store --group 2", 0, ""),
        ("salvage @/store --new-cluster 8 --dry-run", 0, "1..=3"),
    ]);
    bench.damage(b"a needle");
    let before = bench.bytes();
    bench.check(&[
        ("salvage @/store", 2, "TARGET"),
        ("salvage @/store --dry-run", 1, "/store --new-cluster 8 --dry-run\nnext: seawall salvage"),
        ("salvage @/store @/new --new-cluster 8 --dry-run", 1, "1      -         1..=1  2..=3  -  "),
        ("salvage @/store @/new --new-cluster 8", 1, "/new --new-cluster 8 --accept-loss\n"),
        ("salvage @/store @/new --new-cluster 8 --json", 1, r#""lost":{"start":2,"end":3}"#),
        ("status @/new", 3, "no such directory"),
        ("salvage @/store @/new --new-cluster 7 --accept-loss", 2, "must differ"),
        ("salvage @/store @/new --new-cluster 8 --accept-loss", 0, "next: seawall status"),
        ("salvage @/store @/new --new-cluster 8", 3, "/new: the directory is not empty"),
        ("append @/new", 0, "through index 2"),
        ("read @/new --group 2", 0, "more"),
        ("history @/new", 0, "salvage lost entries 2 to 3 of group 1"),
        ("salvage @/store @/node --accept-loss --json", 0, r#"{"written":true,"replacement":true"#),
        ("append @/node", 3, "recovering"),
    ]);
    assert!(bench.bytes() == before);
}

#[test]
fn bad_input_is_refused() {
    let (bench, other) = (Bench::with_lines("first\n"), Bench::with_lines("other\n"));
    let engine = Engine::open(bench.store(), Options::default()).unwrap().0;
    bench.check(&[("salvage @/store @/new", 3, "/store: locked"), ("salvage @ @/new", 3, "not a store")]);
    engine.close().unwrap();
    bench.file("store/IDENTITY", b"");
    let before = bench.bytes();
    bench.check(&[
        ("verify @/store", 1, "/store --dry-run`"),
        ("salvage @/store @/store/new --accept-loss", 2, "inside the store"),
        ("salvage @/store @/store --accept-loss", 2, "inside the store"),
        ("salvage @/store @/whole --new-cluster 8", 0, "IDENTITY is destroyed"),
    ]);
    if let Some(disk) = crate::Mounted::new(&["-t", "tmpfs", "-o", "size=256k", "small"]) {
        std::os::unix::fs::symlink(disk.0.path(), bench.dir.path().join("disk")).unwrap();
        bench.check(&[
            ("salvage @/store @/disk --accept-loss", 4, "no space"),
            ("status @/disk", 3, "cut short"),
        ]);
    }
    assert!(bench.bytes() == before);
    let foreign = files(&other.store()).into_iter().find(|path| path.extension().is_some()).unwrap();
    std::fs::copy(foreign, bench.store().join("0000000000000063.seg")).unwrap();
    bench
        .check(&[("salvage @/store @/new", 3, "different stores"), ("status @/new", 3, "no such directory")]);
}

#[test]
fn a_member_of_a_stopped_mirror_is_salvaged() {
    let bench = Bench::with_lines("first\n");
    let engine = bench.open_mirrored();
    engine.resync().unwrap();
    bench.check(&[("salvage @/second --dry-run", 3, "locked")]);
    engine.close().unwrap();
    bench.check(&[
        ("salvage @/second @/new --new-cluster 8", 0, "warning: this is one member of a mirror"),
        ("append @/new", 0, "through index 2"),
    ]);
}

#[test]
fn reports_of_a_large_loss_fit_on_a_screen_and_end_with_a_command() {
    let bench = Bench::with_lines("first\n");
    let engine = Engine::open(bench.store(), Options::default()).unwrap().0;
    let groups = || (2..30).map(GroupId);
    groups().for_each(|group| engine.create_group(group).unwrap());
    for index in 1..=9 {
        let mut batch = WriteBatch::new();
        let data = if index % 2 == 0 { *b"a needle" } else { *b"no thing" };
        groups().for_each(|group| _ = batch.append(group, Entry::command(index, 1, data)));
        assert_eq!(engine.write(batch).unwrap().wait(), seawall::Outcome::Durable);
    }
    engine.close().unwrap();
    bench.damage(b"a needle");
    let at = |name| bench.dir.path().join(name).to_str().unwrap().to_owned();
    let (store, copy, new) = (at("store"), at("copy"), at("new"));
    for args in [
        &["verify", &store][..],
        &["salvage", &store, "--dry-run"],
        &["checkpoint", &store, &copy],
        &["restore", &copy, &new, "--keep-votes"],
    ] {
        let text = run(args, b"").out();
        let rows: usize = text.lines().map(|line| line.len().div_ceil(120)).sum();
        let last = text.lines().last().unwrap();
        assert!(rows <= 24 && last.starts_with("next: ") && last.contains("seawall salvage /"), "{text}");
    }
}
