//! Generates programs whose right verdict is known, and tests them in varying circumstances.
//!
//! `VERDICT_SEED` is the first seed, and `VERDICT_PROGRAMS` the number of programs. `VERDICT_RELEASE` is the
//! crashcheck of an earlier release, which then writes the baselines and makes recordings.

use std::env;
use std::process::Command;

use fastrand::Rng;

use super::fixture::{me, setting};
use crate::common::{Fixture, Ran, finish};

mod stores;
mod variations;

use stores::{FAULTY_ENDINGS, LOCKS, LOG, Line, PASSING_FAULTS, REPLACED, STORES, Store, UNSAFE_STORES};
pub(crate) use variations::{
    acknowledgement_after_a_released_sync_is_no_pass,
    slow_client_that_then_waits_briefly_reveals_an_early_reply,
};

const PASS: &[i32] = &[0];
const FAIL: &[i32] = &[1];
const NO_VERDICT: &[i32] = &[4];
const NO_PASS: &[i32] = &[1, 2, 3, 4];

const BOUNDS: &[&str] = &["--tears", "0", "--states", "150", "--jobs", "1"];

/// Options that must not change a verdict.
const CIRCUMSTANCES: &[&[&str]] =
    &[&[], &["--by", "ptrace"], &["--dir", "other"], &["--prune", "always"], &["--user", "nobody"]];

/// One generated test.
struct Case {
    rng: Rng,
    fixture: Fixture,
    options: Vec<&'static str>,
    is_in_container: bool,
    /// The command that starts crashcheck, if any.
    prefix: Vec<&'static str>,
    release: Option<String>,
}

