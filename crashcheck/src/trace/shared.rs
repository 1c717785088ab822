//! Hands a recording to the workers in a sealed in-memory file, which each of them maps read-only.
//!
//! Most blocks of a large directory are the same in every state, because no step changes them. They stay in the mapping,
//! so all workers share one copy and none of them decodes or hashes it. A worker's own [`Recording`] has holes in their
//! place, and it has the same micro-operations as the whole one. The file holds these blocks, then a postcard-encoded
//! index with the rest of the recording, then the index's offset.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, ensure};
use memmap2::Mmap;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, fcntl_get_seals, memfd_create};

use crate::trace::location::MemoryFile;
use crate::trace::recording::Recording;
use crashcheck_core::image::{Content, PAGE, bytes_of};
use crashcheck_core::trace::{Ino, Op, Trace};

/// The largest unit into which a write is split.
const BLOCK: u64 = 4096;
const PAGES_IN_BLOCK: usize = BLOCK as usize / PAGE;
const SEALS: SealFlags = SealFlags::WRITE.union(SealFlags::SHRINK).union(SealFlags::GROW);

/// For each file, its runs of constant blocks in ascending order: the offset in that file, and the bytes in the mapping.
type Runs = BTreeMap<Ino, Vec<(u64, Range<usize>)>>;

/// The blocks that are the same in every state.
#[derive(Debug)]
pub(crate) struct Constant {
    map: Mmap,
    runs: Runs,
}

impl Constant {
    /// The offset and bytes of each run in a file, in ascending order.
    pub(crate) fn of(&self, ino: Ino) -> impl Iterator<Item = (u64, &[u8])> {
        self.runs.get(&ino).into_iter().flatten().map(|(at, bytes)| (*at, &self.map[bytes.clone()]))
    }
}

/// The ranges of blocks in each file that some step may change, sorted by their start.
fn changing(trace: &Trace) -> BTreeMap<Ino, Vec<Range<u64>>> {
    let mut all: BTreeMap<Ino, Vec<Range<u64>>> = BTreeMap::new();
    for step in &trace.steps {
        let (ino, offset, len) = match &step.op {
            Op::Write { ino, offset, data } => (ino, offset, data.len() as u64),
            Op::Zero { ino, offset, len } => (ino, offset, *len),
            Op::SetLen { ino, len } => (ino, len, u64::MAX),
            _ => continue,
        };
        all.entry(*ino).or_default().push(offset / BLOCK..offset.saturating_add(len).div_ceil(BLOCK));
    }
    all.values_mut().for_each(|ranges| ranges.sort_unstable_by_key(|range| range.start));
    all
}

/// Splits a file into its whole blocks with data that are outside `changing`, and the rest.
fn split(content: &Content, mut changing: &[Range<u64>]) -> (BTreeSet<usize>, Content) {
    let (mut constant, mut rest) = (BTreeSet::new(), Content { len: content.len, ..Content::default() });
    for (index, page) in content.pages.from(0) {
        let block = (index / PAGES_IN_BLOCK) as u64;
        changing = &changing[changing.iter().take_while(|range| range.end <= block).count()..];
        if block >= content.len / BLOCK || changing.first().is_some_and(|range| range.start <= block) {
            rest.pages.set(index, page.clone());
        } else {
            constant.insert(index / PAGES_IN_BLOCK);
        }
    }
    (constant, rest)
}

/// Writes the file for the workers. With `whole`, their recordings keep all data.
pub(crate) fn share(recording: &Recording, whole: bool) -> anyhow::Result<MemoryFile> {
    let file = File::from(memfd_create("crashcheck", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    let (mut out, mut written) = (BufWriter::with_capacity(1 << 17, &file), 0);
    let (mut rest, mut runs, changing) = (recording.clone(), Runs::new(), changing(&recording.trace));
    let mut stripped: BTreeMap<Ino, Content> = BTreeMap::new();
    for (path, content) in rest.trace.initial.files.iter_mut().filter(|_| !whole) {
        let ino = recording.trace.inos[path];
        if let Entry::Vacant(first) = stripped.entry(ino) {
            let (constant, others) = split(content, changing.get(&ino).map_or(&[], Vec::as_slice));
            for blocks in Vec::from_iter(constant).chunk_by(|one, next| one + 1 == *next) {
                let pages = blocks[0] * PAGES_IN_BLOCK..(blocks[0] + blocks.len()) * PAGES_IN_BLOCK;
                let bytes = written..written + pages.len() * PAGE;
                written = bytes.end;
                runs.entry(ino).or_default().push((blocks[0] as u64 * BLOCK, bytes));
                for index in pages {
                    out.write_all(bytes_of(content.pages.get(index).and_then(Option::as_ref)))?;
                }
            }
            first.insert(others);
        }
        content.clone_from(&stripped[&ino]);
    }
    out.write_all(&postcard::to_vec(&(&rest, &rest.metadata, rest.origin.here, &runs))?)?;
    out.write_all(&written.to_ne_bytes())?;
    out.flush()?;
    drop(out);
    fcntl_add_seals(&file, SEALS)?;
    Ok(file.into())
}

/// Maps a file that [`share`] wrote.
pub(crate) fn open(path: &Path) -> anyhow::Result<(Recording, Constant)> {
    let file = File::open(path).with_context(|| path.display().to_string())?;
    ensure!(
        fcntl_get_seals(&file).is_ok_and(|seals| seals.contains(SEALS)),
        "a worker's recording is not sealed"
    );
    #[expect(unsafe_code, reason = "mapping a file is unsafe because the file could change")]
    // SAFETY: the seals, which cannot be removed, stop every process from changing the file's bytes or length.
    let map = unsafe { Mmap::map(&file) }?;
    let (front, offset) = map.split_last_chunk().context("a worker's recording is empty")?;
    let index = front.get(usize::from_ne_bytes(*offset)..).context("a worker's recording has no index")?;
    let (mut recording, metadata, here, runs): (Recording, _, _, _) = postcard::from_bytes(index)?;
    (recording.metadata, recording.origin.here) = (metadata, here);
    Ok((recording, Constant { map, runs }))
}
