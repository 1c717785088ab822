//! The server and the client of the Unix socket in a store's directory.
//!
//! Each connection receives one reading as JSON and is then closed. The server reads nothing from clients, holds no lock of
//! the store while it writes, and never deletes a file that is not a socket.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use seawall::Engine;
use seawall::vfs::Vfs;

use crate::reading::Reading;
use crate::recorder;

/// The name of the socket in a store's directory.
pub const SOCKET: &str = "monitor.sock";

/// The read and write timeout.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit for a reading, far above any real one.
const ANSWER_BYTES: u64 = 1 << 20;

/// Serves readings of one store until it is dropped. It holds a reference to the engine, so drop it before closing the
/// store. Dropping it deletes the socket, which blocks if the file system hangs.
#[derive(Debug)]
#[must_use = "the monitor stops when it is dropped"]
pub struct Monitor {
    dir: Directory,
    /// A duplicate of the listener's descriptor, as a type that has `shutdown`.
    listener: UnixStream,
    ended: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Monitor {
    /// Starts serving readings of `engine` on a socket in `dir`, the store's directory.
    ///
    /// # Errors
    /// `AddrInUse` if another monitor is running there, or if another kind of file has the socket's name. Also fails if the
    /// socket or the thread cannot be created.
    pub fn start<V: Vfs>(engine: Arc<Engine<V>>, dir: impl AsRef<Path>) -> io::Result<Self> {
        let dir = Directory::open(dir.as_ref())?;
        if dir.connect().is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused) {
            fs::remove_file(dir.socket())?;
        }
        let listener = UnixListener::bind(dir.socket())?;
        let (again, ended) = (OwnedFd::from(listener.try_clone()?), Arc::new(AtomicBool::new(false)));
        let mut monitor = Self { dir, listener: again.into(), ended: ended.clone(), thread: None };
        fs::set_permissions(monitor.dir.socket(), Permissions::from_mode(0o600))?;
        let thread = thread::Builder::new().name("seawall-monitor".to_owned());
        monitor.thread = Some(thread.spawn(move || serve(&listener, &engine, &ended))?);
        Ok(monitor)
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        // If this fails, the next monitor replaces the stale socket.
        let _ = fs::remove_file(self.dir.socket());
        self.ended.store(true, Ordering::SeqCst);
        // The shutdown wakes the thread from `accept`.
        if self.listener.shutdown(Shutdown::Both).is_ok() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

/// Fetches a reading from the monitor of the store in `dir`.
///
/// # Errors
/// `NotFound` or `ConnectionRefused` if no monitor is running, or `WouldBlock` if it does not respond within 30 seconds.
pub fn ask(dir: impl AsRef<Path>) -> io::Result<Reading> {
    let stream = Directory::open(dir.as_ref())?.connect()?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES).read_to_end(&mut answer)?;
    Ok(serde_json::from_slice(&answer)?)
}

fn serve<V: Vfs>(listener: &UnixListener, engine: &Engine<V>, ended: &AtomicBool) {
    let started = Instant::now();
    let answer = |mut client: UnixStream| {
        let mut reading = Reading::of(engine, started.elapsed().as_secs_f64());
        recorder::add_to(&mut reading);
        client.set_write_timeout(Some(TIMEOUT))?;
        client.write_all(&serde_json::to_vec(&reading)?)?;
        // Closing is not enough: a forked child of the application would keep the stream open.
        client.shutdown(Shutdown::Both)
    };
    for client in listener.incoming().take_while(|_| !ended.load(Ordering::SeqCst)) {
        match client {
            // Ignore clients that disconnect.
            Ok(client) => _ = answer(client),
            // Probably out of file descriptors. The client waits in the backlog.
            Err(_) => thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// A directory that is addressed through its descriptor, because the path of a socket is limited to 107 bytes.
#[derive(Debug)]
struct Directory(File);

impl Directory {
    fn open(path: &Path) -> io::Result<Self> {
        // The dot makes this fail on anything but a directory. Opening a FIFO would block.
        File::open(path.join(".")).map(Self)
    }

    fn socket(&self) -> PathBuf {
        format!("/proc/self/fd/{}/{SOCKET}", self.0.as_raw_fd()).into()
    }

    fn connect(&self) -> io::Result<UnixStream> {
        if !fs::symlink_metadata(self.socket())?.file_type().is_socket() {
            return Err(io::Error::other(format!("{SOCKET} is not a socket")));
        }
        UnixStream::connect(self.socket())
    }
}
