//! The `backup` step, which holds a backup while the store keeps changing.
//!
//! The backup must restore to the state at its position (P41), and a later backup to each state between the two (P42).
//! The scoreboard's "backups" row covers crashes of the destination.

use seawall::backup::Continuity;
use seawall::{Error, MergePolicy, Position};

use super::App;
use crate::observe::observe;
use crate::oracle::State;
use crate::restored::restores;
use crate::step::{Kind, Step};
use crate::violation::{Judged, must};

/// Steps that modify the files that a backup needs.
const MEANWHILE: [Kind; 8] = [
    Kind::Batch,
    Kind::Overwrite,
    Kind::CompactOwned,
    Kind::Install,
    Kind::Group,
    Kind::Rotate,
    Kind::Scatter,
    Kind::Maintain,
];

impl App {
    pub(super) fn back_up(&mut self, salt: u8) {
        if self.works()
            && !self.is_damaged()
            && let Err(wrong) = self.during_backup(salt)
        {
            self.wrong.push(wrong);
        }
    }

    fn during_backup(&mut self, salt: u8) -> Judged {
        let (first, mut past) = (must("backup", self.engine().backup())?, vec![self.now()?]);
        let bookmark = must("bookmark", first.bookmark())?;
        for choice in [salt, salt >> 3] {
            self.step(Step::new(MEANWHILE[usize::from(choice) % MEANWHILE.len()], salt));
            past.push(self.now()?);
        }
        if salt & 64 != 0 {
            must("merge", self.engine().merge(&MergePolicy::EAGER))?;
        }
        restores(&first, &past[0].1)?;
        let second = must("backup", self.engine().backup())?;
        restores(&second, &past[2].1)?;
        // No archive pins the segments written after the first backup, so there may be a gap.
        if must("since", second.since(&bookmark))? != Continuity::Unbroken || past[1].0 == past[0].0 {
            return Ok(());
        }
        match second.rewind(past[1].0, &bookmark, first.files()) {
            Err(Error::NotInBackup { .. }) if has_passing_snapshot(&past) => Ok(()),
            rewound => restores(&must("rewind", rewound)?, &past[1].1),
        }
    }

    fn now(&self) -> Judged<(Position, State)> {
        Ok((self.engine().status().durable, must("read", observe(self.engine()))?))
    }
}

/// Returns whether the second of three states has a snapshot that neither of the others has.
fn has_passing_snapshot(past: &[(Position, State)]) -> bool {
    let snapshot = |n: usize, id| past[n].1.groups.get(id).and_then(|group| group.snapshot.as_ref());
    past[1].1.groups.keys().any(|id| ![None, snapshot(0, id), snapshot(2, id)].contains(&snapshot(1, id)))
}
