//! crashcheck with the rights of a default container, where it checks states in the user's directory itself.
//!
//! The container is imitated: it has Docker's capabilities, and a seccomp filter denies namespaces and mounts.

use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, fs, io};

use crashcheck::program::tracer;
use nix::libc;
use seccompiler::SeccompAction;

use super::fixture::{copy_program, me};
use crate::common::{CRASHCHECK, Fixture, ROLE, Ran, finish};

const CAPABILITIES: &str = "--bounding-set=-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap,\
                            +net_bind_service,+net_raw,+sys_chroot,+mknod,+audit_write,+setfcap";

/// What the scripts below can use. `$root` and `$user` start crashcheck in a container.
const PRELUDE: &str = r#"
root="$ME container ./crashcheck"
user="$ME container setpriv --reuid 65534 --regid 65534 --clear-groups ./crashcheck"
unsynced='echo new > data/tmp && mv data/tmp data/conf'
synced='echo new > data/tmp && sync data/tmp && mv data/tmp data/conf'
ends() { wanted=$1; shift; got=0; "$@" || got=$?; [ $got = $wanted ]; }
await() { timeout 60 sh -c "until $1; do sleep 0.01; done"; }
listing() { find data -printf '%p %i %m %U %n %T@ %l\n' -type f -exec cksum {} + | sort; }
fill() { mkdir -p data/sub; echo old >data/conf; echo kept >data/sub/a; ln data/sub/a data/b; ln -s b data/c; mkfifo data/pipe; }
record() { $root record --dir data -o run.trace -- sh -c "$synced"; before=$(listing); }
is_intact() { [ "$(listing)" = "$before" ] && ! ls -d .crashcheck-*; }
# Starts a search whose checker damages the directory, leaves a daemon and hangs.
hang() {
  rm -f worker
  env --default-signal $root explore run.trace --check-limit 100s --seconds 100 \
    --check 'rm -r ./*; : >junk; (setsid sh -c "while sleep 0.1; do :; done" "$PWD" & echo $$ $! >../left); echo $PPID >../worker; exec sleep 100' &
  await 'test -s worker'
}
"#;

/// The role that runs its arguments in the container.
pub(crate) fn enter() -> io::Result<()> {
    let denied = [libc::SYS_unshare, libc::SYS_setns, libc::SYS_mount];
    let filter = tracer::filter(&denied, SeccompAction::Errno(libc::EPERM.cast_unsigned())).unwrap();
    seccompiler::apply_filter(&filter).unwrap();
    Err(Command::new("setpriv").args([CAPABILITIES, "--inh-caps=-all"]).args(env::args_os().skip(2)).exec())
}

/// Runs a script, which may mount, and asserts that it succeeds and leaves no process.
#[track_caller]
pub(super) fn check(script: &str) -> Ran {
    let fixture = Fixture::new();
    let copy = fixture.path("crashcheck");
    fs::hard_link(CRASHCHECK, &copy).unwrap_or_else(|_| copy_program(CRASHCHECK, &copy));
    let mut command = Command::new("unshare");
    command
        .args(["-m", "sh", "-ec", &format!("{PRELUDE}chmod 777 .; set -x\n{script}")])
        .current_dir(&fixture.home);
    command.env("ME", me()).env(ROLE, "1").env("HOME", fixture.home.path()).env("PATH", "/usr/sbin:/usr/bin");
    let ran = finish(&mut command).ends(0);
    fixture.leaves_nothing();
    ran
}

pub(crate) fn verdicts_need_no_flag() {
    check(
        r#"fill; chown -hR 65534:65534 data/*; chmod 777 data; chmod 555 data/sub
        for run in "$user test" "$root test --user nobody" "$root test"; do
          ends 1 $run --dir data -- sh -c "$unsynced"
          $run --dir data --check 'grep -aEq "old|new" conf' -- sh -c "$synced"
          [ "$(stat -c %a data data/sub | xargs)" = '777 555' ]
        done
        rm -r .local; record; $root mutate-syncs run.trace --check 'grep -q new conf'; is_intact"#,
    )
    .out_has("missing: fsync of tmp")
    .err_has("recording by ptrace, since FUSE cannot be used here; checking states in the plain directory");
}

pub(crate) fn root_without_sys_admin_gets_a_user_namespace() {
    if finish(Command::new("setpriv").args([CAPABILITIES, "unshare", "-rmpf", "--mount-proc", "true"])).code
        != 0
    {
        return crate::skip("user namespaces are not allowed here");
    }
    check(&format!(
        r#"fill; chown -R 65534 data; ends 1 setpriv {CAPABILITIES} --inh-caps=-all ./crashcheck test --user nobody --dir data -- sh -c "$unsynced""#
    ))
    .err_has("checking states in sandboxes");
}

pub(crate) fn directory_returns_after_a_signal() {
    check(
        r#"fill; record
        for signal in INT TERM KILL; do
          hang
          while kill -$signal $!; do sleep 0.3; done
          await '! ls -d .crashcheck-*'; is_intact
        done"#,
    );
}

pub(crate) fn next_run_puts_back_what_a_killed_one_left() {
    check(
        r#"fill; record; hang
        kill -KILL $(cut -d ' ' -f 4 /proc/$(cat worker)/stat) $!
        ends 3 $root explore run.trace --expect files
        kill -KILL $(cat left)
        echo mine >data/conf
        $root explore run.trace --expect files
        is_intact; grep mine crashcheck-found-1/conf"#,
    )
    .err_has("a checker that it has left behind")
    .err_has("put back the contents");
}

