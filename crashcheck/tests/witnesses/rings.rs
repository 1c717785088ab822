//! Writes and syncs through AIO and `io_uring`, one request at a time.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;

use io_uring::{IoUring, opcode, squeue, types};
use nix::errno::Errno;
use nix::libc;
use rustix::io::ReadWriteFlags;

use super::generate::{Integrity, Ring};

/// `IOCB_CMD_PWRITE`, `IOCB_CMD_FSYNC` and `IOCB_CMD_FDSYNC` (linux/aio_abi.h).
const AIO_WRITE: u16 = 1;
const AIO_FSYNC: u16 = 2;
const AIO_FDATASYNC: u16 = 3;

/// `struct iocb`, on a little-endian machine.
#[derive(Default)]
#[repr(C)]
struct AioRequest {
    data: u64,
    key: u32,
    flags: u32,
    opcode: u16,
    priority: i16,
    fd: i32,
    buffer: u64,
    len: u64,
    offset: u64,
    unused: [u64; 2],
}

/// Why the programs cannot run here, if so.
pub(crate) fn missing() -> Option<String> {
    let error = IoUring::new(1).err().or(aio_context().err());
    error.map(|e| format!("io_uring or AIO is not available: {e}"))
}

pub(crate) fn write(
    ring: Ring,
    file: &File,
    bytes: &[u8],
    offset: u64,
    flags: ReadWriteFlags,
) -> io::Result<usize> {
    let (fd, flags) = (file.as_raw_fd(), flags.bits());
    match ring {
        Ring::Aio => {
            let (buffer, len) = (bytes.as_ptr() as u64, bytes.len() as u64);
            aio(AioRequest { opcode: AIO_WRITE, fd, buffer, len, offset, flags, ..AioRequest::default() })
        }
        Ring::IoUring => {
            let write = opcode::Write::new(types::Fd(fd), bytes.as_ptr(), bytes.len() as u32);
            uring(&write.offset(offset).rw_flags(flags.cast_signed()).build())
        }
    }
}

pub(crate) fn sync(ring: Ring, file: &File, integrity: Integrity) -> io::Result<()> {
    let (opcode, flags) = match integrity {
        Integrity::Data => (AIO_FDATASYNC, types::FsyncFlags::DATASYNC),
        Integrity::File => (AIO_FSYNC, types::FsyncFlags::empty()),
    };
    let done = match ring {
        Ring::Aio => aio(AioRequest { opcode, fd: file.as_raw_fd(), ..AioRequest::default() }),
        Ring::IoUring => uring(&opcode::Fsync::new(types::Fd(file.as_raw_fd())).flags(flags).build()),
    };
    done.map(drop)
}

fn outcome(result: i64) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result as i32))
}

fn uring(entry: &squeue::Entry) -> io::Result<usize> {
    let mut ring = IoUring::new(1)?;
    #[expect(unsafe_code, reason = "what a ring is given must outlive the call")]
    // SAFETY: the caller borrows the buffer and the file until this has waited for the completion.
    unsafe { ring.submission().push(entry) }.expect("there is room for one");
    ring.submit_and_wait(1)?;
    outcome(ring.completion().next().expect("one was waited for").result().into())
}

/// The one AIO context of this process. Destroying a context takes tens of milliseconds.
fn aio_context() -> io::Result<u64> {
    static CONTEXT: OnceLock<Result<u64, Errno>> = OnceLock::new();
    let set_up = || {
        let mut context = 0_u64;
        #[expect(unsafe_code, reason = "no dependency wraps AIO")]
        // SAFETY: the kernel writes one word to `context`.
        let result = unsafe { libc::syscall(libc::SYS_io_setup, 1_u64, &raw mut context) };
        Errno::result(result).map(|_| context)
    };
    Ok((*CONTEXT.get_or_init(set_up))?)
}

fn aio(mut request: AioRequest) -> io::Result<usize> {
    // `struct io_event`, whose third word is the result.
    let (context, requests, mut event) = (aio_context()?, [&raw mut request], [0_i64; 4]);
    #[expect(unsafe_code, reason = "no dependency wraps AIO")]
    // SAFETY: the request, its buffer and the event are live until the completion has been waited for.
    unsafe {
        Errno::result(libc::syscall(libc::SYS_io_submit, context, 1_u64, requests.as_ptr()))?;
        while libc::syscall(libc::SYS_io_getevents, context, 1_u64, 1_u64, event.as_mut_ptr(), 0_u64) != 1 {
            assert_eq!(Errno::last(), Errno::EINTR);
        }
    }
    outcome(event[2])
}
