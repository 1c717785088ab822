//! The socket in a store's directory, from both ends.
//!
//! I own its name and its thread. Who connects gets one reading as JSON, and the end of the stream. Nothing is read from
//! a client, and no lock of the store is held while one is written to. I remove nothing but a socket.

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

/// How long either end waits for the other.
const PATIENCE: Duration = Duration::from_secs(30);
/// Far more than any reading has.
const ANSWER_BYTES: u64 = 1 << 20;

/// Answers for one store until it is dropped. It holds the engine, so drop it before the store is closed. The drop
/// removes the socket, and so waits for a file system that hangs.
#[derive(Debug)]
#[must_use = "it answers until it is dropped"]
pub struct Monitor {
    dir: Directory,
    /// The listener again, as the type that can be shut down.
    listener: UnixStream,
    ended: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Monitor {
    /// Begins to answer for `engine` in `dir`, the directory of its store.
    ///
    /// # Errors
    /// `AddrInUse` if another monitor answers there, or the name is not that of a socket; and if no socket or no
    /// thread can be made.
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
        // One that stays is replaced by the next monitor.
        let _ = fs::remove_file(self.dir.socket());
        self.ended.store(true, Ordering::SeqCst);
        // That wakes the thread.
        if self.listener.shutdown(Shutdown::Both).is_ok() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

/// Asks the monitor of the store in `dir`.
///
/// # Errors
/// `NotFound` or `ConnectionRefused` if none runs; `WouldBlock` if it says nothing for half a minute.
pub fn ask(dir: impl AsRef<Path>) -> io::Result<Reading> {
    let stream = Directory::open(dir.as_ref())?.connect()?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES).read_to_end(&mut answer)?;
    Ok(serde_json::from_slice(&answer)?)
}

fn serve<V: Vfs>(listener: &UnixListener, engine: &Engine<V>, ended: &AtomicBool) {
    let started = Instant::now();
    let answer = |mut client: UnixStream| {
        let mut reading = Reading::of(engine, started.elapsed().as_secs_f64());
        recorder::add_to(&mut reading);
        client.set_write_timeout(Some(PATIENCE))?;
        client.write_all(&serde_json::to_vec(&reading)?)?;
        // A child that the host forked meanwhile would keep the stream open.
        client.shutdown(Shutdown::Both)
    };
    for client in listener.incoming().take_while(|_| !ended.load(Ordering::SeqCst)) {
        match client {
            // A client that went away is no news for the host.
            Ok(client) => _ = answer(client),
            // No descriptor is free; the client waits in the queue.
            Err(_) => thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// A directory by its descriptor: the path of a socket has 107 bytes at most, and that of a store any number.
#[derive(Debug)]
struct Directory(File);

impl Directory {
    fn open(path: &Path) -> io::Result<Self> {
        // With the dot nothing but a directory is opened: a pipe would wait.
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
