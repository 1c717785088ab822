//! `seawall snapshot export` and `import`: transfers a snapshot through a file or a pipe.
//!
//! The stream is the manifest followed by chunks, each prefixed with its length as a little-endian `u32`. The optional
//! request channel lists one chunk hash per line. The library validates every message.

use std::fs::{File, Metadata};
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use crashcheck_console::escape::word;
use seawall::vfs::os::OsVfs;
use seawall::{ChunkRef, Digest, Engine, Error, Options, SnapshotReader, SnapshotSender};

use super::fifo::open_unless_abandoned;
use super::store_chunks::store_chunks;
use super::{Input, Place, Report};
use crate::exit::{Exit, Failure};

/// An upper bound on the size of a manifest or chunk.
const LONGEST: u32 = 65 << 20;
/// An upper bound on the size of a chunk with the default options.
const USUAL_LONGEST: u32 = 2 << 20;

pub(super) fn raw_bytes(parts: &[ChunkRef]) -> u64 {
    parts.iter().map(|part| u64::from(part.raw_len)).sum()
}

pub(super) fn export(
    place: &Place,
    reader: SnapshotReader<OsVfs>,
    only: Option<&Path>,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // Open this first: if it is a FIFO, the other process is blocked until then.
    let only = only.map(open_only).transpose()?;
    if io::stdout().is_terminal() {
        return Err(Failure::usage(
            "refusing to write binary data to a terminal",
            "redirect it to a file, or to `seawall snapshot import`",
        ));
    }
    let sender = SnapshotSender::from(reader);
    send(out, &sender.manifest())?;
    let parts = only.map_or_else(|| Ok(sender.chunks().to_vec()), |only| asked(only, sender.chunks()))?;
    let bar = place.bar(Some(raw_bytes(&parts)));
    for part in parts {
        let chunk = place.context(sender.chunk(part.hash));
        send(out, &chunk.or_else(|failure| place.check_unreplaced(sender.spec().id).and(Err(failure)))?)?;
        bar.inc(part.raw_len.into());
    }
    Ok(())
}

fn open_only(path: &Path) -> Result<Input, Failure> {
    let opened =
        open_unless_abandoned(path, |path| Input::open(Some(path)), Some(io::stdout()), "import --ask");
    opened.ok_or(io::Error::from(io::ErrorKind::BrokenPipe))?
}

fn open_ask(path: &Path, reads_stdin: bool) -> Result<File, Failure> {
    let opened =
        open_unless_abandoned(path, |path| File::create(path), reads_stdin.then(io::stdin), "export --only");
    opened.ok_or_else(|| is_empty("standard input"))?.map_err(|e| ask_failed(&e))
}

fn is_empty(input: &str) -> Failure {
    Failure::new(Exit::Refused, format!("{input} is empty"), "fix the error of the export")
}

fn ask_failed(error: &io::Error) -> Failure {
    Failure::new(Exit::Io, format!("--ask: {error}"), "check the path, and that the export is running")
}

/// Reads a list of hashes and returns the matching chunks.
fn asked(Input { name, bytes, .. }: Input, all: &[ChunkRef]) -> Result<Vec<ChunkRef>, Failure> {
    let one = |line: io::Result<String>| {
        let hash = Digest::parse(&line.map_err(|e| Failure::input(&name, &e))?);
        let at = hash.and_then(|hash| all.binary_search_by_key(&hash, |part| part.hash).ok());
        let wrong = || format!("{name}: a line is not the hash of a chunk in this snapshot");
        at.map(|at| all[at])
            .ok_or_else(|| Failure::usage(wrong(), "create the list again with `import --ask`"))
    };
    // Read one byte past the longest valid list, so that a longer one ends in an invalid line.
    bytes.take(65 * all.len() as u64 + 1).lines().map(one).collect()
}

fn send(out: &mut impl Write, message: &[u8]) -> io::Result<()> {
    out.write_all(&u32::try_from(message.len()).expect("bounded by the format").to_le_bytes())?;
    out.write_all(message)?;
    out.flush()
}

