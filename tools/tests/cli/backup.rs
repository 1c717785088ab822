//! `checkpoint`, `restore` and `archive`: what they say, and their exit codes.

use crate::{Bench, run};

/// Runs each line, in which `@` is the bench's directory, against its exit code and a part of its output.
fn check(bench: &Bench, lines: &[(&str, i32, &str)]) {
    for (line, code, said) in lines {
        let words: Vec<_> =
            line.split(' ').map(|word| word.replace('@', bench.dir.path().to_str().unwrap())).collect();
        let all =
            run(&words.iter().map(String::as_str).collect::<Vec<_>>(), b"more\n").expect_code(*code).all();
        assert!(all.contains(said), "{line}: {all}");
    }
}

#[test]
fn a_checkpoint_is_read_and_restored_and_not_written() {
    let bench = Bench::with_lines("a needle\nsecond\n");
    let before = bench.bytes();
    check(
        &bench,
        &[
            ("checkpoint @/store @/copy", 0, "a checkpoint"),
            ("checkpoint @/store @/copy", 3, "not empty"),
            ("checkpoint @/store @/other --json", 0, "{\"position\":3}"),
            ("read @/copy", 0, "second"),
            ("verify @/copy", 0, "ok"),
            ("append @/copy", 3, "`seawall restore`"),
            ("restore @/copy @/node", 0, "it has 0 entries"),
            ("append @/node", 3, "recovering"),
            ("restore @/copy @/same --keep-votes", 0, "with its votes"),
            ("append @/same", 0, "through index 3"),
        ],
    );
    assert!(bench.bytes() == before);
    bench.damage(b"a needle");
    check(&bench, &[("checkpoint @/store @/bad", 1, "damaged"), ("status @/bad", 3, "cut short")]);
}

#[cfg(feature = "archive")]
#[test]
fn an_archive_is_pushed_to_and_restored() {
    let bench = Bench::with_lines("first\n");
    check(
        &bench,
        &[
            ("archive list @/archive", 3, "nothing is archived"),
            ("archive list ftp://host", 2, "s3://"),
            ("archive push @/store @/archive", 0, "point 1"),
            ("append @/store", 0, ""),
            ("archive push @/store @/archive --json", 0, "\"unbroken\":true"),
            ("archive restore @/archive @/node --position 99", 2, "not archived"),
            ("archive restore @/archive @/node", 0, "a replacement"),
            ("archive restore @/archive @/node", 3, "not empty"),
            ("archive push @/node @/archive", 3, "belongs to cluster 7"),
            ("archive restore @/archive @/copy --checkpoint", 0, "a checkpoint"),
            ("read @/copy", 0, "first\nmore"),
        ],
    );
    bench.file("archive/points/0000000002", b"cut");
    check(
        &bench,
        &[
            ("archive list @/archive", 1, "point 1"),
            ("archive verify @/archive", 1, "points/0000000002 fails its hash"),
            ("archive push @/store @/archive --repair", 0, "after a GAP"),
        ],
    );
}
