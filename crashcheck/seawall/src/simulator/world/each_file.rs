//! Applies one fault or slip to each of a store's files in turn, on copies of the machine.
//!
//! A state that took many steps to reach then meets several faults, and the life goes on without any of them.

use super::{Flow, World};
use crate::simulator::step::{FileKind, Step};

/// The files that are tried, by kind and rank.
const FILES: [(FileKind, u8); 6] = [
    (FileKind::Segment, 0),
    (FileKind::Segment, 1),
    (FileKind::Segment, 2),
    (FileKind::Identity, 0),
    (FileKind::HighWater, 0),
    (FileKind::Snapshot, 0),
];

impl World {
    pub(super) fn on_each_file(&mut self, mut fault: Step) -> Flow {
        note!(self, "this hits each of several files, on copies of the machine");
        for target in FILES {
            if let Step::Corrupt { file, nth, .. } | Step::PutBackFile { file, nth, .. } = &mut fault {
                (*file, *nth) = target;
            }
            let copies = self.copies.clone();
            let recent = self.recent.clone();
            let check = |world: &mut Self| {
                (world.copies, world.recent) = (copies, recent);
                world.step(fault)?;
                if world.coverage.faults.is_empty() {
                    return Ok(());
                }
                world.running(Self::resync)?;
                world.running(Self::read_all)
            };
            self.suppose(
                self.machine.disk.after_kill(),
                || "suppose that the node is killed, and then:".into(),
                check,
            )?;
        }
        Ok(())
    }
}
