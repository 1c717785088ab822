//! Checks the Markdown pages: relative links resolve, and the tests and scoreboard rows that tables cite exist.

use std::fs;
use std::path::{Path, PathBuf};

/// Collects the Markdown files below `dir`, skipping build output and hidden directories.
fn pages(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            pages(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
}

/// The anchor of a heading: lower case, with hyphens for spaces and without punctuation.
fn anchor(heading: &str) -> String {
    let kept =
        heading.trim_start_matches('#').trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// The targets of a page's links, except web links.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let named = text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ").map(|(_, to)| to));
    inline.chain(named).filter(|to| !to.starts_with("http"))
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name("").join(file) };
    let has_heading = || {
        let text = fs::read_to_string(&target).unwrap_or_default();
        text.lines().any(|line| line.starts_with('#') && anchor(line) == heading)
    };
    target.exists() && (heading.is_empty() || has_heading())
}

#[test]
fn relative_links_resolve() {
    let mut all = Vec::new();
    pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), &mut all);
    assert!(all.len() > 10, "too few pages were found");
    let mut broken = Vec::new();
    for page in &all {
        let text = fs::read_to_string(page).expect("a readable page");
        let wrong = links(&text).filter(|link| !resolves(page, link));
        broken.extend(wrong.map(|link| format!("{}: {link}", page.display())));
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// The files directly in a directory, concatenated.
fn sources(dir: &str) -> String {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(dir)).expect("a directory");
    let files = entries.map(|entry| entry.expect("an entry").path()).filter(|path| path.is_file());
    files.map(|path| fs::read_to_string(path).expect("a source")).collect()
}

#[test]
fn the_recovery_table_cites_existing_tests() {
    let page = include_str!("../../docs/design/recovery.md");
    let (_, table) = page.split_once("| Tested by |").expect("the table of findings");
    let (tests, scoreboard) = (
        ["tests", "tests/integration", "tests/integration/operations"].map(sources).concat(),
        sources("../crashcheck/seawall/src"),
    );
    let mut rows = 0;
    for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
        let by = row.trim_end_matches('|').rsplit('|').next().expect("a last column").trim();
        let exists = match by.strip_prefix('`') {
            Some(test) => tests.contains(&format!("fn {}()", test.trim_end_matches('`'))),
            None => scoreboard.contains(&format!("({by}, ")),
        };
        assert!(exists, "no test or scoreboard row {by}, cited by: {row}");
        rows += 1;
    }
    assert!(rows > 10, "the table has too few rows");
}

#[test]
fn the_failure_table_cites_existing_scoreboard_rows() {
    let scoreboard = sources("../crashcheck/seawall/src");
    let table =
        include_str!("../../docs/operations/failures.md").lines().filter(|line| line.starts_with('|'));
    let rows: Vec<&str> = table.skip(2).filter_map(|row| row.rsplit('|').nth(1)).map(str::trim).collect();
    assert!(rows.len() > 10, "the table has too few rows");
    for row in rows.into_iter().filter(|row| !row.is_empty()) {
        assert!(scoreboard.contains(&format!("({row}, ")), "the scoreboard has no row {row}");
    }
}
