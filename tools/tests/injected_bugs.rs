//! Checks that only the checker is built with the engine's failpoints.

use std::process::Command;

/// Whether building these packages enables the feature.
fn has_failpoints(packages: &[&str]) -> bool {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--offline", "--edges", "normal", "--prefix", "none", "--format", "{p} {f}"]);
    let output = tree.args(packages).current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().find(|line| line.starts_with("seawall v")).unwrap().contains("failpoints")
}

#[test]
fn only_the_checker_enables_failpoints() {
    assert!(!has_failpoints(&["--workspace", "--exclude", "seawall-check"]));
    assert!(has_failpoints(&["--package", "seawall-check"]));
}
