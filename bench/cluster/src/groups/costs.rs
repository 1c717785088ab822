//! The counters of this process, which holds all three nodes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Context, Result};
use nix::libc;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde_json::json;

/// Calls between supervisors, and those of the node with the faults that were not answered.
pub(super) static CALLS: AtomicU64 = AtomicU64::new(0);
pub(super) static TIMEOUTS: AtomicU64 = AtomicU64::new(0);
static SYNCS: AtomicU64 = AtomicU64::new(0);

/// Replaces a function of the C library with one that also counts. Tracing would slow the program, and so enlarge its batches.
macro_rules! counted {
    ($name:ident, $number:expr) => {
        #[expect(unsafe_code, reason = "it takes the place of a C function")]
        #[unsafe(no_mangle)]
        extern "C" fn $name(descriptor: libc::c_int) -> libc::c_int {
            SYNCS.fetch_add(1, Relaxed);
            // SAFETY: the call takes no pointer.
            unsafe { libc::syscall($number, descriptor) as libc::c_int }
        }
    };
}
counted!(fsync, libc::SYS_fsync);
counted!(fdatasync, libc::SYS_fdatasync);

fn process_field(file: &str, name: &str) -> Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/self/{file}"))?;
    let mut after_name = text.split_whitespace().skip_while(|word| word.strip_suffix(':') != Some(name));
    Ok(after_name.nth(1).with_context(|| format!("/proc/self/{file} has no {name}"))?.parse()?)
}

pub(super) struct Costs([(&'static str, f64); 6]);

impl Costs {
    pub(super) fn now() -> Result<Self> {
        let usage = getrusage(UsageWho::RUSAGE_SELF)?;
        let mib = f64::from(1 << 20);
        Ok(Self([
            ("cpu_ms", (usage.user_time() + usage.system_time()).num_milliseconds() as f64),
            ("fsyncs", SYNCS.load(Relaxed) as f64),
            ("calls", CALLS.load(Relaxed) as f64),
            ("timeouts", TIMEOUTS.load(Relaxed) as f64),
            ("read_mib", process_field("io", "rchar")? / mib),
            ("written_mib", process_field("io", "wchar")? / mib),
        ]))
    }

    /// Prints what was spent since [`Costs::now`].
    pub(super) fn print(self, phase: &str) -> Result<()> {
        let resident_mib = process_field("status", "VmRSS")? / 1024.0;
        let mut row = json!({ "phase": phase, "threads": process_field("status", "Threads")?, "resident_mib": resident_mib });
        for ((name, before), (_, after)) in self.0.into_iter().zip(Self::now()?.0) {
            row[name] = (after - before).into();
        }
        println!("{row}");
        Ok(())
    }
}
