//! Tests a kernel's file systems with generated programs, crashing each after its last sync has returned.
//!
//! Many programs share one recorded mount, each in its own directory. By default each has its own crash, because a
//! later program's sync could commit what an earlier sync missed. An outcome that the profile forbids is a finding, and
//! is called *forgotten* if durable data is gone. There is no verdict unless the bug in the [`control`] is detected.

use std::time::Instant;

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;

use crate::block::fs::FileSystem;
use crate::block::log::{END, START};
use crate::calibrate::campaign::{Device, Settings, on_devices};
use crate::calibrate::control;
use crate::calibrate::generated::programs;
use crate::calibrate::interpret::{Push, push};
use crate::calibrate::judge::{ForbiddenOutcome, Program, judge, observed, perform, set_up, unsynced};
use crate::console::{Exit, Usage, bar, print, print_json};
use crate::escape;
use crashcheck_core::id::{Choice, MAX_FREE, Mask};
use crashcheck_core::image::mix;
use crashcheck_core::profile::Profile;

/// How many programs share a recorded mount. With more, each state takes longer to lay out.
const BATCH: u8 = 32;
/// How many findings per file system the text report shows. JSON has all.
const MOST_SHOWN: usize = 5;

#[derive(Args, Debug)]
pub(super) struct CertificateArgs {
    /// Test the kernel instead, with all generated programs of up to this many calls plus syncs; --every takes a sample
    #[arg(long, value_name = "CALLS", value_parser = clap::value_parser!(u8).range(1..=3))]
    #[arg(conflicts_with_all = ["litmus", "states"])]
    pub(super) generated: Option<u8>,
    /// Run only this generated program
    #[arg(long, value_name = "NUMBER", requires = "generated", conflicts_with = "every")]
    program: Option<usize>,
    /// Share one crash among this many programs: faster, but one program's sync can mask a bug in another's
    #[arg(long, default_value_t = 1, value_name = "PROGRAMS", requires = "generated")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(BATCH)))]
    together: u8,
}

/// How many programs differ in more than their syncs. Those that do not are adjacent in the list.
fn sequences(programs: &[Program]) -> usize {
    programs.chunk_by(|one, next| unsynced(&one.1) == unsynced(&next.1)).count()
}

/// Samples one of every `every` adjacent programs. That many consecutive seeds cover each program once.
fn is_drawn(number: usize, every: u32, seed: u64) -> bool {
    let (number, every) = (number as u64, u64::from(every));
    ((mix(0, number / every) >> 64) + u128::from(number) + u128::from(seed)).is_multiple_of(every.into())
}

/// Prints the certificate.
pub(super) fn run(
    all: &[FileSystem],
    settings: &Settings,
    args: &CertificateArgs,
    json: bool,
) -> anyhow::Result<Exit> {
    let (depth, together, seed) = (args.generated.unwrap_or(1), args.together, settings.seed);
    let mut chosen: Vec<Program> = programs(depth).into_iter().enumerate().collect();
    let generated = chosen.len();
    let all_sequences = sequences(&chosen);
    chosen.retain(|(number, _)| {
        args.program.map_or(is_drawn(*number, settings.every, seed), |one| one == *number)
    });
    let (tried, sequences) = (chosen.len(), sequences(&chosen));
    ensure!(tried > 0, Usage(format!("there are {generated} programs: give a lower --program or --every")));
    let (kernel, caught) =
        (rustix::system::uname().release().to_string_lossy().into_owned(), control::run()?);
    print(&format!(
        "Linux {kernel}: {tried} of {generated} programs of depth {depth}, seed {seed}, {together} to a crash\n\
         they have {sequences} of the {all_sequences} sequences of calls\n\
         control: a FUSE file system that forgets a synced rename is caught by {caught} programs\n"
    ))?;
    let (mut rows, mut passed) = (Vec::new(), true);
    for &fs in all {
        let (begun, profile) = (Instant::now(), settings.profile(fs).name());
        let findings = certify(fs, settings, &chosen, together.into())?;
        let (name, seconds) = (fs.name(), begun.elapsed().as_secs_f64());
        let forgotten = findings.iter().filter(|finding| finding.forgotten).count();
        let outside = findings.len() - forgotten;
        print(&format!(
            "{name}: {tried} programs, {forgotten} forgotten, {outside} more outside the profile {profile}; {seconds:.1} s\n"
        ))?;
        for ForbiddenOutcome { program, calls, forgotten, seen, nearest } in findings.iter().take(MOST_SHOWN)
        {
            let (seen, kind) = (escape::word(seen), if *forgotten { "forgotten" } else { "outside" });
            print(&format!(
                "  {kind}, --program {program}: {calls}\n    seen:    {seen}\n    allowed: {nearest}\n"
            ))?;
        }
        passed &= findings.is_empty();
        rows.push(json!({ "fs": fs, "profile": profile, "forgotten": forgotten, "seconds": seconds, "findings": findings }));
    }
    let (verdict, exit) = if passed { ("PASS", Exit::Pass) } else { ("FAIL", Exit::Finding) };
    print(&format!("{verdict}\n"))?;
    let machine = json!({
        "verdict": verdict, "kernel": kernel, "generated": generated, "programs": tried, "seed": seed,
        "sequences": sequences, "together": together, "control_caught": caught, "fs": rows,
    });
    print_json(json, &machine).map(|()| exit)
}