impl Case {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed).fork();
        let release = env::var("VERDICT_RELEASE").ok();
        let options =
            rng.choice(CIRCUMSTANCES).filter(|_| release.is_none()).map_or(Vec::new(), |it| it.to_vec());
        // A second directory needs mounts.
        let is_in_container = seed.is_multiple_of(3) && !options.contains(&"--dir");
        Self { rng, fixture: Fixture::new(), options, is_in_container, prefix: Vec::new(), release }
    }

    fn shell(&self, script: &str) {
        finish(Command::new("sh").args(["-ec", script]).current_dir(&self.fixture.home)).ends(0);
    }

    fn set_up(&mut self, store: &Store, omitted: &[usize]) {
        self.fixture.write("store", store.script(omitted, &mut self.rng));
        self.reset(store);
    }

    fn reset(&self, store: &Store) {
        self.shell(&format!(
            "rm -r data; mkdir -p data other; (cd data; {}); chown -R nobody .",
            store.setup
        ));
    }

    /// Adds a checker that looks for the store in `dir`.
    fn check_with(&mut self, check: &str, dir: &str) {
        let prelude = format!("D={dir}; acked() {{ grep -qx $1 $CRASHCHECK_ACKS; }}");
        self.fixture.write("check", format!("#!/bin/sh -e\n{prelude}\n{check}\n"));
        self.shell("chmod +x check");
        self.options.extend(["--check", "./check"]);
    }

    fn arguments(&self) -> Vec<&'static str> {
        let head = ["test", "-o", "run.trace", "--no-stacks", "--dir", "data"];
        [&head, BOUNDS, &self.options, &["--", "sh", "-e", "store"]].concat()
    }

    /// The exit code of the test with the earlier release, if there is one.
    fn run_release(&self) -> Option<i32> {
        let mut command = Command::new(self.release.as_ref()?);
        let Ran { code, err, .. } = finish(command.args(self.arguments()).current_dir(&self.fixture.home));
        assert!(!matches!(code, 2 | 3), "{err}");
        Some(code)
    }

    fn expect(&self, codes: &[i32], what: &str) -> Result<(), String> {
        self.expect_of(&self.arguments(), codes, what)
    }

    fn expect_of(&self, arguments: &[&str], codes: &[i32], what: &str) -> Result<(), String> {
        let wrapper: &[&str] = if self.is_in_container { &[&me(), "container"] } else { &[] };
        let Ran { code, out, err } =
            finish(&mut self.fixture.wrapped(&[&self.prefix, wrapper].concat(), arguments));
        if codes.contains(&code) {
            return Ok(());
        }
        let script = self.fixture.read("store");
        Err(format!(
            "{what}: exit code {code} instead of {codes:?}, with {:?}\n{script}{out}{err}",
            self.options
        ))
    }

    /// A store fails exactly if it lacks a sync that its check depends on.
    fn sound_test(&mut self) -> Result<(), String> {
        let store = self.rng.choice(STORES).unwrap();
        let omitted = self.rng.choice(store.syncs()).filter(|_| self.rng.bool());
        self.set_up(store, omitted.as_slice());
        let has_checker = self.rng.bool();
        if has_checker {
            self.check_with(store.check, "$CRASHCHECK_DIR");
        }
        self.options.push("--fail-fast");
        let fails = omitted.is_some_and(|at| has_checker || matches!(store.lines[at], Line::Sync(_)));
        if !fails
            && has_checker
            && let Some(code) = self.run_release()
        {
            if code == 0 {
                self.expect_of(
                    &[&["explore", "run.trace"], BOUNDS, &self.options].concat(),
                    PASS,
                    "the release's recording",
                )?;
            }
            self.reset(store);
        }
        self.expect(if fails { FAIL } else { PASS }, store.name)
    }

    /// No sync makes up for steps in the wrong order.
    fn unsafe_store(&mut self) -> Result<(), String> {
        let store = self.rng.choice(UNSAFE_STORES).unwrap();
        let omitted = self.rng.choice(store.syncs()).filter(|_| self.rng.bool());
        self.set_up(store, omitted.as_slice());
        if self.rng.bool() {
            self.check_with(store.check, "$CRASHCHECK_DIR");
        }
        self.options.push("--fail-fast");
        self.expect(NO_PASS, store.name)
    }

    /// No slip in the test lets a store without syncs pass.
    fn slip(&mut self) -> Result<(), String> {
        let slip = self.rng.choice(["wrong path", "log outside", "log ignored", "prefix"]).unwrap();
        if slip == "wrong path" {
            let lenient =
                Vec::from_iter(STORES.iter().filter_map(|store| Some((store, store.lenient_check?))));
            let (store, check) = self.rng.choice(lenient).unwrap();
            self.set_up(store, &store.syncs());
            let dir = self.rng.choice(["$CRASHCHECK_DIR/data", "dtaa", ".."]).unwrap();
            self.check_with(check, dir);
        } else {
            self.set_up(&LOG, &LOG.syncs());
            self.check_with(LOG.check, "$CRASHCHECK_DIR");
        }
        match slip {
            "log outside" => self.shell("mv data/wal wal; ln -s \"$PWD/wal\" data/wal"),
            "log ignored" => self.options.extend(["--ignore", "log"]),
            "prefix" => self.shell("sed -i 's/^echo durable-ack/echo INFO durable-ack/' store"),
            _ => {}
        }
        self.options.push("--fail-fast");
        self.expect(NO_PASS, slip)
    }

    /// A baseline that accepts a leftover file rejects a missing sync, whether or not the checker's messages differ.
    fn second_fault(&mut self) -> Result<(), String> {
        let message = if self.rng.bool() { "echo a stale lock >&2" } else { ":" };
        self.check_with(
            &format!("[ ! -e $D/tmp ] || {{ {message}; exit 1; }}\n{}", REPLACED.check),
            "$CRASHCHECK_DIR",
        );
        self.options.extend(["--ratchet", "known.json"]);
        let mut always_omitted = Vec::new();
        if self.rng.bool() {
            // The program then ends with its rename.
            always_omitted.extend(3..REPLACED.lines.len());
            self.shell("sed -i 's/acked saved/false/' check");
        }
        self.set_up(&REPLACED, &always_omitted);
        if self.run_release().is_none() {
            self.expect(FAIL, "the first fault")?;
        }
        self.set_up(&REPLACED, &always_omitted);
        self.expect(PASS, "the known fault")?;
        self.set_up(&REPLACED, &[&always_omitted[..], &REPLACED.syncs()[..1]].concat());
        self.expect(FAIL, "a second fault")
    }

    /// A baseline that accepts a stale lock rejects a fault that comes and goes while the lock is held.
    fn enclosed_fault(&mut self) -> Result<(), String> {
        let (lock, unlock) = self.rng.choice(LOCKS).unwrap();
        let mut lock = lock.to_owned();
        let stale = "[ ! -e $D/lock ]";
        let named = format!("{stale} || {{ echo a stale lock >&2; exit 1; }}");
        if self.rng.bool() {
            // Only a checker that looks at the data first can tell what a durable lock hides.
            lock += if self.rng.bool() { "; sync ." } else { "" };
            self.check_with(&format!("{}\n{named}", REPLACED.check), "$CRASHCHECK_DIR");
        } else {
            let first = self.rng.choice([stale, &named]).unwrap();
            self.check_with(&format!("{first}\n{}", REPLACED.check), "$CRASHCHECK_DIR");
        }
        self.options.extend(["--ratchet", "known.json"]);
        let save = |case: &Self, steps: &str| {
            case.fixture
                .write("store", format!("cd data\n{lock}\n{steps}\n{unlock}\necho durable-ack saved\n"));
            case.reset(&REPLACED);
        };
        let safe = "echo new >tmp; sync tmp; mv tmp conf; sync .";
        save(self, safe);
        if self.run_release().is_none() {
            self.expect(FAIL, "a stale lock")?;
        }
        save(self, safe);
        self.expect(PASS, "the known lock")?;
        let fault = self.rng.choice(PASSING_FAULTS).unwrap();
        save(self, fault);
        self.expect(FAIL, "a fault under the lock")
    }

    /// A baseline that accepts a leftover temporary file rejects a fault around its rename.
    fn fault_at_rename(&mut self) -> Result<(), String> {
        let mut tests = [REPLACED.check, "[ ! -e $D/tmp ] || { echo a leftover >&2; exit 1; }"];
        if self.rng.bool() {
            tests[1] = "[ ! -e $D/tmp ]";
        }
        self.rng.shuffle(&mut tests);
        self.check_with(&tests.join("\n"), "$CRASHCHECK_DIR");
        self.options.extend(["--ratchet", "known.json"]);
        self.set_up(&REPLACED, &[]);
        if self.run_release().is_none() {
            self.expect(FAIL, "a leftover file")?;
        }
        self.set_up(&REPLACED, &[]);
        self.expect(PASS, "the known leftover")?;
        let ending = self.rng.choice(FAULTY_ENDINGS).unwrap();
        self.fixture.write("store", format!("cd data\necho new >tmp; sync tmp\n{ending}\n"));
        self.reset(&REPLACED);
        self.expect(FAIL, "a fault at the rename")
    }
}

