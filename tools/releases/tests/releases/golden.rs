//! Every release has golden files, they never change, and today's build reads them whole and adds to them.

use seawall_releases::case::{self, Outcome};
use seawall_releases::kinds;

use crate::{PACKED, copy_of, golden_dir};

/// The hash of each release's golden files. A new release adds a line; no line ever changes.
const HASHES: &[(&str, &str)] = &[
    ("948f855", "3452f488a1603269bea202a40546e6164966dda8940d9785dfbd2751718e5dd1"),
    ("7ededbd", "6bee8a6343395d2c305f43581c4c27f2aab7d1bcb0a5545ba15ebf21a617935a"),
    ("ea81978", "61af6b284c29c8c2988e5a56a3bb37615ef2a02bb729ff6266f816d26c4c3f9a"),
    ("8781872", "4da1eaf908ad07d2350b0451eea37504aa689fdb687ca5240030f5afdba00242"),
    ("61b2db1", "ae8740bf68c8f9b7b56a128bb8d401648c773473e67f83facb4e78a3f00beb8e"),
];

fn releases() -> Vec<&'static str> {
    let lines = include_str!("../../../releases.txt").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| &line[..7]).collect()
}

#[test]
fn every_release_has_its_original_golden_files() {
    let hash = |release| {
        let mut hasher = blake3::Hasher::new();
        for (path, bytes) in
            case::load(&golden_dir(release)).expect("`check-release-formats golden` writes them")
        {
            hasher.update(format!("{path} {}\n", bytes.len()).as_bytes()).update(&bytes);
        }
        format!("{release} {}", hasher.finalize())
    };
    let expected: Vec<_> = HASHES.iter().map(|(release, hash)| format!("{release} {hash}")).collect();
    assert_eq!(releases().into_iter().map(hash).collect::<Vec<_>>(), expected);
}

#[test]
fn a_store_can_be_kept_readable_by_every_release_but_the_first() {
    assert_eq!(
        seawall::Release::ALL.iter().map(|release| release.name()).collect::<Vec<_>>(),
        releases()[1..]
    );
}

#[test]
fn golden_files_are_read_whole_and_take_writes() {
    for release in releases() {
        for entry in std::fs::read_dir(golden_dir(release)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            // The tests of the `seawall` command import these.
            if name == "export" {
                continue;
            }
            let kind = kinds()
                .find(|kind| kind.name == name.trim_end_matches(PACKED))
                .expect("a reader for each kind");
            let copy = copy_of(&format!("{release}/{name}"));
            for seed in 0..3 {
                let outcome = case::take_turns(kind, copy.path(), seed);
                assert!(
                    matches!(outcome, Ok(Outcome::Read(1..))),
                    "{release}/{name}, turn {seed}: {outcome:?}"
                );
            }
        }
    }
}
