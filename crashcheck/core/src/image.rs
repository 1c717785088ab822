//! A snapshot of a directory tree's contents, and its hash.
//!
//! Files consist of reference-counted 512-byte pages, so cloning a tree copies no data. Zero pages are holes and take
//! no memory, and bytes beyond a file's length are zero. The hash depends only on paths and contents.
//!
//! A tree's hash is the wrapping 128-bit sum of one *term* per directory (path), symbolic link (path, target) and file
//! (path, length, sum of page terms). A page's term mixes its index and bytes, so changing a page updates its file's
//! sum by the difference of two terms. Hard links count as separate files with equal contents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::sparse::Sparse;

/// The page size in bytes, which is also the smallest atomic write unit.
pub const PAGE: usize = 512;

/// A reference-counted page.
pub type Page = Arc<[u8; PAGE]>;

const ZEROS: [u8; PAGE] = [0; PAGE];

/// A file's contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The length in bytes.
    pub len: u64,
    /// The pages; `None` is zeros.
    pub pages: Sparse<Option<Page>>,
}

/// A directory tree. Paths are relative to the root and `/`-separated, and the root itself is not listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The directories.
    pub dirs: BTreeSet<String>,
    /// The files.
    pub files: BTreeMap<String, Content>,
    /// The symbolic links and their targets.
    pub links: BTreeMap<String, String>,
}

impl Content {
    /// Creates a file with the given contents.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let mut content = Self::default();
        content.write(0, bytes);
        content
    }

    fn page(&self, index: usize) -> &[u8; PAGE] {
        bytes_of(self.pages.get(index).and_then(Option::as_ref))
    }

    /// Writes at `offset`, extending the file if necessary.
    ///
    /// # Panics
    /// If an offset does not fit in memory.
    pub fn write(&mut self, offset: u64, mut bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        self.len = self.len.max(offset.saturating_add(bytes.len() as u64));
        let offset = usize::try_from(offset).expect("an offset fits in memory");
        let (mut index, mut within) = (offset / PAGE, offset % PAGE);
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(PAGE - within));
            let range = within..within + part.len();
            // Skip unchanged pages, so that they stay shared and holes stay holes.
            if self.page(index)[range.clone()] != *part {
                let page = self.pages.slot(index);
                let held = Arc::make_mut(page.get_or_insert_with(|| Arc::new(ZEROS)));
                held[range].copy_from_slice(part);
                if *held == ZEROS {
                    *page = None;
                }
            }
            (index, within, bytes) = (index + 1, 0, rest);
        }
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Panics
    /// If it does not fit in memory.
    pub fn set_len(&mut self, len: u64) {
        if len < self.len {
            self.pages.truncate(pages_of(len));
        }
        self.len = len;
        self.clear_tail();
    }

    /// Zeroes the part of the last page that lies beyond the length.
    pub(crate) fn clear_tail(&mut self) {
        let (len, tail) = (self.len, (self.len % PAGE as u64) as usize);
        if tail > 0 {
            self.write(len, &ZEROS[tail..]);
            self.len = len;
        }
    }

    /// Reads at `offset` and returns the number of bytes read.
    ///
    /// # Panics
    /// If the offset does not fit in memory.
    pub fn read(&self, offset: u64, buffer: &mut [u8]) -> usize {
        let left = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let count = left.min(buffer.len());
        let offset = usize::try_from(offset).expect("an offset fits in memory");
        let mut done = 0;
        while done < count {
            let at = offset + done;
            let page = &self.page(at / PAGE)[at % PAGE..];
            let part = page.len().min(count - done);
            buffer[done..done + part].copy_from_slice(&page[..part]);
            done += part;
        }
        count
    }

    /// Returns the whole contents.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut all = vec![0; usize::try_from(self.len).expect("a file fits in memory")];
        self.read(0, &mut all);
        all
    }
}

impl Image {
    /// Returns a file's contents, if it exists.
    #[must_use]
    pub fn read(&self, path: &str) -> Option<Vec<u8>> {
        self.files.get(path).map(Content::to_bytes)
    }

    /// Inserts a file, creating its parent directories.
    pub fn put(&mut self, path: &str, bytes: &[u8]) {
        self.dirs.extend(path.match_indices('/').map(|(at, _)| path[..at].to_owned()));
        self.files.insert(path.to_owned(), Content::from_bytes(bytes));
    }