/// At most one finding per program, forgotten ones first and then the shortest.
fn certify(
    fs: FileSystem,
    settings: &Settings,
    programs: &[Program],
    together: usize,
) -> anyhow::Result<Vec<ForbiddenOutcome>> {
    let batches: Vec<&[Program]> = programs.chunks(BATCH.into()).collect();
    let bar = bar(programs.len() as u64);
    let found = on_devices(fs, settings, &batches, |device, batch| {
        crash(device, batch, together, settings.profile(fs)).inspect(|_| bar.inc(batch.len() as u64))
    })?;
    bar.finish_and_clear();
    let mut findings: Vec<ForbiddenOutcome> = found.into_iter().flatten().collect();
    findings.sort_by_key(|finding| (finding.program, !finding.forgotten));
    findings.dedup_by_key(|finding| finding.program);
    findings.sort_by_key(|finding| !finding.forgotten);
    Ok(findings)
}

/// Records programs in one mount, and mounts what their crashes leave: with all of the disk's cache lost, and with none.
fn crash(
    device: &mut Device<'_>,
    batch: &[Program],
    together: usize,
    profile: Profile,
) -> anyhow::Result<Vec<ForbiddenOutcome>> {
    let before = device.set_up(|| batch.iter().try_for_each(|(number, _)| set_up(*number)))?;
    let timeline = device.record(&before, |recording| {
        recording.mark(START)?;
        for group in batch.chunks(together) {
            // Commit earlier work, so that it is not part of these programs' transaction.
            push(Push::All)?;
            group.iter().try_for_each(|(number, acts)| perform(*number, acts))?;
            recording.mark("returned")?;
        }
        recording.mark(END)
    })?;
    let mut findings = Vec::new();
    for (marks, group) in (1..).zip(batch.chunks(together)) {
        let place = timeline.places.iter().find(|place| place.marks == marks).context("a mark was lost")?;
        let cached = Some(timeline.in_doubt(place).min(MAX_FREE)).filter(|cached| *cached > 0);
        for kept in [0].into_iter().chain(cached).map(Mask::first) {
            let disk = timeline.disk(place, &Choice { kept, tear: None }).expect("a valid choice");
            let seen =
                device.inspect(&disk, || group.iter().map(|(number, _)| observed(*number)).collect())?;
            let seen = seen.unwrap_or_else(|refused| vec![refused; group.len()]);
            findings
                .extend(group.iter().zip(seen).filter_map(|(program, seen)| judge(program, seen, profile)));
        }
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_evenly_spread_and_the_seeds_cover_every_case() {
        for number in 0..400 {
            assert_eq!((1..=4).filter(|seed| is_drawn(number, 4, *seed)).count(), 1);
            assert_eq!((0..4).filter(|at| is_drawn(4 * number + at, 4, 1)).count(), 1);
        }
    }
}
