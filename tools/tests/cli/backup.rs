//! The output and exit codes of `checkpoint`, `restore` and `archive`.

use seawall::{Engine, GroupId, Index};
use seawall_testkit::fixtures::without_threads;

use crate::Bench;

#[test]
fn a_checkpoint_can_be_read_and_restored_but_not_written() {
    let bench = Bench::with_lines("a needle\nsecond\n");
    let before = bench.bytes();
    bench.check(&[
        ("checkpoint @/store @/copy", 0, "a checkpoint"),
        ("checkpoint @/store @/copy", 3, "not empty"),
        ("checkpoint @/store @/other --json", 0, "{\"position\":3}"),
        ("read @/copy", 0, "second"),
        ("verify @/copy", 0, "ok"),
        ("append @/copy", 3, "`seawall restore`"),
        ("restore @/copy @/node", 0, "it has 0 entries"),
        ("append @/node", 3, "recovering"),
        ("restore @/node @/again --keep-votes", 0, "with its votes"),
        ("restore @/copy @/same --keep-votes", 0, "with its votes"),
        ("append @/same", 0, "through index 3"),
    ]);
    assert!(bench.bytes() == before);
}

#[test]
fn a_backup_of_a_corrupt_store_reports_the_loss_and_holds_the_rest() {
    let bench = Bench::with_lines("a needle\nsecond\n");
    bench.check(&[("append @/store --group 2", 0, "")]);
    bench.damage(b"a needle");
    let lost = "LOST: entries 1 to 1 of group 1";
    let restored = [("append @/node --group 2", 0, "through index 2"), ("append @/node", 3, "data loss")];
    bench.check(&[("checkpoint @/store @/copy", 0, lost), ("restore @/copy @/node --keep-votes", 1, lost)]);
    bench.check(&restored);
    if cfg!(feature = "archive") {
        std::fs::remove_dir_all(bench.dir.path().join("node")).unwrap();
        bench.check(&[
            ("archive push @/store @/archive", 0, lost),
            ("archive push @/store @/archive --json", 0, "\"lost\":[{"),
            ("archive restore @/archive @/node --keep-votes", 1, lost),
            ("archive restore @/archive @/accepted --keep-votes --accept-loss", 0, lost),
        ]);
        bench.check(&restored);
    }
}

#[cfg(feature = "archive")]
#[test]
fn an_archive_is_pushed_to_and_restored() {
    let bench = Bench::with_lines("first\n");
    bench.check(&[
        ("archive list @/archive", 3, "nothing is archived"),
        ("archive list ftp://host", 2, "s3://"),
        ("archive push @/store @/archive", 0, "point 1"),
        ("append @/store", 0, ""),
        ("archive push @/store @/archive --json", 0, "\"unbroken\":true"),
        ("restore @/archive @/node", 3, "`seawall archive restore`"),
        ("archive restore @/archive @/node --position 99", 2, "not archived"),
        ("archive restore @/archive @/node", 0, "a replacement"),
        ("archive restore @/archive @/node", 3, "not empty"),
        ("archive push @/node @/archive", 3, "belongs to cluster 7"),
        ("archive restore @/archive @/copy --checkpoint", 0, "a checkpoint"),
        ("read @/copy", 0, "first\nmore"),
    ]);
    bench.file("archive/points/0000000002", b"cut");
    bench.check(&[
        ("archive list @/archive", 1, "point 1"),
        ("archive verify @/archive", 1, "points/0000000002 fails its hash"),
        ("archive push @/store @/archive --repair", 1, "1 damaged object of older points"),
        ("archive list @/archive", 1, "after a GAP"),
    ]);
}

#[cfg(feature = "archive")]
#[test]
fn a_restore_from_a_damaged_archive_advises_the_repair_that_recovers_everything() {
    let bench = Bench::with_lines("a needle\nsecond\n");
    bench.check(&[("archive push @/store @/archive", 0, "point 1")]);
    for block in crate::files(&bench.dir.path().join("archive/blocks")) {
        let mut bytes = std::fs::read(&block).unwrap();
        if let Some(at) = bytes.windows(8).position(|window| window == b"a needle") {
            bytes[at] ^= 1;
            std::fs::write(block, bytes).unwrap();
        }
    }
    bench.check(&[
        ("archive restore @/archive @/copy --checkpoint", 1, "run `push --repair`"),
        ("archive verify @/archive", 1, "fails its hash"),
        ("archive push @/store @/archive --repair", 0, "point"),
        ("archive restore @/archive @/whole --checkpoint", 0, ""),
        ("read @/whole", 0, "a needle\nsecond"),
    ]);
}

