//! Records the metadata of files and directories, which both recorders read back after each change.

use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::TraceWriter;
use crate::trace::metadata::{Node, read_xattrs};

impl TraceWriter {
    /// Numbers the root and the initial directories, in the order of their paths.
    pub(super) fn number_initial_dirs(&mut self) {
        let mut dirs: Vec<_> =
            self.dirs.keys().chain([&self.root]).map(|dir| (self.dir_path(*dir), *dir)).collect();
        dirs.sort_unstable();
        dirs.into_iter().for_each(|(_, dir)| self.number_dir(dir));
    }

    /// Gives a new directory the next number.
    pub(super) fn number_dir(&mut self, backing_ino: u64) {
        self.dir_numbers.insert(backing_ino, self.next_dir);
        self.next_dir += 1;
    }

    fn node(&self, meta: &Metadata) -> Option<Node> {
        if self.is_cut_short {
            None
        } else if meta.is_dir() {
            self.dir_numbers.get(&meta.ino()).copied().map(Node::Dir)
        } else {
            self.ino(meta.ino()).filter(|_| meta.is_file()).map(Node::File)
        }
    }

    /// Records the current mode, owner and modification time of a file or directory, if it is in the recording.
    pub fn saw(&mut self, meta: &Metadata) {
        let (Some(node), cut) = (self.node(meta), self.steps()) else { return };
        self.recording.metadata.set_stat(node, cut, meta.into());
        if let Node::File(ino) = node {
            self.recording.modes.insert(ino, meta.mode() & 0o7777);
        }
    }

    /// Like [`saw`](Self::saw), for an open file or directory.
    pub fn saw_open(&mut self, file: &File) {
        file.metadata().iter().for_each(|meta| self.saw(meta));
    }

    /// Like [`saw`](Self::saw), for a path, and with the extended attributes.
    pub fn read_metadata(&mut self, path: &Path) {
        let Ok(meta) = fs::metadata(path) else { return };
        self.saw(&meta);
        if let (Some(node), cut, false) = (self.node(&meta), self.steps(), self.full) {
            self.bytes += self.recording.metadata.set_xattrs(node, cut, read_xattrs(path)) as u64;
            self.full = self.bytes > self.limit;
        }
    }
}
