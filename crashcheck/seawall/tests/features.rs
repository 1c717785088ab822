//! Checks which cargo features the workspace's usual commands enable.

use std::collections::BTreeSet;
use std::process::Command;

/// One line for each package that these options of `cargo tree` select: its name, version and features.
fn tree(options: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--locked", "--prefix", "none", "--format", "{p} {f}"]).args(options);
    let output = tree.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../..")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().map(|line| line.trim_end_matches("(*)").trim_end().to_owned()).collect()
}

/// Whether building these packages enables the engine's failpoints.
fn has_failpoints(packages: &[&str]) -> bool {
    let lines = tree(&[&["--edges", "normal"], packages].concat());
    lines.iter().find(|line| line.starts_with("seawall v")).unwrap().contains("failpoints")
}

#[test]
fn only_the_checker_enables_failpoints() {
    assert!(!has_failpoints(&["--workspace", "--exclude", "seawall-check"]));
    assert!(has_failpoints(&["--package", "seawall-check"]));
}

#[track_caller]
fn assert_built_alike(built: &BTreeSet<String>, reused_by: &BTreeSet<String>, except: &str) {
    let differing: Vec<_> = built.difference(reused_by).filter(|line| !line.starts_with(except)).collect();
    assert!(
        differing.is_empty(),
        "add the features that differ to tools/features/Cargo.toml: {differing:#?}"
    );
}

#[test]
fn the_tests_reuse_what_the_tour_has_built() {
    let tour = tree(&["--package", "seawall-check", "--edges", "no-dev"]);
    // The tests add the openraft cluster, which the tour should not have to build.
    assert_built_alike(&tour, &tree(&["--workspace"]), "seawall-testkit ");
}

#[test]
fn the_workspace_reuses_what_the_default_members_have_built() {
    // The workspace adds the stores of other projects, which only the conformance command needs.
    assert_built_alike(&tree(&[]), &tree(&["--workspace"]), "seawall-conformance ");
}
