//! Callers that do not block on their tickets, and a process that is paused.

use std::time::Duration;

use seawall::{Outcome, WriteBatch};
use seawall_testkit::faults::within;
use seawall_testkit::fixtures::{G, Log, submit};

use super::*;

fn with_threads() -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = store();
    drop(engine);
    (vfs.clone(), Engine::open_in(vfs, Options::default()).unwrap().0)
}

#[test]
fn a_polled_ticket_becomes_durable() {
    let (_, engine) = with_threads();
    for index in 1..=3 {
        let ticket = submit(&engine, WriteBatch::new().append(G, Log::random(10).entry(index)));
        assert!(within(Duration::from_secs(30), || ticket.outcome().is_some()));
        assert_eq!(ticket.outcome(), Some(Outcome::Durable));
    }
}

/// The test runs itself as a child, which stops in the middle of a sync for longer than the stall limit.
#[test]
#[cfg(target_os = "linux")]
fn a_paused_process_keeps_its_store() {
    use std::process::Command;
    use std::sync::atomic::{AtomicBool, Ordering};

    use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};
    use seawall::vfs::mem::CallKind;
    use seawall_testkit::faults::Inject;

    const STALL_LIMIT: Duration = Duration::from_secs(3);
    const IS_CHILD: &str = "SEAWALL_TEST_PAUSED_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        let (vfs, engine) = with_threads();
        engine.abandon_on_stall(STALL_LIMIT, |_| ()).unwrap();
        let has_stopped = AtomicBool::new(false);
        vfs.watch(move |call| {
            if call.kind == CallKind::SyncData
                && call.path.ends_with(".seg")
                && !has_stopped.swap(true, Ordering::Relaxed)
            {
                kill_process(getpid(), Signal::STOP).unwrap();
                // Lets the watching thread run while the sync is still under way.
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        return append(&engine, G, 10).unwrap();
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "operations::waiting::a_paused_process_keeps_its_store"]).env(IS_CHILD, "1");
    let child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let pid = Pid::from_child(&child);
    assert!(waitpid(Some(pid), WaitOptions::UNTRACED).unwrap().is_some_and(|(_, status)| status.stopped()));
    std::thread::sleep(STALL_LIMIT + Duration::from_millis(200));
    kill_process(pid, Signal::CONT).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
