//! The FUSE recorder: a pass-through file system that records every change as a step.
//!
//! - A change is applied and recorded under the trace lock, so the trace has the real order.
//! - A sync runs outside the lock and is recorded when it returns. It does not cover concurrent changes.
//! - Stores into shared mappings arrive as page-cache writeback, which is forced before each change and sync.
//! - The kernel sends a synchronous write as a write followed by a sync from the same thread. That sync covers only the
//!   written range. The kernel implements `copy_file_range` and locks itself.
//! - A lookup in `.crashcheck/ack` is an acknowledgement, and one of `.crashcheck/power-loss` cuts the [`Power`].
//! - Metadata is read back after each change. Special files are passed through without being recorded.
//! - `sync`, `syncfs` and the range of an `msync` never reach FUSE; ptrace catches them.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use fuser::{FileAttr, FileHandle, FileType, INodeNo, ReplyDirectory, ReplyEmpty, ReplyXattr};
use nix::unistd::Pid;
use rustix::io::Errno;

use crate::record::hold;
use crate::record::power::Power;
use crate::record::trace_writer::{SharedTrace, Who};
use crate::sandbox::multi_dir;
use crate::trace::metadata::MOST_XATTR;
use crate::trace::recording::Note;
use crate::trace::sparse;
use crashcheck_console::names;

/// Replies with a result or its error.
macro_rules! answer {
    ($reply:ident, $done:expr, $value:ident => $good:expr) => {
        let done: io::Result<_> = $done;
        match done {
            Ok($value) => $good,
            Err(error) => $reply.error(error.into()),
        }
    };
}

mod bad_sectors;
mod changes;
pub(crate) mod nodes;
mod requests;
mod waiting_writes;

use nodes::{Handle, Nodes};
use waiting_writes::WaitingWrites;

/// The inode numbers of the virtual directories `.crashcheck` and `.crashcheck/ack`. Each further root uses the next
/// two lower numbers.
const TALK: u64 = u64::MAX - 2;
const ACKS: u64 = u64::MAX - 3;

/// An error to inject into a call.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The call: `write`, `fsync`, `fdatasync`, `rename` and so on, as in a report.
    pub call: String,
    /// The errno, or 0 for a short write of half the data.
    pub errno: i32,
    /// Which call, from 1.
    pub nth: u64,
    /// Counts the calls of this kind.
    pub met: Arc<AtomicU64>,
}

/// The file system.
#[derive(Clone, Debug)]
pub struct Recorder {
    trace: Arc<SharedTrace>,
    nodes: Arc<Nodes>,
    waiting_writes: Arc<WaitingWrites>,
    fault: Option<Fault>,
    silence: Arc<Mutex<()>>,
    /// When a file last lost a name.
    last_removal: Arc<Mutex<Option<Instant>>>,
    pub(super) power: Option<Arc<Power>>,
    pub(super) drop_dir_syncs: bool,
    /// The directories that have a `.crashcheck`.
    pub(super) roots: Vec<u64>,
}

impl Recorder {
    /// A recorder over an open directory.
    ///
    /// # Errors
    /// If the directory cannot be looked at.
    pub fn new(root: File, trace: Arc<SharedTrace>, fault: Option<Fault>) -> io::Result<Self> {
        Ok(Self {
            trace,
            nodes: Arc::new(Nodes::new(root)?),
            waiting_writes: Arc::default(),
            fault,
            silence: Arc::default(),
            last_removal: Arc::default(),
            power: None,
            drop_dir_syncs: false,
            roots: vec![1],
        })
    }

    /// While this mutex is held, a lookup in `.crashcheck` blocks the thread that serves it (see `stalling`).
    pub(crate) fn silence(&self) -> Arc<Mutex<()>> {
        self.silence.clone()
    }

    /// Checks that the power is on before a change or sync. May block, so the trace lock must not be held.
    fn admit(&self) -> io::Result<()> {
        self.power.as_deref().map_or(Ok(()), Power::admit)
    }

