//! An untrusted disk image must not harm or hang a user who checks it as root.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::block::{check, is_running};
use crate::common::{Fixture, IS_CONFINED, Ran, finish, until};

/// A wrapper that kills a run that hangs.
const TIMEOUT: [&str; 4] = ["timeout", "-s", "KILL", "100"];

/// The checksum of ext4's metadata: CRC-32C, not inverted at its end.
fn crc32c(bytes: &[u8]) -> u32 {
    bytes.iter().fold(u32::MAX, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| (sum >> 1) ^ (0x82f6_3b78 * (sum & 1)))
    })
}

/// The log of a script's run, in the file `log`.
struct Image {
    fixture: Fixture,
    fs: &'static str,
}

impl Image {
    /// `{outside}` in the script is a file outside the image, for links to point at.
    fn new(fs: &'static str, script: &str) -> Self {
        Self::ending(fs, script, 0)
    }

    /// The same, if the run that saves the log ends with another exit code.
    fn ending(fs: &'static str, script: &str, code: i32) -> Self {
        let fixture = Fixture::new();
        fixture.write("outside", "mine");
        let script = script.replace("{outside}", fixture.path("outside").to_str().expect("UTF-8"));
        let options = ["block", "--fs", fs, "--check", "true", "--states", "1", "--save", "log"];
        fixture.run(&[&options[..], &["--", "sh", "-ec", &script]].concat()).ends(code);
        Self { fixture, fs }
    }

    /// Sets the error behaviour in every superblock of the log, like `tune2fs -e panic`.
    fn panic_on_errors(&self) {
        const MAGIC: usize = 0x38;
        const ERRORS: usize = 0x3c;
        const SUM: usize = 0x3fc;
        let mut log = fs::read(self.fixture.path("log")).expect("the log");
        let mut set = 0;
        for at in (0..log.len() - SUM - 4).step_by(512) {
            let block = &mut log[at..at + SUM + 4];
            if block[MAGIC..][..2] == [0x53, 0xef] && block[SUM..] == crc32c(&block[..SUM]).to_le_bytes() {
                block[ERRORS..][..2].copy_from_slice(&[3, 0]);
                let sum = crc32c(&block[..SUM]);
                block[SUM..].copy_from_slice(&sum.to_le_bytes());
                set += 1;
            }
        }
        assert!(set > 0, "the log has no superblock");
        self.fixture.write("log", log);
    }

    /// Checks three states of the image, and asserts the exit code.
    #[track_caller]
    fn check(&self, more: &[&str], code: i32) -> Ran {
        let args = [&["block", "--fs", self.fs, "--load", "log", "--states", "3"], more].concat();
        finish(&mut self.fixture.wrapped(&TIMEOUT, &args)).ends(code)
    }
}

#[test]
fn links_out_of_an_image_are_not_followed() {
    require!("mkfs.ext4");
    // A checker is refused because of the link to the root directory. The probe follows no link.
    let image = Image::ending(
        "ext4",
        "ln -s {outside} .crashcheck-probe; ln -s / everything; ln -s {outside} .crashcheck-probe-1; sync",
        3,
    );
    image.check(&[], 0);
    assert_eq!(image.fixture.read("outside"), "mine");
}

#[test]
fn pipes_and_links_to_endless_files_do_not_block() {
    require!("mkfs.ext4");
    let image = Image::new("ext4", "ln -s /proc/kmsg log; ln -s /dev/zero zeros; mkfifo pipe; sync");
    image.check(&["--check-seconds", "30"], 0);
}

#[test]
fn a_sparse_file_of_four_tib_is_checked_in_time() {
    require!("mkfs.ext4");
    let image = Image::new("ext4", "truncate -s 4T sparse; echo end >> sparse; sync");
    image.check(&["--check-seconds", "60"], 0);
}

#[test]
fn reaching_a_read_limit_is_not_a_pass() {
    require!("mkfs.xfs");
    // 640 MiB on a device of 32: each copy has the same blocks.
    let script = "head -c 10000000 /dev/zero | tr '\\0' x > f; sync; \
         for i in $(seq 64); do cp --reflink=always f f$i; done; sync";
    let image = Image::new("xfs", script);
    image.check(&[], 4).prints("NOT-MEASURED").prints("no more than 536870912 bytes");
    image.check(&["--json"], 4).json_has("verdict", "NOT-MEASURED");
    image.check(&["--check", "true"], 0);
}

#[test]
fn nothing_in_an_image_is_run_or_opened_as_a_device() {
    require!("mkfs.ext4");
    let image = Image::new("ext4", "echo '#!/bin/sh' > program; chmod 755 program; mknod zero c 1 5; sync");
    image.panic_on_errors();
    // The final state has both. `exec` re-enables one; nothing re-enables the other.
    let asks = |program: &str| format!("[ ! -e zero ] || {{ {program} ./program && ! head -c 1 zero; }}");
    image.check(&["--check", &asks("!")], 0);
    image.check(&["--check", &asks(""), "--mount-args", "exec"], 0);
    let flags = "grep -q ' /run/crashcheck/mnt ext4 rw,nosuid,nodev,noexec' /proc/self/mounts";
    image.check(&["--check", flags], 0);
    // The image's own error behaviour must be overridden.
    image.check(&["--check", "cat /proc/fs/ext4/loop*/options | grep -q errors=continue"], 0);
    image.check(&["--mount-args", "noatime,suid"], 2).prints("nosuid");
}

#[test]
fn each_step_has_a_time_limit() {
    require!("mkfs.ext4");
    let image = Image::new("ext4", "mkfifo pipe; sync");
    image
        .check(&["--check", "cat pipe", "--check-seconds", "1"], 3)
        .prints("the checker took longer than 1 s");
    // A mount that never ends, and has started something that does not either.
    let bin = image.fixture.path("bin");
    fs::create_dir(&bin).expect("a directory");
    let nap = format!("sleep 7{:07}", std::process::id());
    fs::write(bin.join("mount"), format!("#!/bin/sh\n{nap} & {nap}\n")).expect("a script");
    fs::set_permissions(bin.join("mount"), fs::Permissions::from_mode(0o755)).expect("its mode");
    let path = std::env::var("PATH").expect("a path");
    let mut command = image.fixture.wrapped(&TIMEOUT, &["block", "--load", "log", "--check-seconds", "1"]);
    finish(command.env("PATH", format!("{}:{path}", bin.display())))
        .ends(3)
        .prints("mount took longer than 1 s");
    // SIGKILL is asynchronous, and crashcheck can wait only for its own child.
    until("a process is left", || !is_running(&nap));
    assert!(!Path::new("/run/crashcheck/mnt").exists());
}

#[test]
fn commands_have_no_machine_wide_capabilities() {
    require!("mkfs.ext4");
    let asks = format!("{IS_CONFINED} && [ ! -e /proc/$OUTER_PID ] && ! kill -0 $OUTER_PID 2>/dev/null");
    check(&["block", "--states", "3", "--check", &asks, "--", "sh", "-ec", &asks], 0);
}
