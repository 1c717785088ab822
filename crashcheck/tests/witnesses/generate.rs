//! Generates programs that use every way to write and sync two small files.
//!
//! Three rules keep the programs within what the model claims:
//!
//! - A step's call does not overwrite that step's stores. No recorder sees a value that is replaced between two calls.
//! - A write extends a file across at most one block boundary. For a longer one, the model has only one of the possible
//!   intermediate sizes.
//! - No `copy_file_range` goes into a part that an append may have added. On xfs, a synchronous copy or direct write
//!   there then leaves the old size on disk.

use std::fmt;
use std::ops::Range;

use fastrand::Rng;

/// The number of programs of a seed.
pub(crate) const BATCH: usize = 25;
/// The number of steps of a program. All its crash states are enumerated, so it is short.
pub(crate) const STEPS: usize = 6;
pub(crate) const BLOCK: u64 = 4096;
/// The initial and the greatest length of each file, in blocks.
pub(crate) const FIRST_BLOCKS: u64 = 3;
pub(crate) const MOST_BLOCKS: u64 = 6;
/// A store changes this many bytes at the start of a block.
pub(crate) const STORE: usize = 100;
/// The range of a short write within its block, which no store touches.
const SHORT: Range<u64> = 1024..1536;

#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) steps: Vec<Step>,
}

/// Some stores to mappings, then one call.
#[derive(Debug)]
pub(crate) struct Step {
    /// The file and block of each store.
    pub(crate) stores: Vec<(usize, u64)>,
    /// The file that the call is about: 0 or 1.
    pub(crate) file: usize,
    pub(crate) call: Call,
}

#[derive(Debug)]
pub(crate) enum Call {
    Write {
        range: Range<u64>,
        via: Via,
        is_direct: bool,
        sync: Option<(Integrity, Request)>,
    },
    Sync {
        integrity: Integrity,
        ring: Option<Ring>,
    },
    Msync(Range<u64>),
    Syncfs {
        on_parent: bool,
    },
    SyncDir,
    SetLen(u64),
    Allocate(u64),
    Punch(Range<u64>),
    ZeroRange(Range<u64>),
    Rename,
    /// A new file is written next to the directory, and then linked in or moved over the step's file.
    Enter {
        by_link: bool,
        is_synced: bool,
    },
    Leave {
        by_link: bool,
    },
}

/// The interface of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    Pwrite,
    Append,
    Pwritev2,
    Ring(Ring),
    CopyFileRange,
    Sendfile,
    Splice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ring {
    Aio,
    IoUring,
}

/// What a sync covers: as `O_DSYNC` and fdatasync, or as `O_SYNC` and fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Integrity {
    Data,
    File,
}

/// How a write is made synchronous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Open,
    PerCall,
    /// Linux ignores these flags in `F_SETFL`, so the write is not synchronous.
    Fcntl,
}

impl Program {
    pub(crate) fn uses_rings(&self) -> bool {
        let uses = |step: &Step| {
            matches!(step.call, Call::Write { via: Via::Ring(_), .. } | Call::Sync { ring: Some(_), .. })
        };
        self.steps.iter().any(uses)
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (1..).zip(&self.steps).try_for_each(|(number, step)| writeln!(f, "  {number}. {step:?}"))
    }
}

/// The programs of a seed. They share a file system, so all call `syncfs` in the same step, if at all. Otherwise there
/// would rarely be anything to lose.
pub(crate) fn batch(seed: u64) -> Vec<Program> {
    let mut rng = Rng::with_seed(seed);
    let syncfs_step = rng.usize(..STEPS);
    let program = |_| {
        // No program needs both, so at least one recorder can follow it.
        let extra = rng.u8(..10);
        let mut generator = Generator {
            rng: rng.fork(),
            lens: [FIRST_BLOCKS * BLOCK; 2],
            shortest: [FIRST_BLOCKS * BLOCK; 2],
            is_named: [true; 2],
            has_rings: extra < 2,
            crosses_border: extra == 2,
        };
        Program { steps: (0..STEPS).map(|step| generator.step(step == syncfs_step)).collect() }
    };
    (0..BATCH).map(program).collect()
}

struct Generator {
    rng: Rng,
    lens: [u64; 2],
    /// The least length that each file has had.
    shortest: [u64; 2],
    /// Whether each file still has a name in the directory.
    is_named: [bool; 2],
    has_rings: bool,
    crosses_border: bool,
}

