//! File contents with incrementally maintained hashes, and a tree of such files.
//!
//! Directories are identified by number, so entries stay in their directory when it is renamed. A body's `sum` always
//! equals the sum of its page terms. A body can hold pages beyond its length while an append's size is pending;
//! [`Body::clip`] drops them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::image::{
    Content, Image, PAGE, Page, bytes_of, dir_term, file_term, link_term, page_hash, page_of, page_term,
    path_hash, path_hash_from,
};
use crate::sparse::Sparse;
use crate::trace::{Ino, Trace};

/// A file's contents and their hash.
#[derive(Clone, Debug, Default)]
pub struct Body {
    /// The length.
    pub len: u64,
    /// The pages; `None` is zeros.
    pub pages: Sparse<Option<Page>>,
    /// Each page's contribution to the hash; see [`page_term`].
    pub terms: Sparse<u128>,
    /// The sum of the terms.
    pub sum: u128,
}

impl Body {
    /// Hashes a file's contents.
    #[must_use]
    pub fn new(content: &Content) -> Self {
        let mut body = Self { len: content.len, ..Self::default() };
        for (i, page) in content.pages.from(0) {
            body.set(i, page.clone(), page_term(i, page_hash(page.as_ref())));
        }
        body.clip();
        body
    }

    /// Returns a page, or `None` if it is all zeros or beyond the end.
    #[must_use]
    pub fn page(&self, index: usize) -> Option<&Page> {
        self.pages.get(index).and_then(Option::as_ref)
    }

    /// Returns a page's hash term.
    #[must_use]
    pub fn term(&self, index: usize) -> u128 {
        self.terms.get(index).copied().unwrap_or(0)
    }

    /// Replaces a page, given its precomputed hash term.
    pub fn set(&mut self, index: usize, page: Option<Page>, term: u128) {
        self.sum = self.sum.wrapping_sub(self.term(index)).wrapping_add(term);
        self.pages.set(index, page);
        self.terms.set(index, term);
    }

    /// Sets the length. Shrinking the file drops the data beyond the new end.
    pub fn set_len(&mut self, len: u64) {
        let shrinks = len < self.len;
        self.len = len;
        if shrinks {
            self.clip();
        }
    }

    /// Drops any data beyond the length.
    pub fn clip(&mut self) {
        let len = usize::try_from(self.len).expect("a file fits in memory");
        let past = self.terms.from(len.div_ceil(PAGE));
        self.sum = past.fold(self.sum, |sum, (_, term)| sum.wrapping_sub(*term));
        self.pages.truncate(len.div_ceil(PAGE));
        self.terms.truncate(len.div_ceil(PAGE));
        let (last, within) = (len / PAGE, len % PAGE);
        let Some(page) = self.page(last).filter(|_| within > 0) else { return };
        if page[within..].iter().any(|b| *b != 0) {
            let page = page_of(&page[..within]);
            let term = page_term(last, page_hash(page.as_ref()));
            self.set(last, page, term);
        }
    }

    /// Returns the contents without the hashes.
    #[must_use]
    pub fn content(&self) -> Content {
        Content { len: self.len, pages: self.pages.clone() }
    }

    /// Returns a page's bytes, or zeros beyond the end.
    #[must_use]
    pub fn bytes(&self, index: usize) -> &[u8; PAGE] {
        bytes_of(self.page(index))
    }
}

/// A directory's ID within a tree, which is stable across renames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Dir(pub u32);

impl Dir {
    /// The root directory.
    pub const ROOT: Self = Self(0);
}

/// The location of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The parent directory.
    pub dir: Dir,
    /// The file name.
    pub name: Arc<str>,
}

/// The target of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A file.
    File(Ino),
    /// A directory.
    Dir(Dir),
    /// A symbolic link and its target.
    Link(Arc<str>),
}

/// A directory entry with its full path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The path.
    pub path: Arc<str>,
    /// The path's hash.
    pub hash: u128,
    /// The entry's location.
    pub name: Name,
    /// The entry's target.
    pub entry: Entry,
}

/// Directory entries, and file contents by inode. It includes unlinked files and the entries of unlinked directories,
/// although they have no path.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    /// The directory entries.
    pub names: BTreeMap<Name, Entry>,
    /// The files.
    pub bodies: BTreeMap<Ino, Body>,
    /// The most recently allocated directory ID.
    pub newest: u32,
}

