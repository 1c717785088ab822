//! Tests segments that are pinned until they are archived (P42).
//!
//! No record between two backups may be lost, even across crashes, and pins must never cause a write to be refused. The
//! archive here is in memory. `seawall-archive` has its own tests.

use seawall::backup::{Backup, BackupFile, Bookmark, Continuity};
use seawall::vfs::mem::{Content, MemVfs};
use seawall::vfs::read_exact_at;
use seawall::{Error, Vote};

use super::workload::{GROUP, OPERATIONS, PAST, Workload, open};
use crate::crash_states::crashes;
use crate::inject::FaultyVfs;
use crate::restored::restores;
use crate::violation::{Judged, ensure, holds, must};

/// More segments than the workload creates.
const ALL: u32 = 1_000;

/// Copies a backup into memory and reports it to the store as archived.
fn archive(life: &Workload) -> Judged<(Backup, Bookmark)> {
    let backup = must("backup", life.engine().backup())?;
    let keep = |(path, file): (&String, &BackupFile)| {
        let mut bytes = vec![0; usize::try_from(file.bytes()).expect("small")];
        must(path, read_exact_at(file, &mut bytes, 0))?;
        let content = Content::from_bytes(&bytes);
        Ok((path.clone(), BackupFile::new(file.bytes(), move |out, at| Ok(_ = content.read(at, out)))))
    };
    let kept = must("files", Backup::from_files(backup.files().iter().map(keep).collect::<Judged<_>>()?))?;
    let bookmark = must("bookmark", backup.bookmark())?;
    life.engine().mark_archived(&bookmark);
    Ok((kept, bookmark))
}

fn stands(backup: &Backup, earlier: &Bookmark, expected: Continuity) -> Judged {
    let found = must("since", backup.since(earlier))?;
    ensure(found == expected, "P42", || format!("at {}: {found:?}, not {expected:?}", backup.position()))
}

pub(super) fn rewound(every: usize) -> Judged<u64> {
    let (mut life, (positions, states)) = (Workload::new(ALL)?, &*PAST);
    let snapshot = |n: usize| states[n].groups.get(&GROUP).and_then(|group| group.snapshot.clone());
    let (mut earlier, mut bookmark) = archive(&life)?;
    for from in (0..OPERATIONS).step_by(every) {
        let to = OPERATIONS.min(from + every);
        life.run_to(to)?;
        must("maintain", life.engine().maintain())?;
        let (later, next) = archive(&life)?;
        stands(&later, &bookmark, Continuity::Unbroken)?;
        for n in (from..=to).filter(|n| positions[*n] > positions[from]) {
            stands(&earlier, &next, Continuity::Diverged)?;
            match later.rewind(positions[n], &bookmark, earlier.files()) {
                Err(Error::NotInBackup { .. }) if ![snapshot(from), snapshot(to)].contains(&snapshot(n)) => {}
                rewound => restores(&must(&format!("back to operation {n}"), rewound)?, &states[n])?,
            }
        }
        (earlier, bookmark) = (later, next);
    }
    Ok(OPERATIONS as u64)
}

pub(super) fn crashed(operation: usize) -> Judged<u64> {
    let mut life = Workload::new(ALL)?;
    life.run_to(operation - operation % 6)?;
    let (_, bookmark) = archive(&life)?;
    life.run_to(operation)?;
    life.disk.record();
    life.run_to(operation + 1)?;
    life.disk.mark(0);
    crashes(&life.disk, &|image, marks| {
        let unopened = must("backup", Backup::of_vfs(FaultyVfs(MemVfs::from_image(image.clone()))))?;
        let engine = open(&MemVfs::from_image(image), ALL)?;
        let state = holds(&engine, &PAST.1[operation + marks..=operation + 1], "P1", "the store")?;
        let opened = must("backup", engine.backup())?;
        stands(&opened, &must("bookmark", unopened.bookmark())?, Continuity::Unbroken)?;
        for backup in [unopened, opened] {
            stands(&backup, &bookmark, Continuity::Unbroken)?;
            restores(&backup, &state)?;
        }
        Ok(())
    })
}

pub(super) fn bounded() -> Judged<u64> {
    let (mut pinned, mut free) = (Workload::new(2)?, Workload::new(0)?);
    // Skip rewrites, because the two stores would choose different segments.
    (pinned.skips, free.skips) = (b"m", b"m");
    let (_, bookmark) = archive(&pinned)?;
    for n in 1..=OPERATIONS {
        let segments = |life: &mut Workload| {
            life.run_to(n)?;
            must("maintain", life.engine().maintain()).map(|()| life.engine().status().segments)
        };
        let (with, without) = (segments(&mut pinned)?, segments(&mut free)?);
        ensure(with <= without + 2, "P42", || format!("{with} segments with 2 pins, and {without} without"))?;
    }
    let (backup, _) = archive(&pinned)?;
    stands(&backup, &bookmark, Continuity::Gap)?;
    restores(&backup, &PAST.1[OPERATIONS]).map(|()| OPERATIONS as u64)
}

/// Checks that votes succeed on a full disk under both kinds of pin, and across restarts (P17).
pub(super) fn full() -> Judged<u64> {
    let mut life = Workload::new(ALL)?;
    life.run_to(4)?;
    let _held = must("backup", life.engine().backup())?;
    life.disk.set_capacity(Some(0));
    for term in 100..160 {
        must("a vote on a full disk", life.engine().save_vote(GROUP, Vote::new(term, 0, [])))?;
    }
    (0..20).try_for_each(|n| life.restart(n % 2 == 0))?;
    must("a vote after restarts", life.engine().save_vote(GROUP, Vote::new(200, 0, []))).map(|()| 81)
}