    /// Returns the total size of all files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.values().map(|content| content.len).sum()
    }

    /// The tree's hash.
    #[must_use]
    pub fn hash(&self) -> u128 {
        let files = self.files.iter().map(|(path, content)| {
            let pages = content.pages.from(0).map(|(i, p)| page_term(i, page_hash(p.as_ref())));
            let sum = pages.fold(0u128, u128::wrapping_add);
            file_term(path_hash(path), sum, content.len)
        });
        let dirs = self.dirs.iter().map(|path| dir_term(path_hash(path)));
        let links = self.links.iter().map(|(path, target)| link_term(path_hash(path), target));
        files.chain(dirs).chain(links).fold(0, u128::wrapping_add)
    }
}

/// Builds a page from at most 512 bytes, padded with zeros. Returns `None` if all bytes are zero.
#[must_use]
pub fn page_of(bytes: &[u8]) -> Option<Page> {
    if bytes.iter().all(|b| *b == 0) {
        return None;
    }
    let mut page = [0; PAGE];
    page[..bytes.len()].copy_from_slice(bytes);
    Some(Arc::new(page))
}

/// A page's bytes, zeros for `None`.
#[must_use]
pub fn bytes_of(page: Option<&Page>) -> &[u8; PAGE] {
    page.map_or(&ZEROS, |p| p)
}

/// Returns the number of pages needed for `len` bytes.
pub(crate) fn pages_of(len: u64) -> usize {
    usize::try_from(len.div_ceil(PAGE as u64)).expect("a length fits in memory")
}

/// Hashes a page. A page of zeros hashes to 0, whether or not it is stored.
#[must_use]
pub fn page_hash(page: Option<&Page>) -> u128 {
    let Some(bytes) = page else { return 0 };
    let mut lanes = [K[0], K[1], K[2], K[3]];
    let mut any = 0;
    for block in bytes.as_chunks::<32>().0 {
        let word = |i: usize| u64::from_le_bytes(block[i * 8..i * 8 + 8].try_into().expect("eight bytes"));
        let words = [word(0), word(1), word(2), word(3)];
        any |= words[0] | words[1] | words[2] | words[3];
        // Each word enters two lanes under different keys, so that the two halves of the hash are
        // independent of one another.
        for i in 0..4 {
            lanes[i] = fold(lanes[i] ^ words[i], K[i] ^ words[(i + 1) % 4].rotate_left(17));
        }
    }
    if any == 0 {
        return 0;
    }
    let low = fold(lanes[0] ^ K[2], lanes[1] ^ K[3]) ^ lanes[2].rotate_left(29);
    let high = fold(lanes[2] ^ K[0], lanes[3] ^ K[1]) ^ lanes[0].rotate_left(31);
    mix(pair(high, low), 512)
}

/// Returns a page's contribution to its file's sum.
#[must_use]
pub fn page_term(index: usize, hash: u128) -> u128 {
    if hash == 0 { 0 } else { mix(hash, index as u64 + 1) }
}

/// Returns a file's contribution to the tree's hash, given its path hash, sum of page terms and length.
#[must_use]
pub fn file_term(path: u128, pages: u128, len: u64) -> u128 {
    mix(path.rotate_left(64) ^ mix(pages, len), K[3])
}

/// Returns a directory's contribution to the tree's hash.
#[must_use]
pub fn dir_term(path: u128) -> u128 {
    mix(path, K[2])
}

/// Returns a symbolic link's contribution to the tree's hash.
#[must_use]
pub fn link_term(path: u128, target: &str) -> u128 {
    mix(path.rotate_left(32) ^ path_hash(target), K[1])
}

/// The hash of a path.
#[must_use]
pub fn path_hash(path: &str) -> u128 {
    path_hash_from(u128::from(K[1]), path)
}

/// Extends the hash of a path prefix with the rest of the path.
#[must_use]
pub fn path_hash_from(start: u128, rest: &str) -> u128 {
    rest.as_bytes().iter().fold(start, |hash, byte| mix(hash, u64::from(*byte)))
}

/// Mixes a number into a hash.
#[must_use]
#[inline]
pub fn mix(hash: u128, number: u64) -> u128 {
    let (high, low) = halves(hash);
    let a = fold(low ^ number ^ K[0], high ^ K[1]);
    let b = fold(high.rotate_left(32) ^ number ^ K[2], low ^ K[3]);
    pair(a ^ low.rotate_left(23), b ^ high.rotate_left(41))
}

/// Odd constants with balanced bits (digits of pi).
const K: [u64; 4] =
    [0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7345, 0xa409_3822_299f_31d1, 0x082e_fa98_ec4e_6c89];

/// Returns the XOR of the two halves of the 128-bit product.
#[inline]
fn fold(a: u64, b: u64) -> u64 {
    let (high, low) = halves(u128::from(a) * u128::from(b));
    high ^ low
}

#[inline]
fn halves(n: u128) -> (u64, u64) {
    ((n >> 64) as u64, n as u64)
}

#[inline]
fn pair(high: u64, low: u64) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}
