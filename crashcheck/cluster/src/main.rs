//! The command that runs seeds of the cluster simulator, and summarizes them.

use std::fmt::Debug;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, ValueEnum};
use seawall_cluster::{Counts, Event, Framework, Plan, Report, run, shrink};

/// The rarest event happens in about one of 400 seeds.
const SEEDS_FOR_ALL_EVENTS: u64 = 5000;

/// Simulate Raft clusters on seawall, with faults. Exits with 1 if a seed fails.
#[derive(Parser)]
struct Arguments {
    /// The Raft library [default: each in turn]
    #[arg(long)]
    framework: Option<Framework>,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How many seeds to run on each framework
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Run seeds for this long on each framework
    #[arg(long, conflicts_with = "seeds")]
    seconds: Option<u64>,
    /// Print each trace, with simulated times and seawall's log
    #[arg(long)]
    verbose: bool,
    /// Drop the steps that a failure does not need, and print the trace of the rest
    #[arg(long)]
    shrink: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut has_passed = true;
    for framework in Framework::value_variants() {
        if arguments.framework.is_none_or(|chosen| chosen == *framework) {
            has_passed &= search(*framework, &arguments);
        }
    }
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns whether all seeds passed.
fn search(framework: Framework, arguments: &Arguments) -> bool {
    let began = Instant::now();
    let mut failures = Counts::new();
    let mut total = Report::default();
    let mut count = 0;
    while arguments.seconds.map_or(count < arguments.seeds, |limit| began.elapsed().as_secs() < limit) {
        let report = run_seed(framework, arguments.seed.wrapping_add(count), arguments);
        add(&mut failures, report.failure.map(|failure| (failure.kind, 1)));
        add(&mut total.events, report.events);
        add(&mut total.excuses, report.excuses);
        count += 1;
    }
    println!("{framework}: {count} seeds from {} in {:.1?}", arguments.seed, began.elapsed());
    print_counts("events", &total.events);
    print_counts("excuses", &total.excuses);
    print_counts("failures", &failures);
    let is_missing = |event: &&Event| event.is_expected_on(framework) && !total.events.contains_key(event);
    let missing: Vec<_> = Event::value_variants().iter().filter(is_missing).collect();
    if count >= SEEDS_FOR_ALL_EVENTS && !missing.is_empty() {
        println!("  never happened, so a step or a habit has no effect: {missing:?}");
        return false;
    }
    failures.is_empty()
}

fn run_seed(framework: Framework, seed: u64, arguments: &Arguments) -> Report {
    let plan = Plan::draw(framework, seed);
    let report = run(&plan, arguments.verbose);
    if let Some(failure) = report.failure.as_ref().filter(|_| arguments.shrink) {
        println!("{}", run(&shrink(plan.clone(), failure.kind), arguments.verbose).trace.join("\n"));
    } else if arguments.verbose {
        println!("{}", report.trace.join("\n"));
    }
    if let Some(failure) = &report.failure {
        println!("seed {seed}: {failure}\n  replay: {}", plan.replay_command());
    }
    report
}

fn add<T: Ord>(total: &mut Counts<T>, counts: impl IntoIterator<Item = (T, u64)>) {
    for (value, count) in counts {
        *total.entry(value).or_default() += count;
    }
}

fn print_counts<T: Debug>(title: &str, counts: &Counts<T>) {
    let items: Vec<_> = counts.iter().map(|(value, count)| format!("{value:?} {count}")).collect();
    println!("  {title}: {}", if items.is_empty() { "none".into() } else { items.join(", ") });
}