pub(super) fn import(
    Report { place, json }: &Report,
    file: Option<&Path>,
    ask: Option<&Path>,
    rate: Option<NonZeroU64>,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let file = file.filter(|path| !crashcheck_console::values::is_stdin(path));
    let inode =
        |path: &Path| path.metadata().ok().filter(Metadata::is_file).map(|found| (found.dev(), found.ino()));
    if ask.and_then(inode).is_some_and(|ask| inode(file.unwrap_or("/dev/stdin".as_ref())) == Some(ask)) {
        return Err(Failure::usage("--ask would overwrite the input", "choose another file for --ask"));
    }
    if let Some(path) = ask.filter(|path| inode(path).is_some() && !is_list_of_hashes(path)) {
        let what = format!(
            "--ask would overwrite {}, which is not a list of chunks",
            word(&path.display().to_string())
        );
        return Err(Failure::usage(what, "choose another file for --ask"));
    }
    if let Some(path) = file {
        path.metadata().map_err(|e| Failure::input(&path.display().to_string(), &e))?;
    }
    // Open this first: if it is a FIFO, the other process is blocked until then.
    let ask = ask.map(|path| open_ask(path, file.is_none())).transpose()?;
    let mut input = Input::open(file)?;
    if input.bytes.fill_buf().is_ok_and(<[u8]>::is_empty) {
        return Err(is_empty(&input.name));
    }
    let manifest =
        input.message()?.filter(|bytes| seawall::is_manifest(bytes)).ok_or_else(|| input.is_no_export())?;
    let chunks = AtomicUsize::new(0);
    let mut bytes = manifest.len();
    let pointer =
        place.change(Options { transfer_bytes_per_second: rate, ..Options::default() }, |engine| {
            let (receiver, missing) =
                (engine.snapshot_receiver(place.group()), place.context(offer(engine, place, &manifest))?);
            if let Some(mut ask) = ask {
                let lines: Vec<_> = missing.iter().map(|part| format!("{}\n", part.hash)).collect();
                ask.write_all(lines.concat().as_bytes()).map_err(|e| ask_failed(&e))?;
            }
            let bar = place.bar(Some(raw_bytes(&missing)));
            let on_stored = |count| {
                let before = chunks.fetch_add(count, Ordering::Relaxed);
                // An export sends them in this order.
                bar.inc(raw_bytes(&missing[before..before + count]));
            };
            let mut unread = None;
            let messages = std::iter::from_fn(|| input.message().map_err(|e| unread = Some(e)).ok()?);
            let messages = messages.inspect(|chunk| bytes += chunk.len());
            place.context(store_chunks(&receiver, &missing, messages, &on_stored))?;
            unread.map_or(Ok(()), Err)?;
            let last = || place.context(engine.group(place.group())).map(|status| status.last.index);
            let before = last()?;
            let pointer = place.context(receiver.finish(&manifest).and_then(|it| receiver.install(it)))?;
            let after = last()?;
            if after < before {
                eprintln!(
                    "seawall: removed entries {} to {before}, which conflict with the snapshot",
                    after.next()
                );
            }
            Ok(pointer)
        })?;
    let (id, group) = (pointer.id, place.group);
    let chunks = chunks.into_inner();
    if *json {
        let view = serde_json::json!({ "id": id, "new_chunks": chunks, "received_bytes": bytes });
        return Ok(crate::print::json(out, &view)?);
    }
    Ok(writeln!(
        out,
        "installed snapshot {id} of group {group}: {chunks} new chunks, {bytes} bytes received"
    )?)
}

/// Whether a file is empty, or starts like one that `--ask` has written.
fn is_list_of_hashes(path: &Path) -> bool {
    let mut start = String::new();
    let read = File::open(path).and_then(|file| file.take(65).read_to_string(&mut start));
    read.is_ok() && (start.is_empty() || Digest::parse(start.trim_end()).is_some())
}

/// Offers the manifest. A missing group is created only if the manifest is valid for this cluster and group.
fn offer(engine: &Engine, place: &Place, manifest: &[u8]) -> seawall::Result<Vec<ChunkRef>> {
    let receiver = engine.snapshot_receiver(place.group());
    match receiver.offer(manifest) {
        Err(Error::UnknownGroup { group }) => {
            engine.create_group(group).and_then(|()| receiver.offer(manifest))
        }
        offered => offered,
    }
}

impl Input {
    /// The next message; `None` if the stream ends before it or within it.
    fn message(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let Some(head) = self.exactly(4)? else { return Ok(None) };
        let len = u32::from_le_bytes(head.try_into().expect("four bytes"));
        if len > LONGEST { Err(self.is_no_export()) } else { self.exactly(len) }
    }

    /// Beyond the usual length, this allocates for the bytes that arrive, and not for the length claimed in the stream.
    fn exactly(&mut self, len: u32) -> Result<Option<Vec<u8>>, Failure> {
        let mut bytes = Vec::with_capacity(len.min(USUAL_LONGEST) as usize);
        let read = self.bytes.by_ref().take(len.into()).read_to_end(&mut bytes);
        Ok((read.map_err(|e| Failure::input(&self.name, &e))? == len as usize).then_some(bytes))
    }

    fn is_no_export(&self) -> Failure {
        let next = "pass the output of `seawall snapshot export`; use `snapshot write` for raw bytes";
        Failure::new(
            Exit::Refused,
            format!("{}: not a snapshot export, or damaged, or followed by other data", self.name),
            next,
        )
    }
}
