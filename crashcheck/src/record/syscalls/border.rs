//! Records the files and directories that enter or leave the recorded directory, for the ptrace recorder.
//!
//! A move or link is one atomic change of a name. A file that enters is first recorded without a name, with contents
//! that are as durable as the program has made them. A file that it never touched counts as durable, like the
//! directory's initial contents. Where the crash states would depend on steps that were not recorded, the trace ends.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::Calls;
use super::changes::{Change, Name};
use crate::record::trace_writer::{TraceWriter, Who};
use crate::trace::sparse::each_piece;
use crashcheck_console::names;

const NEXT_STEP: &str = "record a directory that contains both places";

/// A change to a file outside.
#[derive(Clone, Copy, Debug)]
pub(super) enum Touch {
    Write,
    SyncedWrite,
    /// A shared mapping, through which it can change at any time.
    Map,
}

/// What a crash can do to the contents of a file outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contents {
    /// It is new and empty.
    Empty,
    Durable,
    /// Nothing that was written to it is durable.
    Unsynced,
    /// It can go back to earlier contents, which are unknown.
    Mixed,
    Mapped,
}

/// What the program has done outside the recorded directory, on the same file system. Keys are host inode numbers.
#[derive(Debug, Default)]
pub(super) struct Outside {
    /// Counts the changes, so that a sync covers only those before its start.
    clock: u64,
    /// The files that may not be durable, with the time of their last change.
    files: HashMap<u64, (Contents, u64)>,
    /// The directories that have left, while a crash can still bring them back.
    departed: HashMap<u64, Departure>,
}

#[derive(Clone, Debug)]
struct Departure {
    path: String,
    /// The directory whose sync makes the move durable.
    parent: u64,
    time: u64,
}

impl Outside {
    pub(super) fn now(&self) -> u64 {
        self.clock
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn contents(&self, file: u64) -> Contents {
        self.files.get(&file).map_or(Contents::Durable, |(contents, _)| *contents)
    }

    pub(super) fn touched(&mut self, file: u64, touch: Touch) {
        let contents = match (self.contents(file), touch) {
            (Contents::Mapped, _) | (_, Touch::Map) => Contents::Mapped,
            (Contents::Empty | Contents::Durable, Touch::SyncedWrite) => Contents::Durable,
            (Contents::Empty | Contents::Unsynced, Touch::Write) => Contents::Unsynced,
            _ => Contents::Mixed,
        };
        let time = self.tick();
        self.files.insert(file, (contents, time));
    }

    /// A sync of one file or directory, or of all, has succeeded.
    pub(super) fn synced(&mut self, only: Option<u64>, began: u64) {
        let settle = |(contents, time): &mut (Contents, u64)| match contents {
            Contents::Unsynced | Contents::Mixed if *time <= began => *contents = Contents::Durable,
            Contents::Unsynced => *contents = Contents::Mixed,
            _ => {}
        };
        match only {
            Some(file) => self.files.get_mut(&file).into_iter().for_each(settle),
            None => self.files.values_mut().for_each(settle),
        }
        self.departed.retain(|_, left| left.time > began || only.is_some_and(|dir| dir != left.parent));
    }

    /// A name in a directory outside is about to change.
    pub(super) fn changed_dir(&self, writer: &mut TraceWriter, dir: u64) {
        if let Some(left) = self.departed.get(&dir) {
            let what =
                "it was moved out, and changed before that move was synced, so the recording ends there";
            writer.cut_short(left.path.clone(), &format!("{what}: {NEXT_STEP}"));
        }
    }
}

impl Calls {
    /// A call that removes or renames one of these paths, if that is the recorded directory or one above it. What the program then
    /// writes under the directory's path would not be recorded.
    pub(super) fn displacing<const N: usize>(&self, paths: [PathBuf; N]) -> Option<Change> {
        let identity = |stat: Metadata| (stat.dev(), stat.ino());
        let holds_recorded = |dir: Metadata| {
            let dir = identity(dir);
            self.dir.ancestors().flat_map(fs::metadata).any(|above| identity(above) == dir)
        };
        let mut dirs = paths.into_iter().flat_map(fs::symlink_metadata).filter(Metadata::is_dir);
        dirs.any(holds_recorded).then(|| {
            Change::watched(|_, writer, result| {
                if result >= 0 {
                    let what = "the directory itself was removed or renamed, so the recording ends there";
                    writer.cut_short(String::new(), &format!("{what}: record the directory above it"));
                }
            })
        })
    }

