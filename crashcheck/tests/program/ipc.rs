//! Shared memory, semaphores and message queues do not outlive a boot, a recording or a crash state.

use crate::common::{Fixture, finish};

/// Prints every IPC object.
const LIST: &str = "ipcs | grep ^0x; ls /dev/mqueue; ls /dev/shm | grep -v ^old";
/// Creates one of each kind.
const MAKE: &str = "ipcmk -M 4096 -S 1 -Q >/dev/null && touch /dev/shm/new /dev/mqueue/new";

/// Runs crashcheck with empty IPC tables and a `/dev` of its own, and checks that it leaves no object there.
fn alone(fixture: &Fixture, arguments: &[&str]) {
    let script = format!(
        "mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; mknod /dev/fuse c 10 229; mknod /dev/urandom c 1 9; \
         mkdir -p /dev/shm/old-dir/data /dev/mqueue; mount -t mqueue none /dev/mqueue; echo 1 > /dev/shm/old-file; \
         \"$@\"; echo \"left: $({LIST}; true).\""
    );
    finish(&mut fixture.wrapped(&["unshare", "-im", "sh", "-ec", &script, "-"], arguments))
        .ends(0)
        .out_has("left: .");
}

pub(crate) fn no_boot_or_state_finds_earlier_objects() {
    let fixture = Fixture::new();
    let fresh = format!("test -z \"$({LIST})\" && {MAKE}");
    let boot = format!("echo >> data/a; test ! -e /dev/shm/old-file && {fresh}");
    alone(&fixture, &["mount", "data", "--losses", "3", "--", "sh", "-c", &boot]);
    let workload = format!("cp /dev/shm/old-file data/a && {fresh}");
    alone(
        &fixture,
        &[
            "test",
            "--dir",
            "data",
            "--jobs",
            "1",
            "--states",
            "30",
            "--check",
            &format!("cat a; {fresh}"),
            "--",
            "sh",
            "-c",
            &workload,
        ],
    );
}

pub(crate) fn data_may_be_in_dev_shm() {
    let data = "/dev/shm/old-dir/data";
    let script = format!("echo >> {data}/a; sync {data}/a {data}");
    alone(
        &Fixture::new(),
        &["mount", data, "--losses", "2", "--check", "test -s a", "--", "sh", "-c", &script],
    );
}
