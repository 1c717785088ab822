//! The recording device: a FUSE file system with a single file, which backs a loop device.
//!
//! Requests are served one at a time, so the log has the device's order. The workload's output is drained before each
//! request is logged, so an acknowledgement precedes every request that began after it.
//!
//! The server is a separate process, because the parent waits uninterruptibly for unmounts that need its replies. It
//! leaves the parent's mount namespace at once, so that its own exit never triggers such an unmount. It exits when it
//! is unmounted or the parent dies.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite,
    Request, Session, WriteFlags,
};
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{FallocateFlags, OFlags, fallocate};

use crate::block::log::{ACK, END, Entry, FULL, LogWriter, SECTOR};
use crate::block::mounts::{DEVICE, file};
use crate::lock;
use crate::record::fuse::nodes::attr;
use crate::sandbox::namespaces::make_private;
use crate::sandbox::pipes::{Lines, MOST_LINE, read_present};

/// The hidden subcommand that runs the server.
pub const SERVER: &str = "block-server";

/// The name of the one file.
pub const DISK: &str = "disk";

/// The file with the device's bytes, and the log that is written.
pub const IMAGE: &str = "disk.img";
/// See [`IMAGE`].
pub const LOG: &str = "log";

/// The FIFOs for marks, a line each, and for the workload's two outputs.
pub const FIFOS: [&str; 3] = ["marks", "stdout", "stderr"];

/// A control line, not a mark: it delays the next write by [`DELAY`], so that other requests overlap with it.
pub(super) const SLOW: &str = "crashcheck: slow";
const DELAY: Duration = Duration::from_millis(20);

/// How long the kernel may cache names and attributes, which never change.
const FOREVER: Duration = Duration::from_secs(3600);

/// The most bytes of one write.
const MAX_WRITE: u32 = 1 << 20;

/// Serves until the file system is unmounted; the log holds at most `max_log` bytes.
///
/// # Errors
/// If it cannot be mounted, or the log cannot be written.
pub fn serve(max_log: u64) -> anyhow::Result<()> {
    let image = File::options().read(true).write(true).open(file(IMAGE)).context("the image")?;
    let size = image.metadata()?.len();
    let recorder = Arc::new(Mutex::new(RequestLog::new(max_log)?));
    let device = DeviceFs { image, size, recorder: Arc::clone(&recorder) };
    let session = Session::new(device, DEVICE, &Config::default()).context("mounting over FUSE")?;
    leave_mounts()?;
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    let drained = Arc::clone(&recorder);
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(Duration::from_millis(2));
            lock(&drained).drain();
        }
    });
    let mut out = io::stdout();
    out.write_all(b"!")?;
    out.flush()?;
    match session.run() {
        // An unmount aborts the pending read with this error.
        Err(e) if e.kind() == io::ErrorKind::ConnectionAborted => {}
        done => done.context("serving")?,
    }
    lock(&recorder).finish()
}

/// Moves to a new mount namespace that does not contain the served mount.
fn leave_mounts() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS).context("a mount namespace of its own")?;
    make_private()?;
    umount2(DEVICE, MntFlags::MNT_DETACH).context("the copy of what is served")
}

/// A FIFO of lines.
#[derive(Debug)]
struct Fifo {
    from: File,
    lines: Lines,
}

impl Fifo {
    /// A FIFO that never ends: it is open for writing too.
    fn open(name: &str) -> anyhow::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
        Ok(Self { from: options.open(file(name)).context("a FIFO")?, lines: Lines::default() })
    }

    /// The lines that are there now; of one that is too long, its beginning.
    fn take(&mut self) -> Vec<String> {
        let Self { from, lines } = self;
        let mut whole = Vec::new();
        let read = read_present(from, &mut |piece| {
            lines.take(piece, &mut |line, over| {
                if over {
                    let _ = writeln!(io::stderr(), "crashcheck: a line was cut after {MOST_LINE} bytes");
                }
                whole.push(line.to_owned());
            });
        });
        if let Err(e) = read {
            let _ = writeln!(io::stderr(), "crashcheck: the output of the workload cannot be read: {e}");
        }
        whole
    }
}

/// The log, and the FIFOs whose lines are merged into it.
#[derive(Debug)]
struct RequestLog {
    log: Option<LogWriter<BufWriter<File>>>,
    max_log: u64,
    full: bool,
    is_slow: bool,
    marks: Fifo,
    output: [Fifo; 2],
}

impl RequestLog {
    fn new(max_log: u64) -> anyhow::Result<Self> {
        let log = LogWriter::new(BufWriter::new(File::create(file(LOG)).context("the log")?))?;
        let [marks, output, errors] = FIFOS.map(Fifo::open);
        Ok(Self {
            log: Some(log),
            max_log,
            full: false,
            is_slow: false,
            marks: marks?,
            output: [output?, errors?],
        })
    }

