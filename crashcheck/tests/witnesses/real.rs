//! Runs a batch of programs on a real file system, and reads what crashes leave of each.
//!
//! Mounting a state costs far more than running a program. So the programs share one file system and take turns, one
//! step each, and every mounted state shows a crash of all of them.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use crashcheck::block::disk::Disk;
use crashcheck::block::fs::FileSystem;
use crashcheck::block::log::{END, START};
use crashcheck::block::mounts::{MOUNTED, Mounts};
use crashcheck::block::present::Presenter;
use crashcheck::block::record::Recording;
use crashcheck::block::states::Timeline;
use crashcheck::block::tools::AMPLE;
use crashcheck::calibrate::interpret::{Push, push};
use crashcheck::calibrate::outcome::{BYSTANDER, read};
use crashcheck_core::id::{Choice, MAX_FREE, Mask};
use crashcheck_core::image::Image;
use fastrand::Rng;
use nix::mount::MsFlags;

use super::generate::{BATCH, Program, STEPS};
use super::perform::{DATA, Run, set_up};

/// The number of crash points per batch and file system.
const CRASHES: usize = 24;
const MOST_LOG: u64 = 256 << 20;

/// What a crash left of one program.
pub(crate) struct Crash {
    /// How many steps had returned. The next may have been in progress.
    pub(crate) done: usize,
    pub(crate) state: Image,
}

/// A device with an empty file system.
pub(crate) struct Device<'m> {
    mounts: &'m Mounts,
    fs: FileSystem,
    empty: Disk,
    presenter: Presenter,
}

fn home(number: usize) -> PathBuf {
    Path::new(MOUNTED).join(number.to_string())
}

impl<'m> Device<'m> {
    pub(crate) fn new(mounts: &'m Mounts, fs: FileSystem) -> anyhow::Result<Self> {
        let empty = fs.make(fs.default_size(), "")?;
        let presenter = Presenter::new(mounts, fs, &fs.options(""), &empty, AMPLE)?;
        Ok(Self { mounts, fs, empty, presenter })
    }

    /// Calls `work` while the empty file system is mounted.
    pub(crate) fn with_empty<T>(&mut self, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        self.with(&self.empty.clone(), work)
    }

    fn with<T>(&mut self, disk: &Disk, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mounted = self.presenter.mount(disk, MsFlags::empty())?;
        mounted.map_err(|why| anyhow!("{} does not mount: {why}", self.fs.name()))?;
        let done = work();
        self.presenter.unmount()?;
        done
    }

    /// Runs the programs, and returns for each of some crashes what it left of each program.
    pub(crate) fn crashes(&mut self, seed: u64, programs: &[Program]) -> anyhow::Result<Vec<Vec<Crash>>> {
        let mut recording =
            Recording::start(self.mounts, &self.empty, self.fs, &self.fs.options(""), MOST_LOG)?;
        let done = take_turns(programs, &mut recording);
        let timeline = Timeline::new(&self.empty, recording.finish()?, None);
        done?;
        let mut rng = Rng::with_seed(seed);
        let crash = |nth: usize| {
            // The crash points are spread over the run, and the last is at its end.
            let count = timeline.places.len();
            let from = if nth + 1 == CRASHES { count - 1 } else { nth * count / CRASHES };
            let place = &timeline.places[rng.usize(from..(nth + 1) * count / CRASHES)];
            let mut kept = Mask::default();
            let unflushed = 0..timeline.in_doubt(place).min(MAX_FREE);
            unflushed.filter(|_| nth.is_multiple_of(2) && rng.bool()).for_each(|write| kept.insert(write));
            let disk = timeline.disk(place, &Choice { kept, tear: None }).context("no such state")?;
            let of = |number| {
                let done = (place.marks + BATCH - 1 - number) / BATCH;
                Ok(Crash { done, state: read(&home(number).join(DATA))? })
            };
            self.with(&disk, || (0..BATCH).map(of).collect())
        };
        (0..CRASHES).map(crash).collect()
    }
}

/// Runs the programs in turns, with a mark after each step.
fn take_turns(programs: &[Program], recording: &mut Recording) -> anyhow::Result<()> {
    File::create(Path::new(MOUNTED).join(BYSTANDER))?;
    let start = |number| set_up(&home(number)).and_then(|()| Run::start(&home(number)));
    let mut runs = (0..BATCH).map(start).collect::<Result<Vec<_>, _>>()?;
    [Push::All, Push::Journal].into_iter().try_for_each(push)?;
    recording.mark(START)?;
    for step in 0..STEPS {
        for (run, program) in runs.iter_mut().zip(programs) {
            run.step(&program.steps[step])?;
            recording.mark("returned")?;
        }
    }
    recording.mark(END)
}
