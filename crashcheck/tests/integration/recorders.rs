//! What the recorders make of partial syncs, mappings, and calls that reach outside the recorded directory.

use std::fs;

use crashcheck::program::file;
use crashcheck_core::trace::Op;

use crate::common::{Fixture, Ran};

const FUSE: &[&str] = &[];
const UNTRACED: &[&str] = &["--no-ptrace"];
const PTRACE: &[&str] = &["--by", "ptrace"];

/// `data/f` has three blocks of `a`, and is open as `f`.
const PRELUDE: &str = "import mmap, os\n\
    f = os.open('data/f', os.O_RDWR)\n\
    def mapped(fd): return mmap.mmap(fd, 0)\n\
    def synchronous(flag): return os.open('data/f', os.O_WRONLY | flag)\n\
    def ack(): print('durable-ack done', flush=True)\n";

fn fixture() -> Fixture {
    let fixture = Fixture::new();
    fixture.write("data/f", [b'a'; 3 * 4096]);
    fixture.write("data/conf", "old\n");
    fs::create_dir(fixture.path("staging")).unwrap();
    fixture
}

fn test(by: &[&str], check: &str, command: &[&str]) -> Ran {
    let head = ["test", "--json", "--jobs", "1", "--states", "150", "--dir", "data", "--check", check];
    fixture().run(&[&head, by, &["--"], command].concat())
}

/// Asserts the exit code for a Python program. The shell condition must hold once it has acknowledged.
#[track_caller]
fn check_python(by: &[&str], program: &str, holds: &str, code: i32) {
    let check = format!("[ ! -s \"$CRASHCHECK_ACKS\" ] || {{ {holds}; }}");
    let ran = test(by, &check, &["python3", "-c", &format!("{PRELUDE}{program}\nack()")]);
    assert_eq!(ran.code, code, "{by:?} {program}: {}{}", ran.out, ran.err);
}

/// The steps that are recorded for a Python program.
fn steps(by: &[&str], program: &str) -> Vec<Op> {
    let (fixture, program) = (fixture(), format!("{PRELUDE}{program}"));
    fixture
        .run(&[&["record", "--dir", "data", "-o", "t"], by, &["--", "python3", "-c", &program]].concat())
        .ends(0);
    file::read(&fixture.path("t")).unwrap().trace.steps.into_iter().map(|step| step.op).collect()
}

#[test]
fn a_synchronous_write_covers_only_its_range() {
    require!("python3");
    let plain = "os.pwrite(f, b'P', 0)";
    let dsync = "os.pwrite(synchronous(os.O_DSYNC), b'S', 8192)";
    let sync = "os.pwritev(f, [b'S'], 4096, os.RWF_SYNC)";
    let long = "os.pwrite(synchronous(os.O_DSYNC), bytes(3 << 20), 12288)";
    for by in [FUSE, PTRACE] {
        check_python(by, &format!("{plain}; {dsync}"), "grep -q P f", 1);
        check_python(by, &format!("{plain}; {sync}"), "grep -q P f", 1);
        check_python(by, &format!("{plain}; {dsync}; os.fdatasync(f)"), "grep -q P f", 0);
        check_python(
            by,
            &format!("os.ftruncate(f, 8192); {sync}"),
            "grep -q S f && [ $(wc -c <f) = 8192 ]",
            0,
        );
        check_python(by, "os.pwrite(synchronous(os.O_DSYNC), b'S', 20000)", "grep -aq S f", 0);
        let last = steps(by, long).pop();
        assert!(
            matches!(last, Some(Op::SyncRange { offset: 12288, len: 0x30_0000, .. })),
            "{by:?}: {last:?}"
        );
    }
}

#[test]
fn msync_does_not_cover_a_write_outside_its_range() {
    require!("python3");
    for by in [FUSE, PTRACE] {
        let program = "m = mapped(f); os.pwrite(f, b'P', 0); m[8192] = 83; m.flush(8192, 4096)";
        check_python(by, program, "grep -q P f", 1);
        check_python(by, &format!("{program}; os.fdatasync(f)"), "grep -q P f", 0);
    }
}

#[test]
fn stores_are_recorded_before_the_next_sync() {
    require!("python3");
    // There are more dirty files than the kernel writes back at once.
    let program = "files = [os.open(f'data/{n}', os.O_RDWR | os.O_CREAT) for n in range(60)]\n\
        for fd in files: os.ftruncate(fd, 4096)\n\
        maps = [mapped(fd) for fd in files]\n\
        for m in maps: m[0] = 1\n";
    for (by, sync) in
        [(FUSE, "os.fsync(f)"), (UNTRACED, "os.fsync(f)"), (FUSE, "ctypes.CDLL(None).syncfs(f)")]
    {
        let steps = steps(by, &format!("import ctypes\n{program}{sync}"));
        let before = steps.iter().take_while(|op| !matches!(op, Op::SyncAll { .. }));
        assert_eq!(before.filter(|op| matches!(op, Op::Write { .. })).count(), 60, "{by:?} {sync}");
    }
}