    /// Returns the injected error, if this call is the one to fail.
    fn fail(&self, call: &str) -> io::Result<()> {
        match self.meet(call) {
            Some(errno) if errno != 0 => Err(io::Error::from_raw_os_error(errno)),
            _ => Ok(()),
        }
    }

    /// Counts a call, and returns the errno to inject if it is the chosen one.
    fn meet(&self, call: &str) -> Option<i32> {
        if let Some(errno) = self.power.as_ref().and_then(|power| power.error(call)) {
            return Some(errno);
        }
        let fault = self.fault.as_ref().filter(|fault| fault.call == call)?;
        let nth = fault.met.fetch_add(1, Ordering::Relaxed) + 1;
        (fault.nth == nth).then_some(fault.errno)
    }

    fn look_up(&self, parent: INodeNo, name: &OsStr) -> io::Result<FileAttr> {
        self.power.iter().for_each(|power| power.booted());
        if name == ".crashcheck"
            && let Some(root) = self.roots.iter().position(|root| *root == parent.0)
        {
            return self.get_attr(INodeNo(TALK - 2 * root as u64));
        }
        let kind = if is_virtual(parent) { TALK - (TALK - parent.0) % 2 } else { parent.0 };
        match (kind, name.to_str()) {
            (ACKS, _) => {
                self.trace.lock().say(Note::Ack(names::text(name)));
                Err(Errno::NOENT.into())
            }
            (TALK, Some("ack")) => self.get_attr(INodeNo(parent.0 - 1)),
            (TALK, Some("power-loss")) => Err(self.power.as_deref().map_or(Errno::NOENT.into(), Power::fail)),
            (TALK, _) => Err(Errno::NOENT.into()),
            _ => self.look_up_real(&*self.nodes.get(parent)?, name),
        }
    }

