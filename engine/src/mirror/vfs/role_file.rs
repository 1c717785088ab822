//! Reads and writes a member's `MIRROR` file, which holds its role record (the badge) and its lock.
//!
//! The older or invalid slot is written and synced first, so no sequence of crashes destroys both.

use std::io;

use seawall_format::layout::Field;
use seawall_format::mirror::{Badge, SLOTS, SlotBytes};

use crate::vfs::bad_sectors::remap;
use crate::vfs::write::write_all_at;
use crate::vfs::{DynFile, File, read_checked, read_or_fill};

fn slots(file: &impl File) -> io::Result<[Option<Badge>; 2]> {
    let [first, second] = SLOTS.map(|at| {
        read_checked(file, at..at + SlotBytes::LEN as u64, &mut Vec::new(), Option::is_some, || {
            let mut raw = [0; SlotBytes::LEN];
            match read_or_fill(file, &mut raw, at) {
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
                read => read.map(|()| Badge::decode(&raw)),
            }
        })
    });
    Ok([first?, second?])
}

/// The valid badge with the highest generation; `None` if neither slot is valid.
pub(crate) fn read(file: &impl File) -> io::Result<Option<Badge>> {
    Ok(slots(file)?.into_iter().flatten().max_by_key(|badge| badge.generation))
}

/// Whether both slots are valid and equal, past the page cache.
pub(super) fn is_intact(file: &impl File) -> io::Result<bool> {
    file.forget(0, file.len()?);
    Ok(matches!(slots(file)?, [Some(first), Some(second)] if first == second))
}

/// Writes both slots. Durable on return.
pub(crate) fn write(file: &DynFile, badge: &Badge) -> io::Result<()> {
    let [first, second] = slots(file)?.map(|slot| slot.map(|badge| badge.generation));
    if first.is_none() || second.is_none() {
        remap(file, 0..u64::MAX)?;
    }
    let order = if second < first { [SLOTS[1], SLOTS[0]] } else { SLOTS };
    order
        .into_iter()
        .try_for_each(|at| write_all_at(file, &badge.encode(), at).and_then(|()| file.sync_data()))
}