#[test]
fn stores_are_recorded_before_a_write_or_truncation_of_their_page() {
    require!("python3");
    let program = "m = mapped(f); m[0] = 83; os.pwrite(f, b'P', 1); m[2] = 84; os.ftruncate(f, 0)";
    for by in [FUSE, PTRACE] {
        let start = |op: Op| match op {
            Op::Write { data, .. } => String::from_utf8_lossy(&data[..data.len().min(3)]).into_owned(),
            _ => "cut".to_owned(),
        };
        assert_eq!(steps(by, program).into_iter().map(start).collect::<Vec<_>>(), ["Saa", "P", "SPT", "cut"]);
    }
}

#[test]
fn stores_are_recorded_before_a_move_or_link_across_the_border() {
    require!("python3");
    for call in [
        "os.link('staging/new', 'data/new')",
        "os.rename('staging/new', 'data/f')",
        "os.rename('data/conf', 'staging/conf')",
        "os.rename('data/f', 'staging/f')",
    ] {
        let program = format!("open('staging/new', 'w').close(); m = mapped(f); m[0] = 83; {call}");
        for by in [FUSE, PTRACE] {
            let steps = steps(by, &program);
            let is_store = |op: &Op| matches!(op, Op::Write { data, .. } if data[0] == b'S');
            assert!(steps.len() > 1 && is_store(&steps[0]), "{by:?} {call}: {steps:?}");
        }
    }
}

#[test]
fn no_store_is_missed_while_another_process_forces_writeback() {
    require!("python3");
    // Eight processes are more than the recorder has serving threads.
    for (processes, call) in [
        (1, "os.rename('staging/a', 'staging/a')"),
        (1, "open('staging/a', 'w').close()"),
        (1, "os.mkdir('data/d'); os.rmdir('data/d')"),
        (8, "os.pwrite(own, b'y', 0)"),
    ] {
        let program = format!(
            "m = mapped(f); other = os.open('data/conf', os.O_RDWR); open('staging/a', 'w').close()\n\
            children = []\n\
            for n in range({processes}):\n \
                own = os.open(f'data/{{n}}', os.O_RDWR | os.O_CREAT)\n \
                children.append(os.fork())\n \
                while children[-1] == 0: {call}\n\
            for n in range(1000): m[0:2] = n.to_bytes(2, 'little'); os.pwrite(other, b'x', 0)\n\
            for child in children: os.kill(child, 9); os.waitpid(child, 0)"
        );
        let steps = steps(FUSE, &program);
        // The number of steps varies, because the child's writeback can catch a store halfway. So look for each value.
        let is_recorded = |n: u16| {
            steps.iter().any(|op| matches!(op, Op::Write { data, .. } if data.starts_with(&n.to_le_bytes())))
        };
        let missed: Vec<_> = (0..1000).filter(|n| !is_recorded(*n)).collect();
        assert_eq!(missed, [0_u16; 0], "{call}");
    }
}

#[test]
fn a_store_into_bytes_that_are_being_written_is_kept() {
    require!("python3");
    // A second process answers each write by a store, as soon as the page cache has the write.
    let program = "import time; os.ftruncate(f, 100 * 4096); m = mapped(f); starts = range(0, len(m), 4096); m.read()\n\
        child = os.fork()\n\
        if child == 0:\n \
            for at in starts:\n  \
                while m[at] != 1: pass\n  \
                m[at] = 2\n \
            while True: time.sleep(1)\n\
        for at in starts: os.pwrite(f, b'\\1', at)\n\
        while m[starts[-1]] != 2: pass\n\
        m.flush(); os.kill(child, 9); os.wait()";
    let (fixture, program) = (fixture(), format!("{PRELUDE}{program}"));
    fixture.run(&["record", "--dir", "data", "-o", "t", "--", "python3", "-c", &program]).ends(0);
    let answers: Vec<u8> = fs::read(fixture.path("data/f")).unwrap().into_iter().step_by(4096).collect();
    assert_eq!(answers, [2; 100]);
}