    /// A file was created outside. Its inode number may have been that of a recorded file.
    pub(super) fn made_outside(&mut self, writer: &mut TraceWriter, file: &Metadata) {
        self.forget(file.ino());
        writer.forget_file(file.ino());
        self.outside.files.insert(file.ino(), (Contents::Empty, self.outside.now()));
    }

    /// Records that `was` has been moved from `name` to a place outside.
    pub(super) fn left(&mut self, writer: &mut TraceWriter, who: Who, name: &Name, was: &Metadata) {
        if !was.is_dir() {
            return writer.removed(who, name.at(), was);
        }
        let left = Departure { path: path(writer, name), parent: name.dir, time: self.outside.tick() };
        let dirs = writer.moved_out(who, name.at(), was);
        self.outside.departed.extend(dirs.into_iter().map(|dir| (dir, left.clone())));
    }

    /// Records a new name, for a known file or for something that comes from outside. It replaces `was`.
    pub(super) fn arrived(
        &mut self,
        writer: &mut TraceWriter,
        who: Who,
        name: &Name,
        was: Option<&Metadata>,
    ) {
        let Some(stat) = name.stat() else { return };
        let unknown = if stat.is_dir() || was.is_some_and(Metadata::is_dir) {
            Some("a directory was moved in from outside, or exchanged with something there")
        } else if stat.is_file() {
            let unknown = self.adopt(writer, who, name, &stat).err();
            if unknown.is_none() {
                writer.linked(who, name.at(), &stat);
            }
            unknown
        } else {
            match (fs::read_link(&name.path), was) {
                (Ok(target), _) => writer.made_symlink(who, name.at(), names::text(target.as_os_str())),
                // Special files are not recorded.
                (Err(_), Some(was)) => writer.removed(who, name.at(), was),
                (Err(_), None) => {}
            }
            None
        };
        if let Some(what) = unknown {
            writer
                .cut_short(path(writer, name), &format!("{what}, so the recording ends there: {NEXT_STEP}"));
        }
        name.changed(writer);
    }

    /// Records a file from outside as one without a name, unless it is known. Otherwise returns why it cannot.
    fn adopt(
        &mut self,
        writer: &mut TraceWriter,
        who: Who,
        name: &Name,
        file: &Metadata,
    ) -> Result<(), &'static str> {
        if writer.ino(file.ino()).is_some() {
            return Ok(());
        }
        let contents = self.outside.contents(file.ino());
        match contents {
            Contents::Mixed => return Err("it came from outside with only some of its changes synced"),
            Contents::Mapped => return Err("it came from outside after it was mapped for writing"),
            Contents::Empty | Contents::Durable | Contents::Unsynced => {}
        }
        self.forget(file.ino());
        writer.made_unnamed(who, file);
        copy(writer, who, name, file).map_err(|_| "it came from outside and cannot be read")?;
        writer.read_metadata(&name.path);
        if contents == Contents::Durable {
            writer.synced(Who { entered: writer.steps(), ..who }, file, false, false);
        }
        Ok(())
    }
}

fn path(writer: &TraceWriter, name: &Name) -> String {
    writer.path(name.dir, name.at().name).unwrap_or_default()
}

/// Records the contents of a file as writes.
fn copy(writer: &mut TraceWriter, who: Who, name: &Name, file: &Metadata) -> io::Result<()> {
    let Some(ino) = writer.ino(file.ino()) else { return Ok(()) };
    let mut end = 0;
    each_piece(&File::open(&name.path)?, &mut |at, bytes| {
        end = at + bytes.len() as u64;
        writer.note_piece(who, ino, at, bytes)
    })?;
    if end != file.len() {
        writer.cut(who, file.ino(), file.len());
    }
    Ok(())
}
