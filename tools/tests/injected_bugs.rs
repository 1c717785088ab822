//! Checks that no shipped binary contains injected bugs.
//!
//! It searches for the checker's wrapper type among the symbols, and for the bugs' descriptions in the loaded segments.
//! The checker's own binary must contain both, which shows that the search works.

#![cfg(target_os = "linux")]

use std::path::{Path, PathBuf};
use std::process::Command;

use seawall::internals::Bug;

/// The only type whose file system switches a bug on.
const WRAPPER: &str = "FaultyVfs";

/// The traces of injected bugs that were found in a binary.
#[derive(Debug, PartialEq, Eq)]
struct Shown {
    wrapper: bool,
    texts: usize,
}

fn look(path: &Path) -> Shown {
    let bytes = std::fs::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let texts: Vec<&str> = Bug::ALL.iter().map(|bug| bug.text()).collect();
    Shown { wrapper: count(&bytes, &[WRAPPER]) == 1, texts: count(&loaded(&bytes).concat(), &texts) }
}

/// How many of the texts occur in `bytes`. grep is far quicker than an unoptimised search.
fn count(bytes: &[u8], texts: &[&str]) -> usize {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["-aoF", "-e", &texts.join("\n")]).arg(file.path());
    let output = grep.output().unwrap();
    assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
    let found = String::from_utf8(output.stdout).unwrap();
    texts.iter().filter(|text| found.contains(**text)).count()
}

/// The loadable segments of an ELF file. They exclude the debug information, which lists every type.
fn loaded(elf: &[u8]) -> Vec<&[u8]> {
    const PT_LOAD: u64 = 1;
    let number = |at: usize, len: usize| {
        elf[at..at + len].iter().rev().fold(0u64, |n, byte| n << 8 | u64::from(*byte))
    };
    let size = |n: u64| usize::try_from(n).expect("a size within memory");
    assert_eq!(&elf[..6], b"\x7fELF\x02\x01", "a 64-bit little-endian ELF file");
    let (table, entry, count) = (size(number(32, 8)), size(number(54, 2)), size(number(56, 2)));
    (0..count)
        .map(|n| table + n * entry)
        .filter(|at| number(*at, 4) == PT_LOAD)
        .map(|at| &elf[size(number(at + 8, 8))..][..size(number(at + 32, 8))])
        .collect()
}

/// Returns the path of `seawall-check`, next to the `seawall` binary. Builds it if it is missing.
fn checker() -> PathBuf {
    let shipped = Path::new(env!("CARGO_BIN_EXE_seawall"));
    let path = shipped.with_file_name("seawall-check");
    if !path.exists() {
        let release = shipped.parent().is_some_and(|dir| dir.ends_with("release"));
        let profile = if release { "release" } else { "test" };
        let status = Command::new(env!("CARGO"))
            .args(["build", "--package", "seawall-check", "--bin", "seawall-check", "--profile", profile])
            .arg("--manifest-path")
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
            .status()
            .expect("cargo runs");
        assert!(status.success(), "the checker builds");
    }
    path
}

#[test]
fn shipped_programs_hold_no_injected_bug() {
    assert_eq!(look(Path::new(env!("CARGO_BIN_EXE_seawall"))), Shown { wrapper: false, texts: 0 });
}

#[test]
fn the_checker_contains_every_injected_bug() {
    assert_eq!(look(&checker()), Shown { wrapper: true, texts: Bug::ALL.len() });
}