#[test]
fn syncfs_covers_stores_while_another_process_truncates_their_file() {
    require!("python3");
    let program = "import ctypes; os.ftruncate(f, 1000 * 4096); m = mapped(f); child = os.fork()\n\
        while child == 0: os.ftruncate(f, len(m))\n\
        for at in range(0, len(m), 4096): m[at] = 1; ctypes.CDLL(None).syncfs(f)\n\
        os.kill(child, 9); os.waitpid(child, 0)";
    let steps = steps(FUSE, program);
    let syncs = steps.split_inclusive(|op| matches!(op, Op::SyncAll { .. })).zip(0..1000);
    let covered = syncs.filter(|(steps, page)| {
        steps.iter().any(|op| matches!(op, Op::Write { offset, .. } if *offset == page * 4096))
    });
    assert_eq!(covered.count(), 1000);
}

#[test]
fn syncfs_on_the_parent_covers_the_directory() {
    require!("python3");
    let program = "import ctypes; os.pwrite(f, b'P', 0); ctypes.CDLL(None).syncfs(os.open('.', os.O_RDONLY))";
    check_python(FUSE, program, "grep -q P f", 0);
}

/// `conf` must always be whole.
fn crossing(by: &[&str], script: &str) -> Ran {
    test(by, "grep -Eqx 'old|new' conf", &["sh", "-ec", script])
}

const STAGE: &str = "echo new >staging/conf; sync staging/conf";

#[test]
fn fuse_gives_no_verdict_after_a_move_that_it_cannot_follow() {
    require!();
    for call in
        ["mv staging data", "mkdir data/d; mv data/d staging", "echo 2 >>staging/conf; mv staging/conf data"]
    {
        crossing(FUSE, &format!("{STAGE}; {call}")).ends(4).out_has("crosses the border");
    }
    let still_open = format!("{STAGE}; exec 3>>staging/conf; mv staging/conf data; sync /dev/fd/3");
    crossing(FUSE, &still_open).ends(4).out_has("synced from outside");
    // What happened before is still explored.
    crossing(FUSE, "echo new >data/conf; mv staging data").ends(1);
    // Only a directory that leaves is recorded by ptrace.
    assert!(!crossing(FUSE, "mv staging data").out.contains("--by ptrace"));
    crossing(FUSE, "mkdir data/d; mv data/d staging").out_has("--by ptrace");
    // A move from another file system is a copy in any case.
    crossing(FUSE, "echo new >/dev/shm/conf; mv /dev/shm/conf data").ends(1);
}

/// The program's absolute path leads to its own file only inside its root.
#[test]
fn fuse_moves_no_namesake_from_outside_a_chroot() {
    require!("python3");
    let program = "import os; home = os.getcwd(); os.chroot(home); os.chdir('/data')
try: os.rename(home + '/staging/conf', 'conf')
except OSError: pass";
    let script = format!(
        r#"{STAGE}; mkdir -p ".$PWD"; cp -r staging ".$PWD"; mount --rbind "$PWD" "$PWD"
        python3 -Sc "{program}"; test -e staging/conf; echo kept >&2"#
    );
    test(FUSE, "true", &["unshare", "-m", "sh", "-ec", &script]).ends(4).err_has("kept\n");
}

#[test]
fn both_record_a_move_across_the_border_as_one_step() {
    require!();
    let moved = "mv staging/conf data";
    for (script, code) in [
        (format!("{STAGE}; {moved}"), 0),
        (format!("{STAGE}; ln staging/conf data/new; mv data/new data/conf"), 0),
        (format!("echo new | dd of=staging/conf oflag=dsync; {moved}"), 0),
        (format!("rm data/f; {STAGE}; {moved}"), 0),
        (format!("echo new >staging/conf; {moved}"), 1),
        (format!("{STAGE}; echo new >staging/conf; {moved}"), 4),
        (format!("echo new >staging/conf; sync -f staging; {moved}"), 0),
        (format!("cat data/conf; {STAGE}; {moved}; grep new data/conf"), 0),
        (format!("wc data/f; mv data/f staging; test ! -e data/f; test -s staging/f; {STAGE}; {moved}"), 0),
        ("mv staging data".to_owned(), 4),
    ] {
        for by in [FUSE, PTRACE] {
            let ran = crossing(by, &script);
            assert_eq!(ran.code, code, "{by:?} {script}: {}{}", ran.out, ran.err);
            assert!(!ran.out.contains("temporary file"), "{script}: {}", ran.out);
        }
    }
}

#[test]
fn ptrace_records_a_directory_that_leaves() {
    require!();
    for (script, code) in [
        ("mkdir -p data/d/e; mv data/d staging; sync -f data; rm -r staging", 0),
        ("mkdir -p data/d/e; mv data/d staging; sync data; rm -r staging", 0),
        ("mkdir -p data/d/e; mv data/d staging; rm -r staging", 4),
    ] {
        crossing(PTRACE, script).ends(code);
    }
}