impl Generator {
    fn step(&mut self, may_syncfs: bool) -> Step {
        let lens = self.lens;
        let (file, call) = loop {
            let file = self.file();
            if let Some(call) = self.call(file, may_syncfs) {
                break (file, call);
            }
        };
        let mut stores = Vec::new();
        for _ in 0..self.pick([0, 0, 0, 0, 1, 2]) {
            let (stored, block) = (self.file(), self.rng.u64(..MOST_BLOCKS));
            let is_overwritten = stored == file
                && matches!(&call, Call::Write { range, .. } if range.contains(&(block * BLOCK)));
            if block * BLOCK < lens[stored] && !is_overwritten {
                stores.push((stored, block));
            }
        }
        Step { stores, file, call }
    }

    fn pick<T: Copy, const N: usize>(&mut self, options: [T; N]) -> T {
        options[self.rng.usize(..N)]
    }

    /// Most calls go to one file, so that they interact.
    fn file(&mut self) -> usize {
        self.pick([0, 0, 1])
    }

    fn blocks(&mut self) -> Range<u64> {
        let first = self.rng.u64(..MOST_BLOCKS - 1);
        first * BLOCK..(first + self.pick([1, 1, 1, 2])) * BLOCK
    }

    /// A block boundary, or an offset in the block after it: in the range of a short write, or past it.
    fn near(&mut self, boundary: u64) -> u64 {
        boundary + self.pick([0, 0, SHORT.start + 300, SHORT.end + 700])
    }

    fn ring(&mut self) -> Option<Ring> {
        self.pick([None, Some(Ring::Aio), Some(Ring::IoUring)]).filter(|_| self.has_rings)
    }

    /// A call, or `None` if the one that was drawn is not possible now.
    fn call(&mut self, file: usize, may_syncfs: bool) -> Option<Call> {
        if may_syncfs && self.rng.u8(..4) == 0 {
            return Some(Call::Syncfs { on_parent: self.rng.bool() });
        }
        if self.crosses_border && self.is_named[file] && self.rng.u8(..3) == 0 {
            let by_link = self.rng.bool();
            self.is_named[file] = by_link;
            let enter = Call::Enter { by_link, is_synced: self.rng.bool() };
            return Some(if self.rng.bool() { enter } else { Call::Leave { by_link } });
        }
        let (range, len) = (self.blocks(), self.lens[file]);
        let zeroed = self.near(range.start)..self.near(range.end);
        Some(match self.rng.u8(..23) {
            0..11 => self.write(file, range)?,
            11..13 => {
                Call::Sync { integrity: self.pick([Integrity::Data, Integrity::File]), ring: self.ring() }
            }
            13..16 if range.start < len => Call::Msync(range),
            16 => Call::SyncDir,
            17 | 22 => {
                self.lens[file] = zeroed.start;
                self.shortest[file] = self.shortest[file].min(zeroed.start);
                Call::SetLen(zeroed.start)
            }
            18 => {
                self.lens[file] = len.max(range.end);
                Call::Allocate(range.end)
            }
            19 if zeroed.end <= len => Call::Punch(zeroed),
            20 if zeroed.end <= len => Call::ZeroRange(zeroed),
            21 if self.is_named[file] => Call::Rename,
            _ => return None,
        })
    }

    fn write(&mut self, file: usize, blocks: Range<u64>) -> Option<Call> {
        let plain = [
            Via::Pwrite,
            Via::Append,
            Via::Pwritev2,
            Via::Pwritev2,
            Via::CopyFileRange,
            Via::Sendfile,
            Via::Splice,
        ];
        let via = self.ring().map_or(self.pick(plain), Via::Ring);
        let len = self.lens[file];
        let range =
            if self.rng.u8(..4) == 0 { blocks.start + SHORT.start..blocks.start + SHORT.end } else { blocks };
        let range = if via == Via::Append { len..len + (range.end - range.start) } else { range };
        if (range.end - 1) / BLOCK > len / BLOCK + 1 || range.end > MOST_BLOCKS * BLOCK {
            return None;
        }
        self.lens[file] = len.max(range.end);
        let has_flags = matches!(via, Via::Pwritev2 | Via::Ring(_));
        let request = match self.rng.u8(..8) {
            0 => Request::Fcntl,
            1..6 if has_flags => Request::PerCall,
            _ => Request::Open,
        };
        let integrity = self.pick([None, None, Some(Integrity::Data), Some(Integrity::File)]);
        let is_appended = self.shortest[file] < range.end && range.end <= len;
        let via = if via == Via::CopyFileRange && is_appended { Via::Sendfile } else { via };
        let is_aligned = range.start % BLOCK == 0 && range.end % BLOCK == 0;
        let is_direct = is_aligned && (has_flags || via == Via::Pwrite) && self.rng.u8(..3) == 0;
        Some(Call::Write { range, via, is_direct, sync: integrity.map(|integrity| (integrity, request)) })
    }
}
