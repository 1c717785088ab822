//! The control protocol of `crashcheck cluster`: one JSON object per line, and one reply to each request.
//!
//! The keys and values are a stable interface, documented in `docs/crashcheck/cluster.md`.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::LossPolicy;
use crate::record::power::DiskFault;

/// The environment variable with the path of the control socket.
pub(crate) const SOCKET: &str = "CRASHCHECK_SOCKET";
/// The maximum length of a request in bytes, with its newline.
pub(super) const MAX_REQUEST: u64 = 1 << 16;
/// The maximum length of any other line.
const MAX_LINE: u64 = 1 << 24;

/// What a request does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Op {
    PowerOn,
    PowerOff,
    Disk,
    #[default]
    Status,
    Quit,
}

/// A request from the harness.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Request {
    pub(crate) op: Op,
    #[serde(default)]
    pub(crate) nodes: Vec<String>,
    /// What `power-on` runs. Without it, the node repeats its last boot, including `cwd`, `log` and `netns`.
    pub(crate) command: Option<Vec<String>>,
    pub(crate) cwd: Option<PathBuf>,
    pub(crate) log: Option<PathBuf>,
    pub(crate) netns: Option<PathBuf>,
    pub(crate) lose: Option<LossPolicy>,
    pub(crate) fault: Option<DiskFault>,
}

impl Request {
    /// Checks that the fields suit the operation.
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        let has_settings = self.cwd.is_some() || self.log.is_some() || self.netns.is_some();
        let is_unusable =
            |words: &Vec<String>| words.is_empty() || words.iter().any(|word| word.contains('\0'));
        let rules = [
            (self.nodes.is_empty() && !matches!(self.op, Op::Status | Op::Quit), "name at least one node"),
            (!self.nodes.is_empty() && self.op == Op::Quit, "quit ends all nodes: name none"),
            (self.command.is_some() && self.op != Op::PowerOn, "only power-on takes a command"),
            (self.command.is_some() && self.nodes.len() != 1, "with a command, name exactly one node"),
            (self.command.as_ref().is_some_and(is_unusable), "give the command a program, and no NUL bytes"),
            (has_settings && self.command.is_none(), "give cwd, log and netns together with a command"),
            (self.lose.is_some() && self.op != Op::PowerOff, "only power-off takes `lose`"),
            (self.fault.is_some() && self.op != Op::Disk, "only disk takes a fault"),
            (
                self.fault.is_none() && self.op == Op::Disk,
                "give a fault (--fault): eio, sync-eio, full, hang or none",
            ),
        ];
        rules.iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, why)| Code::BadRequest.refuse(why))
    }
}

/// The state of a node. The counts cover all of its boots.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) node: String,
    pub(crate) on: bool,
    /// The command's exit code, if it exited by itself in the last boot.
    pub(crate) exit: Option<i32>,
    pub(crate) fault: DiskFault,
    /// How many calls failed or blocked because of a disk fault.
    pub(crate) faulted_calls: u64,
    pub(crate) boots: u64,
    pub(crate) losses: u64,
    /// How many power losses dropped at least one operation.
    pub(crate) lossy: u64,
    /// Whether the node changed its directory before any power loss so far.
    pub(crate) changed: bool,
    /// Whether it synced anything in its directory before any of them.
    pub(crate) synced: bool,
    /// The first files outside its directory that it wrote before any of them.
    pub(crate) outside: BTreeSet<String>,
    /// A file outside its directory that it wrote before a power loss, and read after it.
    pub(crate) read_back: Option<String>,
    /// The ID of the state after the last power loss; `lost` lists what it dropped.
    pub(crate) state: Option<String>,
    pub(crate) lost: Vec<String>,
    /// The file with the recording that led to that state, if it is kept.
    pub(crate) recording: Option<String>,
}

/// The kinds of error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Code {
    BadRequest,
    UnknownNode,
    AlreadyOn,
    AlreadyOff,
    Busy,
    /// A boot could not be recorded completely. This ends the cluster.
    NotMeasured,
    /// A node cannot be simulated. This ends the cluster.
    Broken,
}

impl Code {
    pub(super) fn refuse<T>(self, message: impl ToString) -> Result<T, Refusal> {
        Err(Refusal { error: self, message: message.to_string() })
    }
}

/// Why a request failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Refusal {
    pub(crate) error: Code,
    pub(crate) message: String,
}

impl Refusal {
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self.error, Code::NotMeasured | Code::Broken)
    }
}

/// The reply to a request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) ok: bool,
    #[serde(flatten)]
    pub(crate) refusal: Option<Refusal>,
    pub(crate) nodes: Vec<Status>,
}

impl From<Result<Vec<Status>, Refusal>> for Reply {
    fn from(result: Result<Vec<Status>, Refusal>) -> Self {
        Self {
            ok: result.is_ok(),
            refusal: result.as_ref().err().cloned(),
            nodes: result.unwrap_or_default(),
        }
    }
}

/// Writes one line.
pub(crate) fn send(mut to: &UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    to.write_all(&line)
}

/// Reads one line of up to `limit` bytes. It is empty at the end of the stream.
pub(super) fn read_line(from: &mut dyn BufRead, limit: u64) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    from.take(limit).read_until(b'\n', &mut line)?;
    Ok(line)
}

/// Reads one line from another crashcheck process.
pub(crate) fn receive<T: DeserializeOwned>(from: &mut dyn BufRead) -> io::Result<T> {
    match &read_line(from, MAX_LINE)?[..] {
        [] => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")),
        line => Ok(serde_json::from_slice(line)?),
    }
}
