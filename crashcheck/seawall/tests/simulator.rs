//! Replays the kept lives, and tests the simulator itself and its command.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use seawall_check::inject::{self, Bug, Fault};
use seawall_check::oracle::{Check, Excuse};
use seawall_check::simulator::known::{KNOWN, class_of};
use seawall_check::simulator::presets::Preset;
use seawall_check::simulator::step::{Kind, Step};
use seawall_check::simulator::{Life, generate, narrate, run, shrink};
use seawall_testkit::fixtures::read_tree;
use serde_json::Value;
use strum::VariantArray;

/// The lives in a directory of `tests/lives`, each with its file name up to the first dot.
fn kept(dir: &str) -> Vec<(String, Life)> {
    let files = read_tree(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lives").join(dir));
    let parse = |(name, text): (String, Vec<u8>)| {
        let life = String::from_utf8(text).unwrap().parse().unwrap_or_else(|e| panic!("{name}: {e}"));
        (name.split('.').next().unwrap().to_owned(), life)
    };
    files.into_iter().map(parse).collect()
}

#[test]
fn lives_that_once_failed_pass() {
    let lives = kept("fixed");
    assert!(!lives.is_empty());
    for (name, life) in lives {
        let lived = narrate(&life);
        assert_eq!(lived.finding, None, "{name}:\n{}", lived.story.join("\n"));
    }
}

#[test]
fn each_known_failure_has_a_life_that_still_fails() {
    for name in KNOWN.iter().map(|known| known.name) {
        let (_, life) = kept("known").into_iter().find(|(file, _)| file == name).expect("it has a life");
        let finding =
            run(&life).finding.unwrap_or_else(|| panic!("{name} passes: move it to tests/lives/fixed"));
        assert_eq!(class_of(&finding).map(|known| known.name), Some(name), "{finding}");
    }
    assert_eq!(Path::new("tests/lives/known").exists(), !KNOWN.is_empty());
}

#[test]
fn the_testing_page_has_each_excuse_and_known_failure() {
    let page = include_str!("../../../docs/design/testing.md");
    let names =
        Excuse::VARIANTS.iter().map(Excuse::to_string).chain(KNOWN.iter().map(|known| known.name.into()));
    let missing: Vec<_> = names.filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn lives_have_every_kind_of_step_and_survive_their_text_form() {
    let mut kinds = BTreeSet::new();
    for life in (0..50).map(generate::life) {
        kinds.extend(life.steps.iter().map(Kind::from));
        assert_eq!(life.to_string().parse(), Ok(life));
    }
    assert_eq!(kinds, Kind::VARIANTS.iter().copied().filter(|kind| *kind != Kind::Probe).collect());
}

#[test]
fn an_injected_bug_is_found_and_shrunk() {
    let life: Life = "(config:[SmallUnit,FixedSegments],steps:[CreateGroup,Batch,Seal,Scrub,Batch,Read,PowerLoss(seed:0),Batch])".parse().unwrap();
    assert_eq!(run(&life).finding, None);
    inject::with(Some(Fault::Bug(Bug::AckWithoutSync)), || {
        let finding = run(&life).finding.unwrap();
        assert_eq!((finding.check, class_of(&finding)), (Check::SilentLoss, None));
        let shortest =
            Life { steps: vec![Step::CreateGroup, Step::PowerLoss { seed: 0 }], ..Life::default() };
        assert_eq!(shrink(&life, &finding, || false), shortest);
    });
}

#[test]
fn the_crashes_preset_catches_bugs_that_need_batches_in_flight_or_a_failed_call() {
    for (bug, check) in [
        (Bug::AckLateWriter, Check::SilentLoss),
        (Bug::SyncErrorIgnored, Check::SilentLoss),
        (Bug::RecycledBeforeDurable, Check::FalseAlarm),
        (Bug::NoLastIndex, Check::UnsafeCommand),
        (Bug::RotForgotten, Check::ReadersDisagree),
    ] {
        let fails = |life: &Life| {
            inject::with(Some(Fault::Bug(bug)), || run(life)).finding.is_some_and(|it| it.check == check)
        };
        let life = (1..50)
            .map(|seed| Preset::Crashes.life(seed))
            .find(fails)
            .unwrap_or_else(|| panic!("{bug:?} survives"));
        assert_eq!(run(&life).finding, None, "{life}");
    }
}

#[test]
fn a_mirror_member_that_cannot_sync_its_log_does_not_run_alone() {
    // The first failure drops the unsynced frame, and the second keeps it in the page cache.
    for failure in ["KeptClean", "NoSpace"] {
        let fault = format!("Interrupt(calls:Syncs,file:Some(Segment),skipped:0,effect:Fail({failure}))");
        let life = format!(
            "(config:[MirrorEither],steps:[CreateGroup,Resync,Batch,Batch,Batch,Batch,Batch,Batch,{fault},Start,Start])"
        );
        let lived = narrate(&life.parse().unwrap());
        assert_eq!(lived.finding, None, "{life}");
        assert!(lived.story.iter().any(|line| line.contains("the first member is")), "{:#?}", lived.story);
    }
}

#[test]
fn a_burst_makes_the_store_compress() {
    let writes_identity = |config: &str| {
        let steps = "CreateGroup,Interrupt(calls:Syncs,file:Some(Other),skipped:0,effect:Kill),Burst(group:0,batches:4)";
        let life = format!("(config:[SmallUnit,FixedSegments,{config}],steps:[{steps}])").parse().unwrap();
        narrate(&life).story.iter().any(|line| line.contains("IDENTITY.new"))
    };
    assert!(writes_identity("Compression"));
    assert!(!writes_identity(""));
}

#[test]
fn a_rotation_leaves_the_second_high_water_slot_to_the_background_job() {
    let job_writes_it = |config: &str| {
        let steps = "CreateGroup,Run(Maintenance),Batch,Batch,Batch,Batch,Batch,Batch,Batch,Batch,\
            Interrupt(calls:Changes,file:Some(HighWater),skipped:0,effect:Kill),Run(Maintenance)";
        let life = format!("(config:[FixedSegments,{config}],steps:[{steps}])").parse().unwrap();
        run(&life).coverage.faults.contains_key("KillInCall")
    };
    assert!(job_writes_it(""));
    assert!(!job_writes_it("NoThreads"));
}

fn simulate(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seawall-check"));
    command.arg("simulate").args(args).stdout(Stdio::piped());
    command
}

#[track_caller]
fn json(output: Output, code: i32) -> Value {
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    serde_json::from_str(text.lines().last().unwrap()).unwrap()
}

#[test]
fn a_seed_gives_the_same_disk_operations_in_each_process() {
    let digest = |seed, jobs| {
        let output = simulate(&["--seed", seed, "--lives", "2", "--jobs", jobs, "--json"]).output().unwrap();
        json(output, 0)["digest"].as_str().unwrap().to_owned()
    };
    let first = digest("1", "1");
    assert_eq!(first, digest("1", "2"));
    assert_ne!(first, digest("3", "2"));
}

#[test]
fn a_replay_tells_its_story() {
    let (_, life) = kept("fixed").swap_remove(0);
    let result = json(simulate(&["--replay", &life.to_string(), "--json"]).output().unwrap(), 0);
    assert!(result["story"].as_array().unwrap().len() > life.steps.len());
}

#[test]
fn bad_input_is_a_usage_error_and_an_empty_run_does_not_pass() {
    let too_long = format!("(steps:[{}])", "Kill,".repeat(2001));
    let too_large =
        format!("(config:[SmallUnit],steps:[{}])", "Append(group:0,entries:12,size:Small),".repeat(1000));
    for (args, code) in [
        (&["--preset", "fly"][..], 2),
        (&["--replay", ""], 2),
        (&["--replay", "(steps:[Fly])"], 2),
        (&["--replay", "(steps:[PowerLoss(seed:256)])"], 2),
        (&["--replay", &too_long], 2),
        (&["--replay", &too_large], 4),
        (&["--replay", "(steps:[Probe(Transfer(chunks:1,fly:2))])"], 2),
        (&["--replay", "(steps:[Kill])", "--seed", "2"], 2),
        (&["--replay", "(steps:[])"], 4),
        (&["--replay", "(steps:[Probe(Scenario)])"], 4),
        (&["--replay", "missing.ron"], 2),
        (&["--lives", "0"], 4),
    ] {
        assert_eq!(simulate(args).output().unwrap().status.code(), Some(code), "{args:?}");
    }
}

#[test]
fn a_life_that_was_saved_on_windows_replays() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}(\r\n steps: [Batch],\r\n)\r\n").unwrap();
    json(simulate(&["--replay", file.path().to_str().unwrap(), "--json"]).output().unwrap(), 0);
}

#[test]
fn a_closed_pipe_does_not_change_the_exit_code() {
    let (_, closed) = std::io::pipe().unwrap();
    let status = simulate(&["--replay", "(steps:[])"]).stdout(closed).status().unwrap();
    assert_eq!(status.code(), Some(4));
}

#[test]
fn an_interrupted_run_prints_what_it_covered() {
    let mut child = simulate(&["--seconds", "10m", "--jobs", "1", "--json"]).spawn().unwrap();
    // The signal handler is installed before the first thread starts.
    while std::fs::read_dir(format!("/proc/{}/task", child.id())).unwrap().count() < 2 {
        assert_eq!(child.try_wait().unwrap(), None);
        std::thread::yield_now();
    }
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
    let result = json(child.wait_with_output().unwrap(), 4);
    assert_eq!(result["verdict"], "INTERRUPTED");
    assert!(result["steps"].as_u64().unwrap() > 0);
}
