//! Checks that corruption costs no more than it destroyed (P44).
//!
//! Each case damages a `fixture` with known contents, and `layout` works out from the intact bytes what that destroys.
//! `judge` then does what a node would: open, scrub, repair from a peer and, if the open is refused, catch up.

use std::ops::Range;

use seawall::vfs::mem::{Image, MemVfs, PAGE};

use crate::images::{changed, flip_bit};
use crate::panics::quiet_result;

mod fixture;
mod judge;
mod layout;

pub use fixture::{Ending, Fixture, Writer};
pub use judge::{Failure, Outcome};

const SECTOR: u64 = 4096;

/// What happens to the damaged bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// They read as zeros.
    Zeroed,
    /// They read as unrelated data.
    Overwritten,
    /// Reading them fails.
    Unreadable,
    /// This bit of one byte is flipped.
    Bit(u8),
}

/// Damage to adjacent bytes of one file.
#[derive(Clone, Debug)]
pub struct Damage {
    file: String,
    bytes: Range<u64>,
    fault: Fault,
}

impl Damage {
    /// What happens to the bytes.
    #[must_use]
    pub fn fault(&self) -> Fault {
        self.fault
    }

    fn hits(&self, file: &str, bytes: &Range<u64>) -> bool {
        self.file == file && self.bytes.start < bytes.end && bytes.start < self.bytes.end
    }

    /// The damaged image. Unreadable bytes appear as overwritten.
    fn on(&self, image: &Image) -> Image {
        changed(image, &self.file, |content| match self.fault {
            Fault::Bit(bit) => flip_bit(content, 8 * self.bytes.start + u64::from(bit)),
            _ => {
                let byte = |at: u64| if self.fault == Fault::Zeroed { 0 } else { (at % 251) as u8 | 1 };
                content.write(self.bytes.start, &self.bytes.clone().map(byte).collect::<Vec<_>>());
            }
        })
    }

    fn disk(&self, image: &Image) -> MemVfs {
        let disk = MemVfs::from_image(self.on(image));
        for at in self.bytes.clone().step_by(SECTOR as usize).filter(|_| self.fault == Fault::Unreadable) {
            disk.add_bad_sector(&self.file, at).expect("a file of the image");
        }
        disk
    }
}

impl Fixture {
    /// The offsets of the pages that are not all zeros.
    fn used_pages(&self) -> impl Iterator<Item = (&String, u64, u64)> {
        self.image.files.iter().flat_map(|(file, content)| {
            content.pages.from(0).map(move |(page, _)| (file, (page * PAGE) as u64, content.len))
        })
    }

    /// Each fault on `count` sectors, starting at each used sector.
    #[must_use]
    pub fn sector_damage(&self, count: u64) -> Vec<Damage> {
        let mut starts: Vec<_> =
            self.used_pages().map(|(file, at, len)| (file, at / SECTOR * SECTOR, len)).collect();
        starts.dedup();
        let with_faults = |(file, at, len): (&String, u64, u64)| {
            let bytes = at..len.min(at + count * SECTOR);
            [Fault::Zeroed, Fault::Overwritten, Fault::Unreadable].map(|fault| Damage {
                file: file.clone(),
                bytes: bytes.clone(),
                fault,
            })
        };
        // Appends of less than a sector cannot make the disk remap it, so they fail like any other write.
        let fails_appends = |it: &Damage| {
            self.has_small_units && it.fault == Fault::Unreadable && it.file.starts_with("spare-")
        };
        starts.into_iter().flat_map(with_faults).filter(|damage| !fails_appends(damage)).collect()
    }

    /// Each bit of each used page, flipped.
    pub fn bit_damage(&self) -> impl Iterator<Item = Damage> {
        self.used_pages().flat_map(|(file, start, len)| {
            let bits = (start..len.min(start + PAGE as u64)).flat_map(|at| (0..8).map(move |bit| (at, bit)));
            bits.map(|(at, bit)| Damage { file: file.clone(), bytes: at..at + 1, fault: Fault::Bit(bit) })
        })
    }

    /// Damages a copy of the store and brings it back.
    ///
    /// # Errors
    /// If that returns wrong data, costs more than the damage explains, or panics.
    pub fn check(&self, damage: &Damage) -> Result<Outcome, Failure> {
        self.described(damage, || judge::Case::new(self, damage).recover(&damage.disk(&self.image)))
    }

    /// Like [`Fixture::check`], with a power loss at each step of the recovery and the repair. Returns the number of states.
    ///
    /// # Errors
    /// As [`Fixture::check`].
    pub fn check_crashes(&self, damage: &Damage) -> Result<u64, Failure> {
        self.described(damage, || {
            judge::Case::new(self, damage).recover_with_crashes(&damage.disk(&self.image))
        })
    }

    fn described<T>(
        &self,
        damage: &Damage,
        check: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let checked = quiet_result(check).unwrap_or_else(|text| Err(Failure { counter: "panics", text }));
        checked.map_err(|it| Failure { text: format!("{}, {damage:?}: {}", self.name, it.text), ..it })
    }
}

/// The first failure in a selection of cases that exercises every rule for gaps.
#[must_use]
pub fn first_failure() -> Option<Failure> {
    let (idle, old) =
        (Fixture::new(Writer::Plain, Ending::Idle), Fixture::new(Writer::Ea81978, Ending::Crashed));
    let zeroed = |fixture: &Fixture, count| {
        let all = fixture.sector_damage(count).into_iter();
        all.filter(|damage| damage.fault == Fault::Zeroed && damage.file == fixture.layout.newest)
            .collect::<Vec<_>>()
    };
    let check =
        |fixture: &Fixture, count| zeroed(fixture, count).iter().find_map(|it| fixture.check(it).err());
    let crashes_in_last_frame = || {
        let is_in_frame = |damage: &Damage| matches!(idle.check(damage), Ok(Outcome::Peer));
        idle.check_crashes(&zeroed(&idle, 1).into_iter().rfind(is_in_frame)?).err()
    };
    check(&idle, 1).or_else(|| check(&idle, 2)).or_else(|| check(&old, 2)).or_else(crashes_in_last_frame)
}
