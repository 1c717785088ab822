//! The files that a fault or a slip has changed. Each record holds only as long as the file still shows that change.

use crashcheck_core::image::bytes_of;
use seawall::vfs::mem::Content;

use super::census::Directory;

/// A file that a media fault has hit, or that was put back.
#[derive(Clone, Debug)]
pub struct DamagedFile {
    /// Its path within the store.
    pub name: String,
    /// Its contents before the fault, if it existed.
    pub before: Option<Content>,
    /// Its contents after the fault, unless it was deleted.
    pub after: Option<Content>,
}

impl DamagedFile {
    /// Whether a directory still has any part of the change. A resync or a checkpoint may have copied it there.
    #[must_use]
    pub fn is_in(&self, directory: &Directory) -> bool {
        let now = directory.files.get(&self.name);
        let (Some(before), Some(after), Some(now)) = (&self.before, &self.after, now) else {
            return now == self.after.as_ref();
        };
        let page = |content: &Content, number| content.pages.get(number).cloned().flatten();
        // The engine writes one repeated byte in place of a sector that it cannot read.
        let is_filled_in =
            |number| page(now, number).is_some_and(|bytes| bytes.iter().all(|byte| *byte == bytes[0]));
        // A mirror copies only the valid parts of a sector. The rest stays as it is, or as zeros in a file that it restores.
        let is_left_out = |number| {
            let pages = [before, after, now].map(|content| page(content, number));
            let [before, after, now] = pages.each_ref().map(|page| bytes_of(page.as_ref()));
            let is_zeroed = (0..before.len()).all(|at| before[at] == after[at] || now[at] == 0);
            let [before, after, now] = [before, after, now].map(|bytes| bytes.as_chunks::<8>().0);
            is_zeroed
                || (0..now.len()).any(|at| now[at] == after[at] && now[at] != before[at] && now[at] != [0; 8])
        };
        let is_kept = |number| {
            page(now, number) == page(after, number)
                || ((is_filled_in(number) || is_left_out(number))
                    && page(now, number) != page(before, number))
        };
        let is_cut = after.len < before.len && now.len < before.len;
        is_cut || now == after || before.pages.differing(&after.pages).into_iter().any(is_kept)
    }
}

/// A file from an earlier time, or from another past.
#[derive(Clone, Debug)]
pub struct OutdatedFile {
    /// Its path within the store.
    pub name: String,
    /// What was put back.
    pub content: Content,
    /// Whether an open has succeeded with it. A later one has no new reason to object.
    pub is_accepted: bool,
}
