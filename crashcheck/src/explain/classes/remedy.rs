//! Chooses the advice for an update that no sync can make atomic, from how the update uses its file.

use std::ops::RangeInclusive;

use super::spans::is_removed_again;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::recording::parent;
use crashcheck_core::image::PAGE;
use crashcheck_core::trace::{Ino, Op, Step};

const REPLACE: &str = "write a temporary file and rename it, or make the reader detect a partial update";
const BOTH_NAMES: &str =
    "a rename between two directories can leave both names, so make recovery remove the old one";
const LEFTOVER: &str = "make recovery remove or ignore what a crash leaves under the temporary name";
const STALE: &str =
    "make recovery remove or ignore what is left over; for a lock, use flock, which a crash releases";
const ONE_RENAME: &str = "let a single rename complete it, or make recovery finish or undo the other steps";
const PAGES: &str = "first sync a copy of each page to a log of full pages or a doublewrite buffer, and restore it \
    from there during recovery";
const RECORDS: &str = "give each record a checksum, and discard an incomplete last record during recovery";
const ZEROS: &str =
    "the rest of the last block is zeroed apart from the size change, so accept zeros there during recovery";
/// A file that is shorter than two sectors is cheap to replace, however it is updated.
const SMALLEST_PAGED_FILE: u64 = 1024;

/// How to make the update that consists of these steps atomic.
pub(super) fn for_update(micro: &MicroTrace, steps: RangeInclusive<usize>) -> String {
    let cut = *steps.start();
    let mut point = CrashPoint::at(micro, cut);
    let before = point.state(&Loss { cut, ..Loss::default() });
    let len = |ino: Ino| before.body(ino).map_or(0, |body| body.len);
    let steps = &micro.steps[steps];
    if let [step @ Step { op: Op::SetLen { .. }, .. }] = steps
        && step.has_partial_blocks()
    {
        return ZEROS.to_owned();
    }
    let writes = || {
        steps.iter().filter_map(|step| match &step.op {
            Op::Write { ino, offset, data } => Some((*ino, *offset, data.len() as u64)),
            _ => None,
        })
    };
    // Whether the update leaves some of the file's old contents in place.
    let is_partial = |file: Ino| {
        let is_emptied =
            steps.iter().any(|step| matches!(step.op, Op::SetLen { ino, len: 0 } if ino == file));
        let inside = writes().filter(|(ino, ..)| *ino == file);
        let overwritten: u64 =
            inside.map(|(_, offset, size)| size.min(len(file).saturating_sub(offset))).sum();
        !is_emptied && overwritten < len(file)
    };
    let (first, last) = (steps.first().map(|step| &step.op), steps.last().map(|step| &step.op));
    // Writes between the ends may belong to unrelated files.
    let ends = [first, last].into_iter().filter_map(|op| match op? {
        Op::Write { ino, offset, data } if is_partial(*ino) => Some((*ino, *offset, data.len())),
        _ => None,
    });
    let ends: Vec<_> = ends.collect();
    let in_place =
        ends.iter().find(|(ino, offset, _)| *offset < len(*ino) && len(*ino) >= SMALLEST_PAGED_FILE);
    if let Some((ino, offset, size)) = in_place {
        let (page, start) = ((offset / PAGE as u64) as usize, (offset % PAGE as u64) as usize);
        let is_zero = |byte: &u8| *byte == 0;
        let was_unused =
            before.body(*ino).is_some_and(|body| body.bytes(page)[start..].iter().take(*size).all(is_zero));
        return if was_unused {
            format!("{PAGES}; if the file is a log, {RECORDS}")
        } else {
            PAGES.to_owned()
        };
    }
    let is_append = ends.len() == 2 && ends.iter().all(|(ino, offset, _)| *offset >= len(*ino));
    let advice = match (first, last) {
        _ if is_append => RECORDS,
        (Some(Op::Rename { from, to }), _) if steps.len() == 1 && parent(from) != parent(to) => BOTH_NAMES,
        (Some(Op::Create { path, .. } | Op::CreateDir { path }), _) if is_renamed_later(micro, cut, path) => {
            LEFTOVER
        }
        (Some(first), Some(last)) if is_removed_again(first, last) => STALE,
        _ if steps.iter().any(|step| matches!(step.op, Op::Rename { .. })) => ONE_RENAME,
        _ => REPLACE,
    };
    advice.to_owned()
}

fn is_renamed_later(micro: &MicroTrace, cut: usize, path: &str) -> bool {
    micro.steps[cut..].iter().any(|step| matches!(&step.op, Op::Rename { from, .. } if from == path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::Trace;

    #[test]
    fn the_advice_fits_the_way_in_which_the_file_is_written() {
        let write = |offset, len| Op::Write { ino: Ino(0), offset, data: vec![1; len].into() };
        let check = |len: usize, update: &[Op], expected: &str| {
            let start = [Op::Create { path: "f".to_owned(), ino: Ino(0) }, write(0, len)];
            let steps = start.iter().chain(update).cloned().map(Step::from).collect();
            let micro =
                MicroTrace::new(&Trace { steps, ..Trace::default() }, Profile::PosixStrict, Unit::Sector);
            assert_eq!(for_update(&micro, 2..=update.len() + 1), expected, "{len}");
        };
        check(16384, &[write(4096, 4096)], PAGES);
        check(16384, &[write(0, 4096)], PAGES);
        check(16384, &[write(0, 4096), write(16384, 4096)], PAGES);
        check(16384, &[write(16384, 100)], RECORDS);
        check(16384, &[write(0, 16384)], REPLACE);
        check(16384, &[write(0, 8192), write(8192, 8192)], REPLACE);
        check(16384, &[Op::SetLen { ino: Ino(0), len: 0 }, write(0, 100)], REPLACE);
        check(100, &[write(10, 10)], REPLACE);
        let create = |path: &str| Op::Create { path: path.to_owned(), ino: Ino(1) };
        let rename = |from: &str, to: &str| Op::Rename { from: from.to_owned(), to: to.to_owned() };
        check(100, &[create("f.lock"), rename("f.lock", "f")], LEFTOVER);
        check(100, &[create("lock"), rename("f", "g"), Op::Remove { path: "lock".to_owned() }], STALE);
        check(100, &[rename("f", "old"), create("tmp"), rename("tmp", "f")], ONE_RENAME);
    }
}