impl Tree {
    /// Returns a trace's initial tree.
    ///
    /// # Panics
    /// If an initial file has no inode, or a path has no parent directory.
    #[must_use]
    pub fn initial(trace: &Trace) -> Self {
        let mut tree = Self::default();
        // Parents sort before their children.
        for path in &trace.initial.dirs {
            let (name, dir) = (tree.name(path), tree.new_dir());
            tree.names.insert(name, Entry::Dir(dir));
        }
        for (path, content) in &trace.initial.files {
            let ino = *trace.inos.get(path).unwrap_or_else(|| panic!("no inode for {path}"));
            let name = tree.name(path);
            tree.names.insert(name, Entry::File(ino));
            tree.bodies.entry(ino).or_insert_with(|| Body::new(content));
        }
        for (path, target) in &trace.initial.links {
            let name = tree.name(path);
            tree.names.insert(name, Entry::Link(target.as_str().into()));
        }
        tree
    }

    /// Allocates a directory ID.
    pub fn new_dir(&mut self) -> Dir {
        self.newest += 1;
        Dir(self.newest)
    }

    /// Looks up the directory at a path. The root is `""`.
    #[must_use]
    pub fn dir(&self, path: &str) -> Option<Dir> {
        path.split('/').filter(|part| !part.is_empty()).try_fold(Dir::ROOT, |dir, part| {
            match self.names.get(&Name { dir, name: part.into() }) {
                Some(Entry::Dir(dir)) => Some(*dir),
                _ => None,
            }
        })
    }

    /// Splits a path into its parent directory and file name.
    ///
    /// # Panics
    /// If the parent directory does not exist.
    #[must_use]
    pub fn name(&self, path: &str) -> Name {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let dir = self.dir(parent).unwrap_or_else(|| panic!("{path} is in no directory"));
        Name { dir, name: name.into() }
    }

    /// Iterates over a directory's entries.
    pub fn names_in(&self, dir: Dir) -> impl Iterator<Item = (&Name, &Entry)> {
        self.names.range(first_in(dir)..first_in(Dir(dir.0 + 1)))
    }

    /// Lists every entry reachable from the root, parents first.
    #[must_use]
    pub fn list(&self) -> Vec<Listed> {
        let mut out = Vec::with_capacity(self.names.len());
        let root = path_hash("");
        self.list_dir(Dir::ROOT, "", root, &mut out);
        out
    }

    fn list_dir(&self, dir: Dir, path: &str, hash: u128, out: &mut Vec<Listed>) {
        for (name, entry) in self.names_in(dir) {
            let (path, hash): (Arc<str>, u128) = if path.is_empty() {
                (Arc::clone(&name.name), path_hash_from(hash, &name.name))
            } else {
                let hash = path_hash_from(path_hash_from(hash, "/"), &name.name);
                (format!("{path}/{}", name.name).into(), hash)
            };
            out.push(Listed { path: Arc::clone(&path), hash, name: name.clone(), entry: entry.clone() });
            if let Entry::Dir(dir) = entry {
                self.list_dir(*dir, &path, hash, out);
            }
        }
    }

    /// Converts the tree to an [`Image`].
    ///
    /// # Panics
    /// If a named file has no body.
    #[must_use]
    pub fn image(&self) -> Image {
        let mut image = Image::default();
        for Listed { path, entry, .. } in self.list() {
            image.put_entry(&path, &entry, |ino| self.bodies[&ino].content());
        }
        image
    }

    /// Returns the sum of a file's page terms and its length. A missing file counts as empty.
    pub(crate) fn file_hash(&self, ino: Ino) -> (u128, u64) {
        self.bodies.get(&ino).map_or((0, 0), |body| (body.sum, body.len))
    }
}

impl Listed {
    /// Returns this entry's contribution to the tree's hash. `file` returns a file's sum of page terms and its length.
    #[must_use]
    pub fn term(&self, file: impl FnOnce(Ino) -> (u128, u64)) -> u128 {
        match &self.entry {
            Entry::File(ino) => {
                let (sum, len) = file(*ino);
                file_term(self.hash, sum, len)
            }
            Entry::Dir(_) => dir_term(self.hash),
            Entry::Link(target) => link_term(self.hash, target),
        }
    }
}

impl Image {
    /// Inserts a directory entry at a path.
    pub(crate) fn put_entry(&mut self, path: &str, entry: &Entry, content: impl FnOnce(Ino) -> Content) {
        let path = path.to_owned();
        match entry {
            Entry::File(ino) => {
                self.files.insert(path, content(*ino));
            }
            Entry::Dir(_) => {
                self.dirs.insert(path);
            }
            Entry::Link(target) => {
                self.links.insert(path, target.to_string());
            }
        }
    }
}

/// Returns the lower bound for a range query over a directory's entries.
pub(crate) fn first_in(dir: Dir) -> Name {
    Name { dir, name: "".into() }
}
