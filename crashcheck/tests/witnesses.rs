//! Tests the two recorders and real file systems against each other, with generated programs.
//!
//! - Every state that a crash leaves on ext4 or xfs must be predicted from each recording, by the matching profile.
//! - Both recordings must predict the same states, unless one has a gap for a call that its recorder cannot follow.
//!
//! A seed gives one batch of programs. `CRASHCHECK_SEED` is the first seed, and `CRASHCHECK_PROGRAMS` the number of
//! programs. This binary is also the recorded program, and the helper processes of block mode.

use std::path::Path;
use std::process::ExitCode;
use std::{env, fmt};

use anyhow::{Context, ensure};
use crashcheck::block::fs::FileSystem;
use crashcheck::block::mounter::MOUNTER;
use crashcheck::block::server::SERVER;
use crashcheck::block::{mounts, tools};
use crashcheck::calibrate::outcome::words;
use crashcheck_core::profile::Profile;
use libtest_mimic::{Arguments, Completion, Trial};

mod witnesses {
    pub(crate) mod generate;
    pub(crate) mod perform;
    pub(crate) mod real;
    pub(crate) mod recorded;
    pub(crate) mod rings;
}

use witnesses::generate::{BATCH, Program, batch};
use witnesses::perform::Run;
use witnesses::real::{Crash, Device};
use witnesses::recorded::{PLAY, PROFILES, Prediction};

/// What a run has covered, and the differences that it found.
#[derive(Default)]
struct Tally {
    programs: usize,
    /// The programs whose recordings were compared to their end.
    compared: usize,
    /// The recordings with a gap, by FUSE and by ptrace.
    gaps: [usize; 2],
    mounted: usize,
    /// The checks of one program's real state against one recording.
    checked: usize,
    differences: Vec<String>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { programs, compared, gaps: [fuse, ptrace], mounted, checked, differences } = self;
        write!(
            f,
            "{programs} programs: {compared} judged by both recorders, {fuse} not by FUSE, {ptrace} not by ptrace; \
             {mounted} crash states mounted, {checked} predictions checked; {} differences",
            differences.len()
        )
    }
}

/// Describes the first state that only one of the recordings predicts.
fn disagreement([fuse, ptrace]: &[Prediction; 2]) -> Option<String> {
    (0..fuse.judged().min(ptrace.judged())).find_map(|done| {
        let only = |one: &Prediction, other: &Prediction, profile: Profile| {
            let state = one.state_missing_from(other, profile, done)?;
            let (by, profile) = (one.recorder, profile.name());
            Some(format!("after {done} steps, only {by:?} predicts under {profile}: {}", words(&state)))
        };
        PROFILES
            .into_iter()
            .find_map(|profile| only(fuse, ptrace, profile).or_else(|| only(ptrace, fuse, profile)))
    })
}

/// Compares one program's recordings with each other, and with what real crashes left of it.
fn compare(
    program: &Program,
    predictions: &[Prediction; 2],
    crashes: &[(Profile, &Crash)],
    tally: &mut Tally,
) -> Vec<String> {
    let mut found: Vec<String> = disagreement(predictions).into_iter().collect();
    tally.programs += 1;
    tally.compared += usize::from(predictions.iter().all(|prediction| prediction.gap.is_none()));
    for (prediction, gaps) in predictions.iter().zip(&mut tally.gaps) {
        let by = prediction.recorder;
        *gaps += usize::from(prediction.gap.is_some());
        if prediction.gap.is_some() == by.can_follow(program) {
            found.push(format!("the gap of {by:?} is {:?}", prediction.gap));
        }
        let judged = crashes.iter().filter(|(_, crash)| crash.done < prediction.judged());
        tally.checked += judged.clone().count();
        let mut missed =
            judged.filter(|(profile, crash)| !prediction.allows(*profile, crash.done, &crash.state));
        found.extend(missed.next().map(|(profile, Crash { done, state })| {
            format!(
                "after {done} steps, {by:?} does not predict what {} left: {}",
                profile.name(),
                words(state)
            )
        }));
    }
    found
}

fn setting(name: &str, usual: u64) -> anyhow::Result<u64> {
    env::var(name).map_or(Ok(usual), |text| text.parse().context(name.to_owned()))
}

fn witnesses_agree() -> anyhow::Result<()> {
    let first = setting("CRASHCHECK_SEED", 0)?;
    let seeds = first..first + setting("CRASHCHECK_PROGRAMS", 2 * BATCH as u64)?.div_ceil(BATCH as u64);
    let mut tally = Tally::default();
    for seed in seeds {
        let programs = batch(seed);
        let replay = format!(
            "replay: CRASHCHECK_SEED={seed} CRASHCHECK_PROGRAMS={BATCH} cargo test -p crashcheck --test witnesses"
        );
        let witness = |mounts: &mounts::Mounts| {
            let mut ext4 = Device::new(mounts, FileSystem::Ext4)?;
            let predictions = ext4.with_empty(|| Prediction::of_batch(seed, &programs))?;
            let on_ext4 = ext4.crashes(seed, &programs)?;
            drop(ext4);
            Ok((predictions, on_ext4, Device::new(mounts, FileSystem::Xfs)?.crashes(seed, &programs)?))
        };
        let (predictions, on_ext4, on_xfs) = mounts::within(witness).context(replay.clone())?;
        tally.mounted += on_ext4.len() + on_xfs.len();
        for (number, (program, predictions)) in programs.iter().zip(&predictions).enumerate() {
            let on_ext4 = on_ext4.iter().map(|crashes| (Profile::Ext4, &crashes[number]));
            let crashes: Vec<_> =
                on_ext4.chain(on_xfs.iter().map(|crashes| (Profile::Xfs, &crashes[number]))).collect();
            let found = compare(program, predictions, &crashes, &mut tally);
            if !found.is_empty() {
                println!("seed {seed}, program {number}:\n{program}{}\n{replay}\n", found.join("\n"));
                tally.differences.push(replay.clone());
            }
        }
    }
    println!("{tally}");
    ensure!(tally.differences.is_empty(), "{}", tally.differences[0]);
    Ok(())
}

/// Runs one program in `home`, and acknowledges each step.
fn play(seed: &str, number: &str, home: &str) -> anyhow::Result<()> {
    let program = &batch(seed.parse()?)[number.parse::<usize>()?];
    let mut run = Run::start(Path::new(home))?;
    for (done, step) in (1..).zip(&program.steps) {
        run.step(step)?;
        println!("durable-ack {done}");
    }
    Ok(())
}

fn main() -> anyhow::Result<ExitCode> {
    match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [role, ..] if role == SERVER || role == MOUNTER => return Ok(crashcheck::cli::main()),
        [role, seed, number, home] if role == PLAY => {
            return play(seed, number, home).map(|()| ExitCode::SUCCESS);
        }
        _ => {}
    }
    let trial = Trial::ignorable_test("witnesses_agree", || {
        let absent = ["mkfs.ext4", "mkfs.xfs"].into_iter().find(|program| tools::find(program).is_none());
        let absent = absent.map(|program| format!("{program} is not installed"));
        match mounts::missing().map(|missing| missing.0).or(absent).or_else(witnesses::rings::missing) {
            Some(why) => Ok(Completion::ignored_with(why)),
            None => witnesses_agree().map(|()| Completion::Completed).map_err(|e| format!("{e:#}").into()),
        }
    });
    Ok(libtest_mimic::run(&Arguments::from_args(), vec![trial]).exit_code())
}
