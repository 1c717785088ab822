//! Subjects must run without privileges when root starts them.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::common::{Fixture, finish, until};

/// Checks that it has no privileges, and cannot read closed files next to its own.
const UNPRIVILEGED: &str = r#"
[ "$(id -u)" = 65534 ] || { echo "it is user $(id -u)" >&2; exit 1; }
! cat "$SECRET" 2>/dev/null || { echo "it reads what is root's" >&2; exit 1; }
grep -q '^CapEff:[^0-9a-f]*0*$' /proc/self/status || { echo "it has capabilities" >&2; exit 1; }
"#;

const SUBJECT: &str = r#"[{"name": "rightless", "expected": "PASS", "persistent": true,
    "prepare": ["/bin/sh", "{subjects}/workload.sh", "{dir}/first"],
    "workload": ["/bin/sh", "{subjects}/workload.sh", "{dir}/second"],
    "check": ["/bin/sh", "{subjects}/check.sh"]}]"#;

/// Answers each state with one line. An argument selects persistent mode.
const SERVE: &str = r#"
[ "$1" = --persistent ] || exit 1
while read -r line; do
  cat "$CRASHCHECK_DIR"/* >/dev/null
  if [ -e "$CRASHCHECK_DIR/first" ]; then echo '{"ok": true}'; else echo '{"ok": false, "reason": "gone"}'; fi
done
"#;

/// A subject's setup, workload and checker run as `nobody`, from a directory that this user cannot enter.
pub(crate) fn run_without_privileges() {
    let fixture = Fixture::new();
    let home = fixture.home.path();
    fs::set_permissions(home, fs::Permissions::from_mode(0o700)).unwrap();
    let from = home.join("from");
    fs::create_dir(&from).unwrap();
    let secret = home.join("secret");
    fs::write(&secret, "of root").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
    let workload =
        format!("set -e\n{UNPRIVILEGED}\necho one > \"$1\"; sync \"$1\" \"${{1%/*}}\"; echo durable-ack one");
    fs::write(from.join("workload.sh"), workload).unwrap();
    let check = format!("{UNPRIVILEGED}{SERVE}");
    fs::write(from.join("check.sh"), check).unwrap();
    fs::write(from.join("subjects.json"), SUBJECT).unwrap();
    let args = ["subjects", "--from", "from", "--cache", "cache", "--json"];
    let subjects = |more: &[&str]| finish(fixture.command(&[&args, more].concat()).env("SECRET", &secret));
    let ran = subjects(&[]).ends(0);
    assert!(ran.json()["subjects"][0]["states"].as_u64().unwrap() > 2, "{}", ran.out);
    subjects(&["--own-rights"]).ends(3).out_has("its preparation failed: it is user 0");
    // Without permission to mount, root cannot make the directory reachable.
    finish(&mut fixture.wrapped(&[&super::fixture::me(), "container"], &args))
        .ends(4)
        .out_has("docker run --security-opt");
    assert!(home.join("from").exists() && secret.exists(), "what is mounted over is there");
}

/// An endless subject dies with crashcheck, however that exits.
pub(crate) fn die_with_crashcheck() {
    let fixture = Fixture::new();
    let from = fixture.path("from");
    fs::create_dir(&from).unwrap();
    let endless = r#"[{"name": "endless", "expected": "PASS", "check": ["/bin/true"],
        "workload": ["/bin/sh", "-c", "echo 1 > {dir}/started; sleep 600"]}]"#;
    fs::write(from.join("subjects.json"), endless).unwrap();
    let mut child = fixture.spawn(&["subjects", "--from", "from", "--cache", "cache"]);
    // From outside the namespace, we see the real directory under the mount.
    let started = fixture.path("cache/runs/endless/started");
    until("the workload does not start", || started.exists());
    child.kill().unwrap();
    child.wait().unwrap();
    fixture.leaves_nothing();
}