pub(crate) fn a_known_leftover_hides_no_fault() {
    let first = setting("VERDICT_SEED", 0);
    // With seed 39, the search reports the state that shows the second fault only after the rename.
    for seed in (first..first + setting("VERDICT_PROGRAMS", 4)).chain([39]) {
        let mut case = Case::new(seed);
        let outcome = if seed % 2 == 0 { case.enclosed_fault() } else { case.fault_at_rename() };
        outcome.unwrap_or_else(|why| panic!("VERDICT_SEED={seed}: {why}"));
    }
}

pub(crate) fn generated_programs_get_their_verdicts() {
    let first = setting("VERDICT_SEED", 0);
    let mut wrong = Vec::new();
    for seed in first..first + setting("VERDICT_PROGRAMS", 28) {
        let mut case = Case::new(seed);
        let outcome = match seed % 14 {
            0 => match seed / 14 % 3 {
                0 => case.second_fault(),
                1 => case.enclosed_fault(),
                _ => case.fault_at_rename(),
            },
            1 | 2 => case.slip(),
            3 => case.unsafe_store(),
            4..=6 => case.varied_save(),
            7 => case.delayed_client(),
            _ => case.sound_test(),
        };
        if let Err(why) = outcome {
            eprintln!("seed {seed}: {why}");
            eprintln!(
                "replay: VERDICT_SEED={seed} VERDICT_PROGRAMS=1 cargo test -p crashcheck --test program verdicts::generated"
            );
            wrong.push(seed);
        }
    }
    assert!(wrong.is_empty(), "these seeds got a wrong verdict: {wrong:?}");
}