/// strace kills the supervisor before each of its renames in turn.
pub(crate) fn kill_between_two_moves_loses_nothing() {
    if Command::new("strace").arg("-V").output().is_err() {
        return crate::skip("it needs strace");
    }
    check(
        r#"fill; record
        for n in $(seq 12); do
          strace -fo calls -e /^rename -e inject=/^rename:error=EIO:signal=KILL:when=$n $root explore run.trace --expect files || :
          grep -q 'rename.*= ?' calls
          $root explore run.trace --expect files; is_intact
        done"#,
    );
}

pub(crate) fn full_disk_is_no_finding() {
    check(
        r#"mkdir small; mount -t tmpfs -o size=1m none small; ln -s ../crashcheck small; cd small
        fill; seq 40000 >data/large; record
        ends 3 $root explore run.trace --check 'grep -q new conf || cat /dev/zero >more'; is_intact
        ends 1 cp /dev/zero filler
        ends 3 $root explore run.trace --expect files; is_intact"#,
    )
    .err_has("is full");
}

pub(crate) fn directory_may_come_from_the_image() {
    check(
        r#"mkdir layers top; mount -t tmpfs none layers; mkdir layers/image layers/upper layers/work
        (cd layers/image; fill; chmod 750 data/sub; ln -s ../crashcheck .)
        mount -t overlay -o lowerdir=layers/image,upperdir=layers/upper,workdir=layers/work,redirect_dir=off none top; cd top
        listing() { find data -printf '%p %m %U %T@ %l\n' -type f -exec cksum {} + | sort; }
        record; $root explore run.trace --check 'grep -q . conf && rm sub/a'; is_intact"#,
    );
}

pub(crate) fn server_shares_the_network() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let test = format!(
        "fill; serve() {{ $root test --dir data --states 30 --server 'python3 -m http.server -b 127.0.0.1 {port}' --ready {port} \
         --check 'test -s conf' --tears 0 --fail-fast -- sh -c \"$1\"; }}"
    );
    check(&format!("{test}; ends 3 serve \"$synced\"; grep old data/conf")).err_has("stop the other server");
    drop(taken);
    check(&format!("{test}; serve \"$synced\"; ends 1 serve \"$unsynced\""));
}

pub(crate) fn what_cannot_work_names_the_options() {
    check(
        r#"fill; mkdir other volume; mount -t tmpfs none volume
        for line in 'mount data' 'cluster data' 'fuzz --dir data --expect log' 'fault --dir data --call write --error EIO' \
          'test --dir data --nested 1' 'test --dir data --dir other' 'test --dir data --by fuse' 'test --dir volume'; do
          ends 3 $root $line -- touch ran 2>said
          grep 'docker run --security-opt.*podman run --security-opt' said
        done
        test ! -e ran"#,
    );
}

pub(crate) fn rerun_changes_nothing_outside() {
    check(
        r#"fill; mkdir in; touch in/1 in/2 in/3
        $root test --dir data -- sh -c "$synced; rm -f in/\$(ls in | head -1)"
        [ "$(ls in | xargs)" = '2 3' ]
        $root test --dir data -- sh -c 'for file in $(find . -name conf); do echo more >>$file; done'
        [ "$(xargs <data/conf)" = 'new more' ]
        $root test --dir data -- sh -c 'test -e data/done || { echo working >>log && mkdir data/done; }'"#,
    );
}

pub(crate) fn recovery_that_writes_outside_is_not_accused() {
    check(
        r#"fill; mount -t tmpfs none /mnt
        recovery='if [ -e data/tmp ]; then rm data/tmp; echo recovered >>/mnt/log; fi'
        for run in ./crashcheck "$root"; do
          $run test --tears 0 --dir data -- sh -ec "$recovery; $synced" >said
          grep 'after a crash, it changes /mnt' said
          ends 1 $run test --tears 0 --dir data -- sh -ec "$recovery; $unsynced"
          ends 1 $run test --tears 0 --dir data -- sh -ec "mkdir data/lock; $synced; rmdir data/lock"
        done
        test ! -e /mnt/log"#,
    );
}

pub(crate) fn directory_keeps_a_group_that_the_user_cannot_set() {
    check(
        r#"fill; chown -hR 65534 data; chmod 555 data/sub
        ends 3 $user test --dir data -- sh -c "$synced"
        [ "$(stat -c %a:%g data/sub)" = 555:0 ]; grep kept data/sub/a; grep new data/conf; ! ls -d .crashcheck-*"#,
    )
    .err_has("another owner or group");
}

pub(crate) fn failure_to_restore_is_no_pass() {
    check(
        r#"fill; record; hang
        mkdir data/inner; ends 3 $root test --dir data/inner -- touch data/inner/a
        kill -KILL $!; await '! ls -d .crashcheck-*'
        ends 3 $root explore run.trace --check 'rm -rf ../.crashcheck-*; cat conf'"#,
    )
    .err_has("may not be back");
}

pub(crate) fn shared_memory_of_others_is_no_write() {
    check(
        r#"mount -t tmpfs none /dev/shm; echo 1 >/dev/shm/other; ./crashcheck test --dir data -- sh -c "$synced" >said
        ! grep /dev/shm said"#,
    );
}

/// An emulator answers every ptrace request with ENOSYS.
pub(crate) fn emulation_is_named() {
    let filter =
        tracer::filter(&[libc::SYS_ptrace], SeccompAction::Errno(libc::ENOSYS.cast_unsigned())).unwrap();
    seccompiler::apply_filter(&filter).unwrap();
    check("ends 3 $root test --dir data -- touch ran; test ! -e ran").err_has("emulates another processor");
}
