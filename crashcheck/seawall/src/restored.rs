//! Checks what a checkpoint or a restored store holds (P41), and whether a node may start from it (P42).

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{Image, MemVfs};
use seawall::{Engine, Error, Position, Store};
use seawall_testkit::model::State;
use seawall_testkit::observe::observe;

use crate::difference::difference;
use crate::inject::FaultyVfs;
use crate::options::{create_options, open};
use crate::violation::{Judged, ensure, holds, must};

/// Writes a backup to `disk`, with this thread's injected fault.
pub(crate) fn write(backup: &Backup, disk: &MemVfs, purpose: Purpose) -> seawall::Result<Position> {
    backup.write_in(&FaultyVfs(disk.clone()), purpose, &|_, _| ())
}

/// Writes a backup and checks that it holds `state`.
pub(crate) fn restores(backup: &Backup, state: &State) -> Judged {
    restores_for(Purpose::Original, backup, state)
}

/// Like [`restores`], for any purpose.
pub(crate) fn restores_for(purpose: Purpose, backup: &Backup, state: &State) -> Judged {
    let disk = MemVfs::new();
    must("write", write(backup, &disk, purpose))?;
    judge(disk.image(), purpose, state, true)
}

/// Returns the part of a state that a replacement node keeps.
pub(crate) fn committed(state: &State) -> State {
    let mut state = state.clone();
    for group in state.groups.values_mut() {
        (group.incarnation, group.vote) = (None, None);
        group.records.retain(|key, _| key.starts_with(b"seawall/openraft/"));
        if let Some(snapshot) = &mut group.snapshot {
            (group.purged, group.first, snapshot.digest) = (snapshot.id, snapshot.id.index.next(), None);
            // A snapshot holds only committed entries, even if the stored commit index lags behind it.
            group.commit = group.commit.max(snapshot.id.index);
        }
        group.entries.retain(|index, _| (group.first..=group.commit).contains(index));
        group.last = group.entries.values().last().map_or(group.purged, |entry| entry.id);
    }
    state
}

/// Checks that a backup's destination holds `state`. Unless `is_done`, it may instead be recognisably incomplete.
pub(crate) fn judge(image: Image, purpose: Purpose, state: &State, is_done: bool) -> Judged {
    let is_empty = image.files.is_empty();
    let disk = MemVfs::from_image(image);
    let (store, report) = match Store::open_read_only_in(FaultyVfs(disk.clone())) {
        Err(Error::CreationIncomplete) if !is_done => return Ok(()),
        Err(Error::NotAStore { .. }) if !is_done && is_empty => return Ok(()),
        looked => must("open read-only", looked)?,
    };
    ensure(!report.is_alarm(), "P41", || format!("a read-only open reports {report}"))?;
    let exact = std::slice::from_ref(state);
    match purpose {
        Purpose::Checkpoint => {
            let is_refused = matches!(open(&disk), Err(Error::IsBackup));
            ensure(is_refused, "P42", || "a node starts from a checkpoint".into())?;
            holds(&store, exact, "P41", "the checkpoint").map(drop)
        }
        Purpose::Original => {
            holds(&open_without_alarm(&disk)?, exact, "P41", "the copy")?;
            holds(&open_without_alarm(&disk)?, exact, "P41", "the copy, opened again").map(drop)
        }
        Purpose::Replacement => {
            let is_new = store.is_replacement() && Some(store.identity().store) != create_options(512).seed;
            ensure(is_new, "P42", || "the store is no replacement with tokens of its own".into())?;
            let seen = must("read", observe(&open_without_alarm(&disk)?))?;
            let kept = committed(state);
            ensure(kept.admits(&seen), "P42", || difference(&[kept], &seen))
        }
    }
}

pub(crate) fn open_without_alarm(disk: &MemVfs) -> Judged<Engine<FaultyVfs>> {
    let (engine, report) = must("open", open(disk))?;
    must("open", if report.is_alarm() { Err(report) } else { Ok(engine) })
}
