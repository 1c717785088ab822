//! Summarizes a run in sentences: the README's figures, and the workloads where another engine is faster.

use seawall_bench::stats::Estimate;
use seawall_bench::workload::Workload;

use super::data::Figure::{DeviceBytes, EntriesPerSecond, P99Micros};
use super::data::{Figure, Part, Run, Series};
use super::new_store::{JSON, JSON_LIMITED};
use super::{clusters, reads, tables, verdicts};
use crate::engines::{COMPRESSED, MAPPED, RAW};

/// The parts that compare seawall with other projects, and how a sentence introduces each.
const COMPARISONS: [(Part, &str); 5] = [
    (Part::NewStore, "new store"),
    (Part::Compression, "new store"),
    (Part::Steady, "steady state"),
    (Part::Reads, "reopened store"),
    (Part::Cluster, "cluster"),
];

/// A workload where another project's engine does better than seawall with its default options.
struct Deficit<'a> {
    setting: &'static str,
    /// The best of the other engines.
    peer: &'a Series,
    /// seawall's figure divided by the peer's.
    ratio: Estimate,
}

/// Finds the deficits in throughput, or in another figure of which less is better.
fn deficits(run: &Run, figure: Figure) -> Vec<Deficit<'_>> {
    let badness =
        |ratio: &Estimate| if figure == EntriesPerSecond { 1.0 / ratio.median } else { ratio.median };
    let mut found = Vec::new();
    for (part, setting) in COMPARISONS {
        for Series { workload, .. } in run.all(part).filter(|series| series.engine == "seawall") {
            let is_peer = |s: &&Series| {
                s.workload == *workload && !s.engine.starts_with("seawall") && !s.engine.starts_with(RAW)
            };
            let ratios = run.all(part).filter(is_peer).filter_map(|peer| {
                Some(Deficit {
                    setting,
                    peer,
                    ratio: run.ratio(part, workload, figure, ["seawall", &peer.engine])?,
                })
            });
            let worst = ratios.max_by(|a, b| badness(&a.ratio).total_cmp(&badness(&b.ratio)));
            found.extend(worst.filter(|deficit| badness(&deficit.ratio) > 1.005));
        }
    }
    found.sort_by(|a, b| badness(&b.ratio).total_cmp(&badness(&a.ratio)));
    found
}

/// A table of every workload where a peer has higher throughput, a lower p99 or fewer device bytes.
pub(crate) fn behind(run: &Run) -> String {
    let mut rows = Vec::new();
    for (figure, name) in
        [(EntriesPerSecond, "throughput"), (P99Micros, "p99"), (DeviceBytes, "device bytes")]
    {
        // An interval that includes 1 does not show which engine is ahead.
        for Deficit { setting, peer, ratio } in deficits(run, figure).into_iter().filter(Deficit::is_clear) {
            let workload = format!("{setting}, {}", peer.workload);
            rows.push(vec![name.into(), workload, peer.engine.clone(), format!("{:.2}", ratio.median)]);
        }
    }
    tables::table(&["figure", "workload", "best other engine", "seawall / that engine"], 3, rows)
}

impl Deficit<'_> {
    fn is_clear(&self) -> bool {
        !(self.ratio.low..=self.ratio.high).contains(&1.0)
    }
}

/// The README's figures. A sentence is left out if its figures were not measured.
pub(crate) fn headline(run: &Run) -> String {
    let ratio = |part, workload: &str, figure, engines| {
        Some(format!("{:.2}", run.ratio(part, workload, figure, engines)?.median))
    };
    let speed = |part, workload: &str, engines| ratio(part, workload, EntriesPerSecond, engines);
    let appends = |part, peer| {
        let [one, many, batch] = ["1-writer", "64-writers", "batch"]
            .map(|name| speed(part, Workload::known(name).title, ["seawall", peer]));
        Some([one?, many?, batch?])
    };
    let new_store = || {
        let ([one, many, batch], okaywal) =
            (appends(Part::NewStore, "raft-engine")?, appends(Part::NewStore, "okaywal")?);
        Some(format!(
            "**On a new store**, with default options, seawall has {one} times raft-engine's throughput with one \
             writer, {many} times with 64 writers and {batch} times with batches. Against okaywal: {}.",
            okaywal.join(", ")
        ))
    };
    let cluster = || {
        let of = |framework, peer| speed(Part::Cluster, &clusters::title(framework, 64), ["seawall", peer]);
        Some(format!(
            "**A three-node cluster** with 64 clients has {} times the throughput that it has on raft-log (openraft), and \
             {} times that on raft-engine (raft-rs).",
            of("openraft", "raft-log")?,
            of("raft", "raft-engine")?
        ))
    };
    let compression = || {
        let engines = [COMPRESSED, "raft-engine"];
        let bytes = ratio(Part::Compression, JSON, DeviceBytes, engines)?;
        let limited = speed(Part::Compression, JSON_LIMITED, engines)
            .map(|r| format!(", and have {r} times its throughput on a disk limited to 125 MB/s"));
        Some(format!(
            "**With optional compression**, JSON batches write {bytes} times raft-engine's bytes{}.",
            limited.unwrap_or_default()
        ))
    };
    let mapped = speed(Part::Reads, reads::RANDOM, [MAPPED, "lmdb"])
        .map(|r| format!("**With optional mapped reads**, random reads have {r} times LMDB's throughput."));
    let score = format!(
        "{}. [Benchmarks](docs/benchmarks.md) has the method, the machine and all figures.",
        tables::score(&verdicts::all(run))
    );
    let lines = [new_store(), cluster(), compression(), mapped, furthest_behind(run), Some(score)];
    format!("- {}", lines.into_iter().flatten().collect::<Vec<_>>().join("\n- "))
}

/// A sentence on the largest deficits in throughput.
fn furthest_behind(run: &Run) -> Option<String> {
    let all: Vec<_> = deficits(run, EntriesPerSecond).into_iter().filter(Deficit::is_clear).collect();
    let describe = |Deficit { setting, peer, ratio }: &Deficit<'_>| {
        format!("{:.2} of {} ({setting}, {})", ratio.median, peer.engine, peer.workload)
    };
    let worst: Vec<String> = all.iter().take(3).map(describe).collect();
    (!all.is_empty()).then(|| {
        format!("**seawall is behind** in throughput, with default options, on {} of the workloads. The largest gaps: {}.", all.len(), worst.join("; "))
    })
}