#[cfg(feature = "archive")]
#[test]
fn an_archive_is_pruned_on_a_full_disk() {
    let Some(disk) = crate::Mounted::new(&["-t", "tmpfs", "-o", "size=2m", "small"]) else { return };
    let bench = Bench::with_lines("first\n");
    std::os::unix::fs::symlink(disk.0.path(), bench.dir.path().join("disk")).unwrap();
    for _ in 0..9 {
        bench.check(&[("append @/store", 0, ""), ("archive push @/store @/disk/archive", 0, "point")]);
    }
    std::fs::write(disk.0.path().join("filler"), vec![1; 2 << 20]).unwrap_err();
    bench.check(&[
        ("archive prune @/disk/archive --keep-last 1", 0, "removed 8 points"),
        ("archive push @/store @/disk/archive", 0, "point 9"),
        ("archive verify @/disk/archive", 0, "ok: 1 intact"),
    ]);
}

#[cfg(feature = "archive")]
#[test]
fn an_archive_is_pruned() {
    let bench = Bench::with_lines("first\n");
    for _ in 0..3 {
        bench.check(&[
            ("append @/store", 0, ""),
            ("archive push @/store @/archive --format compatible", 0, "point"),
        ]);
    }
    bench.check(&[
        ("archive prune @/archive", 2, "--keep-last"),
        ("archive prune @/archive --keep-within 30d", 0, "removed 0 points and 0 blocks"),
        ("archive prune @/archive --keep-last 1 --dry-run", 0, "would remove 2 points (1 to 2)"),
        ("archive prune @/archive --keep-last 2 --json", 0, "{\"removed\":[1],\"kept\":2,"),
        ("archive list @/archive", 0, "the oldest that was kept\npoint 3"),
        ("archive prune @/archive --keep-within 0", 0, "kept 1 point\n"),
        ("archive verify @/archive", 0, "ok: 1 intact"),
        ("archive restore @/archive @/node --keep-votes", 0, ""),
        ("read @/node", 0, "first\nmore\nmore\nmore"),
    ]);
}

#[test]
fn a_restore_of_a_corrupt_copy_reports_the_loss() {
    let bench = Bench::with_lines("a needle\nsecond\n");
    bench.check(&[("append @/store --group 2", 0, "")]);
    bench.damage(b"a needle");
    bench.check(&[
        ("restore @/store @/node --keep-votes", 1, "LOST: entries 1 to 1 of group 1"),
        ("restore @/store @/other --keep-votes --json", 1, "\"lost\":[{"),
        ("restore @/store @/accepted --keep-votes --accept-loss", 0, "LOST: entries 1 to 1 of group 1"),
        ("read @/node --group 2", 0, "more"),
        ("verify @/node", 1, "DAMAGED"),
    ]);
}

#[test]
fn a_replacement_that_lacks_committed_entries_fails_each_later_copy_until_the_loss_is_accepted() {
    let bench = Bench::with_lines("first\n");
    let lost = bench.files_with("seg");
    let engine = Engine::open(bench.store(), without_threads()).unwrap().0;
    engine.commit(GroupId(1), Index(1)).and_then(|()| engine.close()).unwrap();
    lost.iter().filter(|path| path.exists()).for_each(|path| std::fs::remove_file(path).unwrap());
    let lost = "LOST: entries 1 to 1 of group 1";
    bench.check(&[
        ("restore @/store @/node", 1, lost),
        ("restore @/store @/accepted --accept-loss", 0, lost),
        ("restore @/node @/second --json", 1, "\"omitted\":["),
        ("restore @/node @/exact --keep-votes", 1, "LOST: entry 1 of group 1"),
        ("salvage @/node @/alone --new-cluster 8", 1, "LOST: entry 1 of group 1"),
        ("salvage @/store @/salvaged --accept-loss", 0, ""),
        ("restore @/salvaged @/third --keep-votes", 1, "LOST: entry 1 of group 1"),
        ("checkpoint @/salvaged @/copy", 0, "LOST: entry 1 of group 1"),
    ]);
    if cfg!(feature = "archive") {
        let _running = Engine::open(bench.dir.path().join("accepted"), without_threads()).unwrap();
        bench.check(&[
            ("archive push @/accepted @/archive", 0, "LOST: entry 1 of group 1"),
            ("archive push @/salvaged @/other --json", 0, "\"omitted\":[\"entry 1 of group 1"),
        ]);
    }
    std::fs::remove_file(bench.dir.path().join("node/EVIDENCE")).unwrap();
    bench.check(&[
        ("restore @/node @/unaudited --keep-votes", 1, "LOST: the vote of group 1"),
        ("restore @/node @/unlisted", 1, "LOST: further data"),
        ("restore @/unlisted @/fourth --keep-votes", 1, "LOST: the vote of group 1"),
    ]);
}