    fn look_up_real(&self, parent: &nodes::Node, name: &OsStr) -> io::Result<FileAttr> {
        let found = self.nodes.find(parent, name);
        if found.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::CrossesDevices)
            && let Some(mut writer) = self.trace.try_lock()
        {
            let path = writer.path(parent.backing_ino, &names::text(name)).unwrap_or_default();
            writer.gap(
                path,
                "it is a mount point, which the program could not enter: record a directory without one",
            );
        }
        Ok(self.nodes.attr(&found?.1))
    }

    fn get_attr(&self, ino: INodeNo) -> io::Result<FileAttr> {
        let is_virtual = is_virtual(ino);
        let node = self.nodes.get(if is_virtual { INodeNo(1) } else { ino })?;
        let attr = self.nodes.attr(&node.fd.metadata()?);
        Ok(if is_virtual { FileAttr { ino, perm: 0o555, ..attr } } else { attr })
    }

    fn read_at(&self, fh: FileHandle, offset: u64, size: u32) -> io::Result<Vec<u8>> {
        let handle = self.nodes.handle(fh)?;
        let Handle::File(file) = &*handle else { return Err(Errno::ISDIR.into()) };
        let mut bytes = vec![0; size as usize];
        let have = sparse::read_at(file, &mut bytes, offset)?;
        bytes.truncate(have);
        if let Some(power) = &self.power
            && bad_sectors::is_any_in(file, offset, &bytes)?
        {
            power.count_fault();
            return Err(Errno::IO.into());
        }
        Ok(bytes)
    }

    /// Answers a sync, after the stores that precede it are recorded.
    fn answer_sync(&self, tid: u32, ino: INodeNo, fh: FileHandle, call: &'static str, reply: ReplyEmpty) {
        let answer = move |recorder: &Self| {
            answer!(reply, recorder.sync(tid, ino, fh, call), _done => reply.ok());
        };
        if !self.trace.writeback.is_needed() && !self.trace.has_server() {
            return answer(self);
        }
        self.in_own_thread(move |recorder| {
            recorder.trace.writeback.force();
            answer(recorder);
        });
    }

    /// Answers a request that waits for stores or is held, so that the serving threads stay free.
    fn in_own_thread(&self, answer: impl FnOnce(&Self) + Send + 'static) {
        let recorder = self.clone();
        if thread::Builder::new().name("request".to_owned()).spawn(move || answer(&recorder)).is_err() {
            // The dropped reply gives EIO, which is not the program's fault.
            let reason =
                "a call failed, because crashcheck could not start a thread: raise the limit on processes";
            self.trace.lock().gap(String::new(), reason);
        }
    }

    /// Syncs a file or directory for real, and notes it once it returned.
    fn sync(&self, tid: u32, ino: INodeNo, fh: FileHandle, call: &'static str) -> io::Result<()> {
        let node = self.nodes.get(ino)?;
        let of = node.fd.metadata()?;
        let range = self.trace.lock().take_range(tid, node.backing_ino);
        self.power.iter().try_for_each(|power| power.hang(tid))?;
        self.admit()?;
        if self.drop_dir_syncs && of.is_dir() {
            return Ok(());
        }
        let who = self.trace.lock().who(call, tid);
        let who = Who { site: self.trace.site(who.tid), ..who };
        let is_data = call == "fdatasync";
        let done = self.fail(call).and_then(|()| match &*self.nodes.handle(fh)? {
            Handle::File(file) if is_data => file.sync_data(),
            Handle::File(file) => file.sync_all(),
            Handle::Dir(_) => node.open(0)?.sync_all(),
        });
        self.hold(Pid::from_raw(tid.cast_signed()));
        // An interrupted sync has lost no data, so a retry covers all of it.
        if done.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::Interrupted) {
            return done;
        }
        match range {
            Some(range) => self.trace.lock().synced_part(who, &of, range, is_data, done.is_err()),
            None => self.trace.lock().synced(who, &of, is_data, done.is_err()),
        }
        done
    }

    /// Keeps a sync from returning while the client of a server may still act on a reply.
    fn hold(&self, thread: Pid) {
        if !self.trace.lock().is_client_running() {
            return;
        }
        let mut hold = self.trace.holds.begin(thread);
        while !self.trace.may_return(&mut hold, &[]) {
            thread::sleep(hold::PAUSE);
        }
        self.trace.holds.end(&hold);
    }

    fn read_dir(
        &self,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: &mut ReplyDirectory,
    ) -> io::Result<()> {
        let handle = self.nodes.handle(fh)?;
        let Handle::Dir(entries) = &*handle else { return Err(Errno::NOTDIR.into()) };
        let mut entries = entries.lock().expect("no thread panics here");
        if offset == 0 && !is_virtual(ino) {
            entries.clear();
            for entry in rustix::fs::Dir::read_from(self.nodes.get(ino)?.open(0)?)? {
                let entry = entry?;
                let kind = match entry.file_type() {
                    rustix::fs::FileType::Directory => FileType::Directory,
                    rustix::fs::FileType::Symlink => FileType::Symlink,
                    _ => FileType::RegularFile,
                };
                let name = OsStr::from_bytes(entry.file_name().to_bytes());
                entries.push((entry.ino(), kind, name.to_owned()));
            }
        }
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        for (i, (backing_ino, kind, name)) in entries.iter().enumerate().skip(from) {
            if reply.add(INodeNo(*backing_ino), i as u64 + 1, *kind, name) {
                break;
            }
        }
        Ok(())
    }

    /// Replies with the result of `get` on the node's path, or only with its length if `size` is 0.
    fn answer_xattr(
        &self,
        ino: INodeNo,
        size: u32,
        reply: ReplyXattr,
        get: impl FnOnce(String, &mut [u8]) -> rustix::io::Result<usize>,
    ) {
        // With an empty buffer, rustix returns 0 and not the length.
        let mut bytes = vec![0; if size == 0 { MOST_XATTR } else { size as usize }];
        let got = self.nodes.get(ino).and_then(|node| Ok(get(node.proc_path(), &mut bytes)?));
        answer!(reply, got, len => match size {
            0 => reply.size(u32::try_from(len).unwrap_or(u32::MAX)),
            _ => reply.data(&bytes[..len]),
        });
    }
}

fn is_virtual(ino: INodeNo) -> bool {
    (ACKS - 2 * multi_dir::MOST as u64..=TALK).contains(&ino.0)
}
