//! The metadata of a recording's files and directories over time: mode, owner, modification time and extended attributes.
//!
//! A change of metadata is not a step. It is stored with the number of steps before it, and a crash never loses it: a
//! state has the metadata that the program could have seen at its crash point.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context as _;
use rustix::fs::{getxattr, listxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::trace::context::Context;
use crashcheck_console::names;
use crashcheck_core::trace::{Ino, Trace};

/// The security label belongs to the mount and its policy, so it is neither recorded nor changed.
const LABEL: &[u8] = b"security.selinux";

/// The longest value, and the longest list of names, that Linux allows.
pub(crate) const MOST_XATTR: usize = 1 << 16;

/// A file or directory, whatever its name is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Node {
    /// A regular file.
    File(Ino),
    /// A directory, by its [`Dir`](crashcheck_core::body::Dir) number: 0 for the root, then the initial directories in
    /// the order of their paths, then the others in the order of their creation.
    Dir(u32),
}

/// The recorded fields of `stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stat {
    /// The permission, setuid, setgid and sticky bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The modification time, in seconds and nanoseconds since the epoch.
    pub(crate) modified: (i64, i64),
}

impl From<&fs::Metadata> for Stat {
    fn from(meta: &fs::Metadata) -> Self {
        let modified = (meta.mtime(), meta.mtime_nsec());
        Self { mode: meta.mode() & 0o7777, uid: meta.uid(), gid: meta.gid(), modified }
    }
}

/// The names and values of extended attributes, sorted by name.
pub(crate) type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// Successive values, each with the first crash point at which it applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct History<T>(Vec<(usize, T)>);

impl<T> Default for History<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: PartialEq> History<T> {
    /// Adds a value, unless it is the current one. Returns whether it was added.
    fn set(&mut self, cut: usize, value: T) -> bool {
        self.0.pop_if(|(since, _)| *since == cut);
        let is_new = self.0.last().is_none_or(|(_, last)| *last != value);
        self.0.extend(is_new.then_some((cut, value)));
        is_new
    }

    /// The value at a crash point. The first value also applies to all earlier ones.
    fn at(&self, cut: usize) -> Option<&T> {
        let later = self.0.partition_point(|(since, _)| *since <= cut);
        self.0.get(later.saturating_sub(1)).map(|(_, value)| value)
    }
}

/// The metadata of all files and directories. It is empty in recordings of formats 2 and 6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    stats: BTreeMap<Node, History<Stat>>,
    /// Only for nodes that ever had extended attributes.
    xattrs: BTreeMap<Node, History<Xattrs>>,
    /// The metadata of the run as a whole. The file stores it after the other fields.
    #[serde(skip)]
    pub(crate) context: Context,
}

impl Metadata {
    /// Reads the metadata of a trace's initial tree, which is at `root`.
    ///
    /// # Errors
    /// If an entry of the tree is missing there.
    pub fn read(trace: &Trace, root: &Path) -> anyhow::Result<Self> {
        let dirs = std::iter::once("").chain(trace.initial.dirs.iter().map(String::as_str));
        let files = trace.inos.iter().map(|(path, ino)| (Node::File(*ino), path.as_str()));
        let mut all = Self::default();
        for (node, path) in (0..).map(Node::Dir).zip(dirs).chain(files) {
            let path = root.join(names::name(path));
            let meta = fs::metadata(&path).with_context(|| path.display().to_string())?;
            all.set_stat(node, 0, Stat::from(&meta));
            all.set_xattrs(node, 0, read_xattrs(&path));
        }
        Ok(all)
    }

    /// Whether nothing was recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.stats.is_empty()
    }

    /// Records a node's `stat` after `cut` steps.
    pub(crate) fn set_stat(&mut self, node: Node, cut: usize, stat: Stat) {
        self.stats.entry(node).or_default().set(cut, stat);
    }

    /// Records a node's extended attributes after `cut` steps. Returns how many bytes that adds.
    pub(crate) fn set_xattrs(&mut self, node: Node, cut: usize, xattrs: Xattrs) -> usize {
        if xattrs.is_empty() && !self.xattrs.contains_key(&node) {
            return 0;
        }
        let bytes = xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
        let history = self.xattrs.entry(node).or_insert_with(|| History(vec![(0, Xattrs::new())]));
        if history.set(cut, xattrs) { bytes } else { 0 }
    }

    /// The crash points, ascending, at which anything changes other than the modification time of a file.
    pub(crate) fn changes_besides_file_times(&self) -> Vec<usize> {
        let mut cuts = Vec::new();
        for (node, History(values)) in &self.stats {
            for ((_, old), (cut, new)) in values.iter().zip(values.iter().skip(1)) {
                if matches!(node, Node::Dir(_)) || *old != (Stat { modified: old.modified, ..*new }) {
                    cuts.push(*cut);
                }
            }
        }
        cuts.extend(self.xattrs.values().flat_map(|History(values)| values).map(|(cut, _)| *cut));
        cuts.sort_unstable();
        cuts
    }

    pub(crate) fn stat(&self, node: Node, cut: usize) -> Option<Stat> {
        self.stats.get(&node)?.at(cut).copied()
    }

    pub(crate) fn xattrs(&self, node: Node, cut: usize) -> &[(Vec<u8>, Vec<u8>)] {
        self.xattrs.get(&node).and_then(|history| history.at(cut)).map_or(&[], Vec::as_slice)
    }

    /// The files whose metadata differs between crash points. One may occur twice.
    pub(crate) fn changing_files(&self) -> impl Iterator<Item = Ino> {
        let stats = self.stats.iter().map(|(node, history)| (node, history.0.len()));
        let xattrs = self.xattrs.iter().map(|(node, history)| (node, history.0.len()));
        stats.chain(xattrs).filter_map(|(node, values)| match node {
            Node::File(ino) if values > 1 => Some(*ino),
            _ => None,
        })
    }
}

/// Reads a value or a list of names, with a larger buffer if a small one is not enough.
fn sized(get: impl Fn(&mut [u8]) -> rustix::io::Result<usize>) -> rustix::io::Result<Vec<u8>> {
    let within = |most: usize| {
        let mut bytes = vec![0; most];
        get(&mut bytes).map(|len| bytes[..len].to_vec())
    };
    within(256).or_else(|_| within(MOST_XATTR))
}

/// The names of a file's extended attributes. A file system that does not support them has none.
pub(crate) fn xattr_names(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    let list = match sized(|buffer| listxattr(path, buffer)) {
        Err(Errno::NOTSUP) => Vec::new(),
        list => list?,
    };
    let names = list.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != LABEL);
    Ok(names.map(<[u8]>::to_vec).collect())
}

/// The extended attributes of a file that this process may read.
pub(crate) fn read_xattrs(path: &Path) -> Xattrs {
    let read = |name: Vec<u8>| {
        let value = sized(|buffer| getxattr(path, &name[..], buffer)).ok()?;
        Some((name, value))
    };
    let mut all: Xattrs = xattr_names(path).unwrap_or_default().into_iter().filter_map(read).collect();
    all.sort_unstable();
    all
}
