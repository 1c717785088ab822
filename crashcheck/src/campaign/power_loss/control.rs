//! The control socket of a cluster.
//!
//! Each connection has a thread, so a stalled client delays no other. The number of connections, the length of a request
//! and the wait for a client to read are bounded. Only the socket's owner can connect, because a request can run commands.

use std::fs;
use std::io::{self, BufReader};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use rustix::fs::Mode;
use rustix::process::umask;

use super::cluster::Cluster;
use super::protocol::{Code, MAX_REQUEST, Op, Refusal, Reply, Request, read_line, send};
use crate::console::{Usage, complain};

const MAX_CONNECTIONS: usize = 64;
/// How long a reply may wait for a client to read earlier ones.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// A listening socket. Its file is removed when it is dropped.
#[derive(Debug)]
pub(crate) struct Socket {
    path: PathBuf,
    listener: UnixListener,
    quit: Arc<AtomicBool>,
}

impl Socket {
    /// Creates the socket, replacing one that nobody listens on. Call it before starting any thread.
    pub(crate) fn bind(path: &Path) -> Result<Self, Usage> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_socket());
        if is_socket && UnixStream::connect(path).is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
        {
            // If this fails, so does `bind`.
            let _ = fs::remove_file(path);
        }
        let before = umask(Mode::from_raw_mode(0o177));
        let listener = UnixListener::bind(path);
        umask(before);
        let listener = listener.map_err(|e| {
            let next = "give --socket an unused path of at most 107 bytes, in a directory that exists";
            Usage(format!("cannot listen on {}: {e}; {next}", path.display()))
        })?;
        Ok(Self { path: path.to_owned(), listener, quit: Arc::default() })
    }

    /// Serves requests in the background, until the process exits. `quit` is refused unless `may_quit` is set.
    pub(crate) fn serve(&self, cluster: &Arc<Cluster>, may_quit: bool) -> io::Result<()> {
        let (listener, cluster) = (self.listener.try_clone()?, Arc::clone(cluster));
        let quit = may_quit.then(|| Arc::clone(&self.quit));
        let mut clients: Vec<JoinHandle<()>> = Vec::new();
        let accept = move || {
            for client in listener.incoming() {
                clients.retain(|thread| !thread.is_finished());
                let Ok(client) = client else {
                    // Descriptors or memory have run out for now.
                    thread::sleep(Duration::from_millis(100));
                    continue;
                };
                if clients.len() >= MAX_CONNECTIONS {
                    let why = format!("{MAX_CONNECTIONS} connections are open: close one first");
                    let _ = send(&client, &Reply::from(Code::Busy.refuse(why)));
                    continue;
                }
                let (cluster, quit) = (Arc::clone(&cluster), quit.clone());
                clients
                    .extend(thread::Builder::new().spawn(move || attend(&client, &cluster, quit.as_deref())));
            }
        };
        thread::Builder::new().name("control".to_owned()).spawn(accept).map(drop)
    }

    /// Whether a client has sent `quit`.
    pub(crate) fn has_quit(&self) -> bool {
        self.quit.load(Ordering::Relaxed)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn attend(client: &UnixStream, cluster: &Cluster, quit: Option<&AtomicBool>) {
    if converse(client, cluster, quit).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock) {
        let _ = complain("closed a control connection that does not read: read the reply to each request");
    }
}

fn converse(client: &UnixStream, cluster: &Cluster, quit: Option<&AtomicBool>) -> io::Result<()> {
    client.set_write_timeout(Some(WRITE_TIMEOUT))?;
    let mut input = BufReader::new(client);
    loop {
        let line = read_line(&mut input, MAX_REQUEST + 1)?;
        if line.is_empty() {
            return Ok(());
        } else if line.len() as u64 > MAX_REQUEST {
            let why = format!("a request is limited to {MAX_REQUEST} bytes: put a long command in a script");
            return send(client, &Reply::from(Code::BadRequest.refuse(why)));
        }
        let request = parse(&line, client);
        let is_quit = request.as_ref().is_ok_and(|request| request.op == Op::Quit);
        let reply = Reply::from(match is_quit && quit.is_none() {
            true => Code::BadRequest.refuse("this cluster ends with its harness: exit instead"),
            false => request.and_then(|request| cluster.handle(&request)),
        });
        // Reply first, because the process is about to exit.
        let sent = send(client, &reply);
        if let Some(quit) = quit.filter(|_| is_quit && reply.ok) {
            quit.store(true, Ordering::Relaxed);
        }
        sent?;
    }
}

fn parse(line: &[u8], client: &UnixStream) -> Result<Request, Refusal> {
    let mut request: Request = serde_json::from_slice(line).or_else(|e| {
        Code::BadRequest.refuse(format!(r#"{e}: send one JSON object per line, such as {{"op":"status"}}"#))
    })?;
    // The client may have mounted the network namespace in its own mount namespace, or mean its own `/proc`.
    if let Some(netns) = request.netns.as_mut().filter(|netns| netns.is_absolute())
        && let Ok(pid @ 1..) = getsockopt(client, PeerCredentials).map(|peer| peer.pid())
    {
        *netns = format!("/proc/{pid}/root{}", netns.display()).into();
    }
    Ok(request)
}
