//! Runs the Python reader as a child process and exchanges cases with it over pipes.
//!
//! The protocol must match `crashcheck/seawall/reader/serve.py`. Each base store is sent once, and a case is sent as
//! its difference from the base.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use seawall::vfs::mem::{Content, Image, PAGE};

use super::bases::BaseStores;
use super::request::{DecodeRequest, ReaderCase};
use crate::images::sectors;

const SERVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/reader/serve.py");
const REMOVED: u32 = 0;
const REPLACED: u32 = 1;
const PATCHED: u32 = 2;

/// The running process, which is killed on drop.
pub(super) struct PythonReader {
    child: Child,
    asks: ChildStdin,
    answers: ChildStdout,
}

impl Drop for PythonReader {
    fn drop(&mut self) {
        // It may already have exited, and errors cannot be reported from here.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl PythonReader {
    /// Starts it and sends the stores.
    pub(super) fn start(bases: &BaseStores) -> io::Result<Self> {
        let mut command = Command::new("python3");
        command.args(["-B", SERVE]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let asks = child.stdin.take().expect("it is piped");
        let answers = child.stdout.take().expect("it is piped");
        let mut reader = Self { child, asks, answers };
        for (number, image) in bases.images.iter().enumerate() {
            reader.send(&[base(number, image)])?;
            if reader.answers(1)? != ["ok"] {
                return Err(io::Error::other(format!("store {number} was not taken")));
            }
        }
        Ok(reader)
    }

    /// Sends a batch of cases.
    pub(super) fn ask(&mut self, bases: &BaseStores, cases: &[ReaderCase]) -> io::Result<()> {
        let coded: Vec<_> = cases.iter().map(|case| encode(case, &bases.images[case.base])).collect();
        self.send(&coded)
    }

    fn send(&mut self, cases: &[Vec<u8>]) -> io::Result<()> {
        let mut out = Vec::new();
        put_len(&mut out, cases.len());
        cases.iter().for_each(|case| put(&mut out, case));
        self.asks.write_all(&out)?;
        self.asks.flush()
    }

    /// Reads `count` answers.
    pub(super) fn answers(&mut self, count: usize) -> io::Result<Vec<String>> {
        let one = |_| {
            let mut len = [0; 4];
            self.answers.read_exact(&mut len)?;
            let mut text = vec![0; u32::from_le_bytes(len) as usize];
            self.answers.read_exact(&mut text)?;
            String::from_utf8(text).map_err(io::Error::other)
        };
        (0..count).map(one).collect()
    }
}

fn put_number(out: &mut Vec<u8>, n: u32) {
    out.extend_from_slice(&n.to_le_bytes());
}

fn put_len(out: &mut Vec<u8>, n: usize) {
    put_number(out, u32::try_from(n).expect("a small store"));
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn base(number: usize, image: &Image) -> Vec<u8> {
    let mut out = vec![b'B'];
    put_len(&mut out, number);
    put_len(&mut out, image.files.len());
    for (name, content) in &image.files {
        put(&mut out, name.as_bytes());
        put(&mut out, &content.to_bytes());
    }
    out
}

/// Encodes a case.
fn encode(case: &ReaderCase, base: &Image) -> Vec<u8> {
    let mut out = Vec::new();
    let about = |out: &mut Vec<u8>, what: u8| {
        out.push(what);
        put_len(out, case.base);
        put_changes(out, base, &case.image);
    };
    match &case.ask {
        DecodeRequest::Directory => {
            about(&mut out, b'D');
            put_number(&mut out, u32::from(case.image.dirs.contains("snapshots")));
        }
        DecodeRequest::Segment(name) => {
            about(&mut out, b'W');
            put(&mut out, name.as_bytes());
        }
        DecodeRequest::Identity => about(&mut out, b'I'),
        DecodeRequest::HighWater => about(&mut out, b'H'),
        DecodeRequest::Evidence => about(&mut out, b'E'),
        DecodeRequest::Snapshot(digest) => {
            about(&mut out, b'S');
            put(&mut out, &digest.0);
        }
        DecodeRequest::Frame { place, at, bytes } => {
            out.push(b'F');
            put(&mut out, &place.store);
            for n in [place.segment.0, place.epoch.0, u64::from(place.unit), u64::from(*at)] {
                put_number(&mut out, u32::try_from(n).expect("a small store's numbers"));
            }
            put(&mut out, bytes);
        }
        DecodeRequest::State(bytes) => {
            out.push(b'G');
            put(&mut out, bytes);
        }
        DecodeRequest::Items { bytes, is_echo } => {
            out.push(b'N');
            put_number(&mut out, u32::from(*is_echo));
            put(&mut out, bytes);
        }
    }
    out
}

fn put_changes(out: &mut Vec<u8>, before: &Image, after: &Image) {
    let names: BTreeSet<&String> = before.files.keys().chain(after.files.keys()).collect();
    let files = names.into_iter().map(|name| (name, before.files.get(name), after.files.get(name)));
    let changed: Vec<_> = files.filter(|(_, old, new)| old != new).collect();
    put_len(out, changed.len());
    for (name, old, new) in changed {
        put(out, name.as_bytes());
        match (old, new) {
            (_, None) => put_number(out, REMOVED),
            (None, Some(new)) => {
                put_number(out, REPLACED);
                put(out, &new.to_bytes());
            }
            (Some(old), Some(new)) => {
                put_number(out, PATCHED);
                put_patch(out, old, new);
            }
        }
    }
}

fn put_patch(out: &mut Vec<u8>, old: &Content, new: &Content) {
    let len = usize::try_from(new.len).expect("64-bit target");
    let mut pages = old.pages.differing(&new.pages);
    pages.retain(|page| page * PAGE < len);
    put_len(out, len);
    put_len(out, pages.len());
    for page in pages {
        put_len(out, page * PAGE);
        put(out, &sectors(new, page, 1)[..PAGE.min(len - page * PAGE)]);
    }
}
