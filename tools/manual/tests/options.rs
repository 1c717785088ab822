//! Generates the tables of `docs/guide/options.md` from the engine's default options.
//!
//! The names and defaults come from each type's `Debug` output, so no field can be forgotten. The descriptions are
//! written in the page, and are kept. `UPDATE_EXPECT=1 cargo test -p seawall-manual --test options` rewrites the page.

use std::fmt::Debug;
use std::fs;

use seawall::{CreateOptions, Engine, MergePolicy, Mirror, MirrorMode, Options};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guide/options.md");
const TABLE_HEADER: &str = "| Option | Default | Meaning |\n| --- | --- | --- |\n";

/// The name and value of each field. A value that spans lines is joined if it is a `Some` of a number, and else shortened.
fn fields(value: &dyn Debug) -> Vec<(String, String)> {
    let text = format!("{value:#?}");
    let lines: Vec<&str> = text.lines().collect();
    let field = |pair: &[&str]| {
        let (name, value) = pair[0].strip_prefix("    ")?.split_once(": ")?;
        let value = match (value, pair[1].trim().trim_end_matches(',').parse::<i64>()) {
            ("Some(", Ok(number)) => format!("Some({number})"),
            ("Some(", Err(_)) => "Some(..)".to_owned(),
            _ => value.trim_end_matches(',').to_owned(),
        };
        (!name.starts_with(' ')).then(|| (name.to_owned(), value))
    };
    lines.windows(2).filter_map(field).collect()
}

/// A default as the page shows it: a number of bytes has a unit, and any other value is Rust.
fn display(name: &str, value: &str) -> String {
    let bytes = value.parse::<u64>().ok().filter(|bytes| name.contains("bytes") && *bytes > 0);
    let with_unit = bytes.and_then(|bytes| {
        let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
        let (shift, unit) = units.into_iter().find(|(shift, _)| bytes.trailing_zeros() >= *shift)?;
        Some(format!("{} {unit}", bytes >> shift))
    });
    with_unit.unwrap_or_else(|| format!("`{value}`"))
}

/// Replaces the rows of the table under a heading. `omitted` lists the fields that have no default.
fn regenerate(page: &str, heading: &str, defaults: &dyn Debug, omitted: &[&str]) -> String {
    let section = page.find(&format!("## {heading}\n")).expect("a section for each type");
    let start = section + page[section..].find(TABLE_HEADER).expect("a table") + TABLE_HEADER.len();
    let old: Vec<&str> = page[start..].split_inclusive('\n').take_while(|row| row.starts_with('|')).collect();
    let mut rows = String::new();
    for (name, value) in fields(defaults).iter().filter(|(name, _)| !omitted.contains(&name.as_str())) {
        let row = old.iter().find(|row| row.starts_with(&format!("| `{name}` |")));
        let meaning = row.and_then(|row| row.splitn(3, " | ").nth(2));
        let meaning = meaning.unwrap_or_else(|| panic!("add a row for `{name}` under {heading} in {PAGE}"));
        rows += &format!("| `{name}` | {} | {meaning}", display(name, value));
    }
    [&page[..start], &rows, &page[start + old.concat().len()..]].concat()
}

#[test]
fn the_reference_has_every_option_with_its_default() {
    let types: [(&str, &dyn Debug, &[&str]); 5] = [
        ("CreateOptions", &CreateOptions::new(0, 0), &["cluster", "node"]),
        ("Options", &Options::default(), &[]),
        ("Builder", &Engine::builder(), &["options", "feature_bits", "new_feature_bits"]),
        ("MergePolicy", &MergePolicy::default(), &[]),
        ("Mirror", &Mirror::new("", MirrorMode::Both), &["dir", "mode"]),
    ];
    let mut page = fs::read_to_string(PAGE).expect("the page");
    for (heading, defaults, omitted) in types {
        page = regenerate(&page, heading, defaults, omitted);
    }
    expect_test::expect_file![PAGE].assert_eq(&page);
}
