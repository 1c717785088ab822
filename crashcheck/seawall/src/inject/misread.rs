//! Injects a read that returns wrong bytes although the disk is intact.
//!
//! Like a page cache, it keeps returning those bytes until they are evicted or overwritten.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use seawall::vfs::mem::Image;

thread_local! {
    static READS: RefCell<Option<Reads>> = const { RefCell::new(None) };
}

/// One wrong read.
#[derive(Clone, Debug)]
pub struct Misread {
    /// Its number.
    pub read: usize,
    /// Which of its bytes are wrong.
    pub bytes: Range<usize>,
    /// What replaces them.
    pub harm: Harm,
}

/// What a bad read returns instead of the real data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// Zeros.
    Zeros,
    /// The previous contents of the same location.
    Older,
    /// The contents of the next sector.
    Elsewhere,
    /// The real data with one bit flipped.
    Bit,
}

/// The disk images that wrong bytes are taken from.
#[derive(Clone, Debug)]
pub struct Source {
    /// The current image.
    pub now: Image,
    /// An earlier image.
    pub older: Image,
}

/// The reads so far, and the wrong bytes in the simulated cache by file offset.
#[derive(Default)]
struct Reads {
    lengths: Vec<usize>,
    misread: Option<(Misread, Source)>,
    file: String,
    wrong: BTreeMap<u64, u8>,
}

/// Runs `f` with an optional bad read in this thread, and also returns the length of each read.
pub fn with_misread<T>(misread: Option<(Misread, Source)>, f: impl FnOnce() -> T) -> (T, Vec<usize>) {
    READS.set(Some(Reads { misread, ..Reads::default() }));
    let result = f();
    (result, READS.take().unwrap_or_default().lengths)
}

/// Records a read, and applies any wrong bytes to its result.
pub(super) fn give(file: &str, offset: u64, bytes: &mut [u8]) {
    READS.with_borrow_mut(|reads| {
        let Some(reads) = reads else { return };
        let number = reads.lengths.len();
        reads.lengths.push(bytes.len());
        if let Some((misread, source)) = reads.misread.take_if(|(misread, _)| misread.read == number) {
            let wrong = harmed(&misread, &source, file, offset, bytes);
            let changed = (offset..).zip(wrong).zip(&*bytes).filter(|((_, wrong), right)| wrong != *right);
            reads.wrong = changed.map(|(wrong, _)| wrong).collect();
            file.clone_into(&mut reads.file);
        }
        if reads.file == file {
            for (at, byte) in reads.wrong.range(offset..offset + bytes.len() as u64) {
                bytes[usize::try_from(at - offset).expect("within the read")] = *byte;
            }
        }
    });
}

/// Returns the corrupted version of a read's bytes.
fn harmed(misread: &Misread, source: &Source, file: &str, offset: u64, bytes: &[u8]) -> Vec<u8> {
    let mut harmed = bytes.to_vec();
    let Some(part) = harmed.get_mut(misread.bytes.clone()) else { return harmed };
    let from = |image: &Image, part: &mut [u8], further: u64| {
        part.fill(0);
        if let Some(content) = image.files.get(file) {
            content.read(offset + misread.bytes.start as u64 + further, part);
        }
    };
    match misread.harm {
        Harm::Zeros => part.fill(0),
        Harm::Older => from(&source.older, part, 0),
        Harm::Elsewhere => from(&source.now, part, seawall::vfs::mem::PAGE as u64),
        Harm::Bit => part[misread.bytes.len() / 2] ^= 0x10,
    }
    harmed
}

/// Clears the wrong bytes in a range that was evicted or overwritten.
pub(super) fn forget(file: &str, offset: u64, len: u64) {
    READS.with_borrow_mut(|reads| {
        if let Some(reads) = reads.as_mut().filter(|reads| reads.file == file) {
            reads.wrong.retain(|at, _| !(offset..offset.saturating_add(len)).contains(at));
        }
    });
}
