//! Probes segments that are pinned until they are archived (P42).
//!
//! No record between two backups may be lost, even across crashes, and pins must never cause a write to be refused. The
//! archive here is in memory. `seawall-archive` has its own tests.

use crashcheck_core::disk::Disk;
use crashcheck_core::image::Content;
use seawall::backup::{Backup, BackupFile, Bookmark, Continuity};
use seawall::vfs::read_exact_at;
use seawall::{Error, Side};
use seawall_format::segment::parse_name;

use super::{Fork, Origin};
use crate::crash_states::crashes;
use crate::restored::restores;
use crate::simulator::config::Setting;
use crate::simulator::step::{Job, Step};
use crate::violation::{Judged, ensure, holds, must};

/// Copies a backup into memory and reports it to the store as archived.
fn archive(fork: &Fork) -> Judged<(Backup, Bookmark)> {
    let backup = fork.backup()?;
    let keep = |(path, file): (&String, &BackupFile)| {
        let mut bytes = vec![0; file.bytes() as usize];
        must(path, read_exact_at(file, &mut bytes, 0))?;
        let content = Content::from_bytes(&bytes);
        Ok((path.clone(), BackupFile::new(file.bytes(), move |out, at| Ok(_ = content.read(at, out)))))
    };
    let kept = must("files", Backup::from_files(backup.files().iter().map(keep).collect::<Judged<_>>()?))?;
    let bookmark = must("bookmark", backup.bookmark())?;
    fork.engine().mark_archived(&bookmark);
    Ok((kept, bookmark))
}

fn continues(backup: &Backup, earlier: &Bookmark, expected: Continuity) -> Judged {
    let found = must("since", backup.since(earlier))?;
    ensure(found == expected, "P42", || format!("at {}: {found:?}, not {expected:?}", backup.position()))
}

pub(super) fn rewound(origin: &Origin<'_>, every: usize) -> Judged<u64> {
    let mut fork = origin.with(Setting::PinAll).fork()?;
    let (mut earlier, mut bookmark) = archive(&fork)?;
    let mut from = 0;
    while fork.advance(every)? {
        must("maintain", fork.engine().maintain())?;
        let (later, next) = archive(&fork)?;
        continues(&later, &bookmark, Continuity::Unbroken)?;
        let Fork { states, positions, .. } = &fork;
        let to = states.len() - 1;
        let snapshots = |n: usize| states[n].groups.values().filter_map(|group| group.snapshot.as_ref());
        let is_archived = |snapshot| snapshots(from).chain(snapshots(to)).any(|it| it == snapshot);
        for n in (from..=to).filter(|n| positions[*n] > positions[from]) {
            continues(&earlier, &next, Continuity::Diverged)?;
            match later.rewind(positions[n], &bookmark, earlier.files()) {
                Err(Error::NotInBackup { .. }) if !snapshots(n).all(is_archived) => {}
                rewound => restores(&must(&format!("back to operation {n}"), rewound)?, &states[n])?,
            }
        }
        (earlier, bookmark, from) = (later, next, to);
    }
    Ok(from as u64)
}

pub(super) fn crashed(origin: &Origin<'_>, operations: usize) -> Judged<u64> {
    let mut fork = origin.with(Setting::PinAll).fork()?;
    let disk = fork.disk();
    let paths = fork.paths();
    let (_, bookmark) = archive(&fork)?;
    disk.record();
    for _ in 0..operations {
        if fork.advance(1)? {
            disk.mark(0);
        }
    }
    let states = &fork.states;
    crashes(&disk, &|image, marks| {
        let unopened =
            must("backup", Backup::of_vfs(paths.volume(&Disk::from_image(image.clone()), Side::First)))?;
        let engine = paths.recover(&Disk::from_image(image))?;
        let state = holds(&engine, &states[marks..states.len().min(marks + 2)], "P1", "the store")?;
        let opened = must("backup", engine.backup())?;
        continues(&opened, &must("bookmark", unopened.bookmark())?, Continuity::Unbroken)?;
        for backup in [unopened, opened] {
            continues(&backup, &bookmark, Continuity::Unbroken)?;
            restores(&backup, &state)?;
        }
        Ok(())
    })
}

pub(super) fn bounded(origin: &Origin<'_>) -> Judged<u64> {
    // The two stores would choose different segments to rewrite.
    let is_rewrite = |step: &Step| matches!(step, Step::Run(Job::Rewrite) | Step::Overlap(Job::Rewrite));
    if origin.past.iter().any(is_rewrite) {
        return Ok(0);
    }
    let mut pinned = origin.with(Setting::PinTwo).fork()?;
    let mut free = origin.fork()?;
    pinned.steps.retain(|step| !is_rewrite(step));
    free.steps = pinned.steps.clone();
    let (_, bookmark) = archive(&pinned)?;
    let ids = |fork: &Fork| Vec::from_iter(fork.image().files.keys().filter_map(|it| parse_name(it)));
    let mut unarchived = Vec::from_iter(ids(&pinned).pop());
    while pinned.advance(1)? && free.advance(1)? {
        let newest = unarchived.last().copied();
        unarchived.extend(ids(&pinned).into_iter().filter(|id| Some(*id) > newest));
        let segments =
            |it: &Fork| must("maintain", it.engine().maintain()).map(|()| it.engine().status().segments);
        let with = segments(&pinned)?;
        let without = segments(&free)?;
        ensure(with <= without + 2, "P42", || format!("{with} segments with 2 pins, and {without} without"))?;
    }
    let expected = if ids(&pinned).ends_with(&unarchived) { Continuity::Unbroken } else { Continuity::Gap };
    let (backup, _) = archive(&pinned)?;
    continues(&backup, &bookmark, expected)?;
    restores(&backup, pinned.state()).map(|()| pinned.states.len() as u64)
}

/// Checks that votes succeed on a full disk under both kinds of pin, and across restarts (P17).
pub(super) fn full(origin: &Origin<'_>) -> Judged<u64> {
    const VOTE: Step = Step::Elect { group: 0, same_term: false, replaced: 0, entries: 0 };
    let mut fork = origin.with(Setting::PinAll).fork()?;
    if fork.state().groups.is_empty() {
        return Ok(0);
    }
    let _held = fork.backup()?;
    fork.disk().set_capacity(Some(0));
    fork.steps = [vec![VOTE; 60], [Step::Close, Step::Kill].repeat(10), vec![VOTE]].concat().into();
    fork.advance(usize::MAX).map(|_| fork.states.len() as u64)
}
