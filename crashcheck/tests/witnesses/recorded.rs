//! Records a generated program, and enumerates the crash states that the recording predicts.

use std::collections::{HashMap, HashSet};
use std::env;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use crashcheck::block::mounts::{self, MOUNTED};
use crashcheck::program::file;
use crashcheck_core::body::Tree;
use crashcheck_core::choices::{self, Bounds};
use crashcheck_core::doubt::Doubt;
use crashcheck_core::id::{Choice, MAX_FREE};
use crashcheck_core::image::Image;
use crashcheck_core::micro::split;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::state::View;
use crashcheck_core::trace::{Op, Trace};

use super::generate::{Program, STEPS};
use super::perform::{DATA, set_up};

/// The first argument that makes this binary run a program.
pub(crate) const PLAY: &str = "--play";
/// The profiles under which states are predicted.
pub(crate) const PROFILES: [Profile; 3] = [Profile::PosixStrict, Profile::Ext4, Profile::Xfs];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recorder {
    Fuse,
    Ptrace,
}

impl Recorder {
    /// Whether it must record the program without a gap. Otherwise it must report one.
    pub(crate) fn can_follow(self, program: &Program) -> bool {
        match self {
            Self::Fuse => true,
            Self::Ptrace => !program.uses_rings(),
        }
    }

    fn options(self) -> &'static [&'static str] {
        match self {
            Self::Fuse => &[],
            Self::Ptrace => &["--by", "ptrace", "--allow-rings"],
        }
    }
}

/// The crash states of one recording.
pub(crate) struct Prediction {
    pub(crate) recorder: Recorder,
    /// The reason for its first gap.
    pub(crate) gap: Option<String>,
    trace: Trace,
    /// The hashes of the states, by profile and by the number of steps that have returned.
    states: HashMap<(Profile, usize), HashSet<u128>>,
}

impl Prediction {
    /// Records each program with both recorders, on the mounted file system.
    pub(crate) fn of_batch(seed: u64, programs: &[Program]) -> anyhow::Result<Vec<[Self; 2]>> {
        let both =
            |number| Ok([Self::of(Recorder::Fuse, seed, number)?, Self::of(Recorder::Ptrace, seed, number)?]);
        (0..programs.len()).map(both).collect()
    }

    fn of(recorder: Recorder, seed: u64, number: usize) -> anyhow::Result<Self> {
        let name = format!("{recorder:?}-{number}");
        let (home, output) = (Path::new(MOUNTED).join(&name), mounts::file(&name));
        set_up(&home)?;
        let mut record = Command::new(env!("CARGO_BIN_EXE_crashcheck"));
        record.args(["record", "--no-stacks", "--time-limit", "2m"]).args(recorder.options());
        record.arg("--dir").arg(home.join(DATA)).arg("-o").arg(&output).arg("--").arg(env::current_exe()?);
        let ran = record
            .args([PLAY, &seed.to_string(), &number.to_string()])
            .arg(&home)
            .stdin(Stdio::null())
            .output()?;
        let failure = || format!("{name}: {}", String::from_utf8_lossy(&ran.stderr));
        ensure!(output.exists(), failure());
        let recording = file::read(&output)?;
        let gap = recording.gaps.first().map(|gap| gap.reason.clone());
        ensure!(gap.is_some() || recording.acks().count() == STEPS, failure());
        let mut states: HashMap<_, HashSet<u128>> = HashMap::new();
        for profile in PROFILES {
            each_state(&recording.trace, profile, &mut |done, view, choice| {
                states.entry((profile, done)).or_default().insert(view.hash(choice));
            });
        }
        Ok(Self { recorder, gap, trace: recording.trace, states })
    }

    /// It predicts the crashes at which fewer than this many steps have returned.
    pub(crate) fn judged(&self) -> usize {
        if self.gap.is_none() { STEPS + 1 } else { 0 }
    }

    pub(crate) fn allows(&self, profile: Profile, done: usize, state: &Image) -> bool {
        self.states[&(profile, done)].contains(&state.hash())
    }

    /// A state that this recording predicts and the other does not.
    pub(crate) fn state_missing_from(&self, other: &Self, profile: Profile, done: usize) -> Option<Image> {
        let hash = *self.states[&(profile, done)].difference(&other.states[&(profile, done)]).min()?;
        let mut found = None;
        each_state(&self.trace, profile, &mut |_, view, choice| {
            if found.is_none() && view.hash(choice) == hash {
                found = Some(view.image(choice));
            }
        });
        found
    }
}

/// Calls `visit` with every crash state of a trace, and the number of acknowledgements before it.
fn each_state(trace: &Trace, profile: Profile, visit: &mut dyn FnMut(usize, &mut View<'_>, &Choice)) {
    let tree = Tree::initial(trace);
    let micro = split(&tree, &trace.steps, profile, Unit::Block);
    let (mut doubt, mut done) = (Doubt::new(tree, &trace.steps, &micro), 0);
    let bounds = Bounds { max_subset_units: MAX_FREE, ..Bounds::default() };
    for step in [None].into_iter().chain(trace.steps.iter().map(Some)) {
        if let Some(step) = step {
            doubt.advance();
            done += usize::from(matches!(step.op, Op::Mark(_)));
        }
        let mut view = View::new(&doubt);
        let _ = choices::each(&view.order.clone(), &bounds, None, &[], &mut |choice| {
            visit(done, &mut view, choice);
            ControlFlow::Continue(())
        });
    }
}
