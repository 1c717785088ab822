//! Seccomp user notification, which reports system calls before they run. See seccomp_unotify(2).
//!
//! Unlike ptrace, this leaves the signals and the parents of the observed processes alone.

use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::sync::mpsc::channel;
use std::thread;

use nix::libc::{self, sock_filter};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// `AUDIT_ARCH_X86_64` or `AUDIT_ARCH_AARCH64`. On other processors, every call counts as foreign.
const ARCH: u32 = if cfg!(target_arch = "aarch64") { 0xc000_00b7 } else { 0xc000_003e };
/// The highest system call number that was reviewed for what it reveals about a file. x32 calls are above it too.
const NEWEST: u32 = 467;
/// The offsets of the fields of `seccomp_data`.
const NUMBER_AT: u32 = 0;
const ARCH_AT: u32 = 4;
const FOURTH_ARGUMENT_AT: u32 = 40;

/// A system call that a thread is about to make.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) thread: u32,
    /// Its number, or `None` if it belongs to another ABI or is newer than this code.
    pub(super) number: Option<i64>,
    pub(super) arguments: [u64; 6],
}

/// What becomes of a call.
#[derive(Debug)]
pub(super) enum Answer {
    Run,
    /// It does not run, and returns a copy of this descriptor.
    Descriptor(OwnedFd),
    /// It does not run, and fails with this error number.
    Fail(i32),
}

/// Runs `check`, and passes these calls of its processes to `each`. They must all have ended when it returns. Returns `None` if it cannot be
/// observed here, or if a signal has cancelled a call that was waiting for `each`. That call may have failed with `EINTR`.
pub(super) fn listen<T: Send>(
    calls: &[i64],
    check: impl FnOnce() -> T + Send,
    mut each: impl FnMut(Call),
) -> io::Result<Option<T>> {
    intercept(calls, check, |call| {
        each(call);
        Answer::Run
    })
}

/// The same, but `each` decides what becomes of a call.
pub(super) fn intercept<T: Send>(
    calls: &[i64],
    check: impl FnOnce() -> T + Send,
    each: impl FnMut(Call) -> Answer,
) -> io::Result<Option<T>> {
    let (done, running) = io::pipe()?;
    let (sender, receiver) = channel();
    thread::scope(|scope| {
        // The filter stays with its thread, so each run gets a new one.
        let checking = scope.spawn(move || {
            sender.send(Listener::install(calls).ok()?).ok()?;
            let result = check();
            // A cancelled call shows only as a gap before a later one.
            rustix::fs::fstat(running).ok().map(|_| result)
        });
        // Closing the listener fails all further calls, so the check ends even if serving does not work.
        let served = receiver.recv().map(|listener| listener.serve(&done, each));
        let result = checking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok(result.filter(|_| matches!(served, Ok(Ok(true)))))
    })
}

/// Receives the calls of the thread that created it, and of all that descend from that thread.
#[derive(Debug)]
struct Listener(OwnedFd);