#[test]
fn a_target_inside_the_store_is_refused() {
    let bench = Bench::with_lines("first\n");
    std::os::unix::fs::symlink("store", bench.dir.path().join("link")).unwrap();
    let names = || std::fs::read_dir(bench.store()).unwrap().count();
    let before = (names(), bench.bytes());
    let commands =
        ["checkpoint", "restore"].into_iter().chain(cfg!(feature = "archive").then_some("archive push"));
    for command in commands {
        for target in ["store/copy", "link/copy", "new/../store/copy"] {
            bench.check(&[(&format!("{command} @/store @/{target}"), 2, "inside the store")]);
        }
    }
    assert!((names(), bench.bytes()) == before);
}

#[test]
fn a_member_of_a_mirror_is_backed_up_unless_it_is_being_resynced() {
    let bench = Bench::with_lines("first\n");
    let engine = bench.open_mirrored();
    engine.maintain().unwrap();
    bench.check(&[("checkpoint @/second @/early", 3, "is behind"), ("checkpoint @/store @/early", 0, "")]);
    (0..100).for_each(|_| engine.maintain().unwrap());
    engine.close().unwrap();
    bench.check(&[
        ("checkpoint @/store @/second/copy", 2, "inside the store"),
        ("checkpoint @/second @/copy", 0, "it is behind if the store has run without it"),
        ("restore @/store @/node --keep-votes", 0, "warning: "),
        ("append @/node", 0, "through index 2"),
        ("restore @/copy @/other --keep-votes", 0, ""),
        ("append @/other", 0, "through index 2"),
    ]);
    if cfg!(feature = "archive") {
        let restore = "archive restore @/archive @/third --keep-votes";
        bench.check(&[
            ("archive push @/second @/archive", 0, "warning: "),
            (restore, 0, ""),
            ("append @/third", 0, ""),
        ]);
    }
}

#[test]
fn root_is_told_how_to_give_a_new_store_to_the_owner_of_its_source() {
    let bench = Bench::with_lines("first\n");
    if std::os::unix::fs::chown(bench.store(), Some(4711), Some(4712)).is_err() {
        return println!("SKIPPED 1 test: giving files away needs root");
    }
    bench.check(&[
        ("restore @/store @/restored", 0, "chown -R 4711:4712"),
        ("salvage @/store @/salvaged --new-cluster 2", 0, "chown -R 4711:4712"),
    ]);
    if cfg!(feature = "archive") {
        bench.check(&[("archive push @/store @/archive", 0, "point 1")]);
        std::os::unix::fs::chown(bench.dir.path(), Some(4711), Some(4712)).unwrap();
        bench.check(&[("archive restore @/archive @/node", 0, "chown -R 4711:4712")]);
    }
}

#[cfg(feature = "archive")]
#[test]
fn an_archive_without_latest_is_used_with_a_warning() {
    let bench = Bench::with_lines("first\n");
    let push = ("archive push @/store @/archive", 0, "point");
    bench.check(&[push, ("append @/store", 0, ""), push]);
    for name in ["archive/points/0000000002", "archive/LATEST"] {
        std::fs::remove_file(bench.dir.path().join(name)).unwrap();
    }
    let unknown = "unknown whether newer points were lost";
    bench.check(&[
        ("archive prune @/archive --keep-last 1", 0, "and 0 blocks"),
        ("archive verify @/archive", 0, unknown),
        ("archive restore @/archive @/node --keep-votes", 0, unknown),
    ]);
}

#[test]
fn a_restore_counts_the_uncommitted_entries_that_it_leaves_out() {
    let bench = Bench::with_lines("a\nb\nc\n");
    let engine = Engine::open(bench.store(), without_threads()).unwrap().0;
    engine.commit(GroupId(1), Index(1)).and_then(|()| engine.close()).unwrap();
    bench.check(&[
        ("restore @/store @/node", 0, "left out 2 entries"),
        ("restore @/store @/other --json", 0, "--keep-votes"),
    ]);
    if cfg!(feature = "archive") {
        bench.check(&[
            ("archive push @/store @/vault", 0, ""),
            ("archive restore @/vault @/third", 0, "--keep-votes"),
        ]);
    }
}

#[cfg(feature = "archive")]
#[test]
fn a_missing_block_costs_only_its_entries() {
    let bench = Bench::with_lines(&format!("a needle\n{}", "a line\n".repeat(3000)));
    bench.check(&[("archive push @/store @/archive", 0, "point 1")]);
    for block in crate::files(&bench.dir.path().join("archive/blocks")) {
        if std::fs::read(&block).unwrap().windows(8).any(|window| window == b"a needle") {
            std::fs::remove_file(block).unwrap();
        }
    }
    bench.check(&[("archive restore @/archive @/copy --checkpoint --accept-loss", 0, "LOST: entries 1 to")]);
}