    /// Logs the pending marks and acknowledgements.
    fn drain(&mut self) {
        // The end of the workload is marked after it has exited, so all of its output comes before that mark.
        let (ends, marks): (Vec<_>, Vec<_>) = self.marks.take().into_iter().partition(|text| text == END);
        for text in marks {
            if text == SLOW {
                self.is_slow = true;
            } else {
                let _ = self.stamp(&Entry::Mark(text));
            }
        }
        for text in self.output.iter_mut().flat_map(Fifo::take).collect::<Vec<_>>() {
            if text.starts_with(ACK) {
                let _ = self.stamp(&Entry::Mark(text));
            } else {
                let _ = writeln!(io::stderr(), "{text}");
            }
        }
        ends.into_iter().for_each(|end| _ = self.stamp(&Entry::Mark(end)));
    }

    /// Logs a request, after any pending marks.
    fn stamp_now(&mut self, entry: &Entry) -> Result<(), Errno> {
        self.drain();
        if entry.changes() && std::mem::take(&mut self.is_slow) {
            std::thread::sleep(DELAY);
        }
        self.stamp(entry)
    }

    /// Appends to the log, or fails with EIO once it is full.
    fn stamp(&mut self, entry: &Entry) -> Result<(), Errno> {
        let Some(log) = self.log.as_mut().filter(|_| !self.full) else { return Err(Errno::EIO) };
        let data = if let Entry::Write { data, .. } = entry { data.len() } else { 0 };
        if log.bytes() + (SECTOR + data) as u64 <= self.max_log && log.append(entry).is_ok() {
            return Ok(());
        }
        self.full = true;
        let _ = log.append(&Entry::Mark(FULL.to_owned()));
        Err(Errno::EIO)
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        self.drain();
        let log = self.log.take().context("the log is finished once")?;
        log.finish().context("the end of the log").map(|_| ())
    }
}

/// The file system.
struct DeviceFs {
    image: File,
    size: u64,
    recorder: Arc<Mutex<RequestLog>>,
}

const FILE: INodeNo = INodeNo(2);

impl DeviceFs {
    fn attr(&self, ino: INodeNo) -> Option<FileAttr> {
        let (kind, perm) = match ino {
            INodeNo::ROOT => (FileType::Directory, 0o700),
            FILE => (FileType::RegularFile, 0o600),
            _ => return None,
        };
        Some(FileAttr { kind, perm, ..attr(ino, &self.image.metadata().ok()?) })
    }

    /// Logs a write, then applies it.
    fn change(&self, offset: u64, data: &[u8]) -> Result<(), Errno> {
        let within = offset.checked_add(data.len() as u64).is_some_and(|end| end <= self.size);
        if !within || !offset.is_multiple_of(SECTOR as u64) || !data.len().is_multiple_of(SECTOR) {
            return Err(Errno::EINVAL);
        }
        let mut recorder = lock(&self.recorder);
        recorder.stamp_now(&Entry::Write { offset, data: data.into() })?;
        self.image.write_all_at(data, offset).map_err(|_| Errno::EIO)
    }

    fn discard(&self, offset: u64, len: u64) -> Result<(), Errno> {
        let mut recorder = lock(&self.recorder);
        recorder.stamp_now(&Entry::Discard { offset, len })?;
        fallocate(&self.image, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len)
            .map_err(|_| Errno::EIO)
    }

    fn zero(&self, offset: u64, len: u64) -> Result<(), Errno> {
        let zeros = vec![0; MAX_WRITE as usize];
        (offset..offset + len).step_by(zeros.len()).try_for_each(|at| {
            let left = usize::try_from(offset + len - at).map_or(zeros.len(), |left| left.min(zeros.len()));
            self.change(at, &zeros[..left])
        })
    }
}

impl Filesystem for DeviceFs {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The kernel may allow less.
        let _ = config.set_max_write(MAX_WRITE);
        // The parts of a large direct write must arrive in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.attr(FILE).filter(|_| parent == INodeNo::ROOT && name == DISK) {
            Some(attr) => reply.entry(&FOREVER, &attr, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attr(ino) {
            Some(attr) => reply.attr(&FOREVER, &attr),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::empty());
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let len = u64::from(size).min(self.size.saturating_sub(offset));
        let mut data = vec![0; usize::try_from(len).expect("at most the requested size")];
        match self.image.read_exact_at(&mut data, offset) {
            Ok(()) => reply.data(&data),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.change(offset, data) {
            Ok(()) => reply.written(u32::try_from(data.len()).expect("at most a megabyte")),
            Err(e) => reply.error(e),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        ended(lock(&self.recorder).stamp_now(&Entry::Flush), reply);
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mode = FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
        let done = if mode.contains(FallocateFlags::PUNCH_HOLE) {
            self.discard(offset, length)
        } else if mode.contains(FallocateFlags::ZERO_RANGE) {
            self.zero(offset, length)
        } else {
            Err(Errno::EOPNOTSUPP)
        };
        ended(done, reply);
    }
}

fn ended(done: Result<(), Errno>, reply: ReplyEmpty) {
    match done {
        Ok(()) => reply.ok(),
        Err(e) => reply.error(e),
    }
}