#[expect(unsafe_code, reason = "no safe wrapper offers seccomp user notification without libseccomp")]
impl Listener {
    /// Makes `calls`, and all unknown ones, wait for the listener. This cannot be undone for the calling thread.
    fn install(calls: &[i64]) -> io::Result<Self> {
        let mut program = filter(calls);
        let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
        let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
        // SAFETY: `program` points to `len` instructions, which the kernel copies before the call returns.
        let install = |flags: libc::c_ulong| unsafe {
            libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program)
        };
        // Since Linux 5.19, a signal need not cancel a call that has been received.
        let fd = install(flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV);
        let fd = if fd < 0 { install(flags) } else { fd };
        let fd = i32::try_from(fd).ok().filter(|fd| *fd >= 0).ok_or_else(io::Error::last_os_error)?;
        // SAFETY: the call returned a new descriptor, which nothing else owns.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Passes each call to `each` and then lets it run, until `done` is readable or closed. Returns whether none was cancelled.
    fn serve(&self, done: &impl AsFd, mut each: impl FnMut(Call) -> Answer) -> io::Result<bool> {
        let mut next_id = None;
        let mut is_complete = true;
        loop {
            let mut polled = [self.0.as_fd(), done.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            match poll(&mut polled, PollTimeout::NONE) {
                Err(nix::Error::EINTR) => continue,
                polled => polled?,
            };
            if polled[1].any() == Some(true) {
                return Ok(is_complete);
            }
            if polled[0].revents().is_some_and(|events| events.contains(PollFlags::POLLIN))
                && let Some(id) = self.pass(&mut each)?
            {
                // The kernel numbers the calls consecutively.
                is_complete &= next_id.replace(id.wrapping_add(1)).is_none_or(|expected| expected == id);
            }
        }
    }

    /// Returns the ID of the call, unless it was cancelled.
    fn pass(&self, each: &mut impl FnMut(Call) -> Answer) -> io::Result<Option<u64>> {
        // A signal may cancel the call at any time. If the thread repeats it, it is reported again.
        let unless_cancelled = |result: i32| match (result, io::Error::last_os_error()) {
            (0.., _) => Ok(true),
            (_, e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => Ok(false),
            (_, e) => Err(e),
        };
        let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
        let mut request = libc::seccomp_notif { id: 0, pid: 0, flags: 0, data };
        let fd = self.0.as_raw_fd();
        // SAFETY: the request's number encodes the size of `seccomp_notif`, and the kernel writes no more.
        if !unless_cancelled(unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut request) })? {
            return Ok(None);
        }
        let libc::seccomp_data { nr, arch, args, .. } = request.data;
        let number = (arch == ARCH && nr.cast_unsigned() <= NEWEST).then_some(nr.into());
        let mut response = libc::seccomp_notif_resp { id: request.id, val: 0, error: 0, flags: 0 };
        match each(Call { thread: request.pid, number, arguments: args }) {
            Answer::Run => response.flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
            Answer::Fail(errno) => response.error = -errno,
            Answer::Descriptor(substitute) => {
                let srcfd = substitute.as_raw_fd().cast_unsigned();
                let copy =
                    libc::seccomp_notif_addfd { id: request.id, flags: 0, srcfd, newfd: 0, newfd_flags: 0 };
                // SAFETY: the kernel only reads one `seccomp_notif_addfd`.
                let added = unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_ADDFD, &raw const copy) };
                if !unless_cancelled(added)? {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                response.val = added.into();
            }
        }
        // SAFETY: the kernel only reads one `seccomp_notif_resp`.
        unless_cancelled(unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const response) })
            .map(|has_run| has_run.then_some(request.id))
    }
}

/// A BPF program in which every test falls through to its result or skips it.
fn filter(calls: &[i64]) -> Vec<sock_filter> {
    let instruction = |code: u32, k, jt, jf| sock_filter { code: code as u16, jt, jf, k };
    let load = |at| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at, 0, 0);
    let notify = instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0, 0);
    let allow = instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0, 0);
    let notify_if = |test: u32, value| [instruction(libc::BPF_JMP | test, value, 0, 1), notify];
    let mut program =
        vec![load(ARCH_AT), instruction(libc::BPF_JMP | libc::BPF_JEQ, ARCH, 1, 0), notify, load(NUMBER_AT)];
    program.extend(notify_if(libc::BPF_JGT, NEWEST));
    // musl's allocator maps memory while it holds a lock that the listener needs too, so that call must never wait.
    program.extend([
        instruction(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_mmap as u32, 0, 3),
        load(FOURTH_ARGUMENT_AT),
        instruction(libc::BPF_JMP | libc::BPF_JSET, libc::MAP_ANONYMOUS.cast_unsigned(), 0, 1),
        allow,
        load(NUMBER_AT),
    ]);
    program.extend(calls.iter().flat_map(|call| notify_if(libc::BPF_JEQ, *call as u32)));
    program.push(allow);
    program
}

#[cfg(test)]
mod tests {
    use memmap2::{MmapMut, MmapRaw};

    use super::*;

    #[test]
    fn only_the_mapping_of_a_file_waits_for_the_listener() {
        nix::sys::prctl::set_no_new_privs().unwrap();
        let file = tempfile::tempfile().unwrap();
        file.set_len(100).unwrap();
        let mut lengths = Vec::new();
        let map_both = || (MmapMut::map_anon(200).unwrap(), MmapRaw::map_raw(&file).unwrap());
        listen(&[libc::SYS_mmap], map_both, |call| lengths.push(call.arguments[1])).unwrap();
        assert_eq!(lengths, [100]);
    }
}
