//! The workloads that `targets` can measure, each with its engines and the length of its run.
//!
//! The default parts take about thirty minutes on one volume, with an earlier build.

use seawall_bench::reopen::Request;
use seawall_bench::workload::{APPENDS, Workload};

use crate::engines::{COMPRESSED, EARLIER, GROWING, MAPPED, RAW, UNCOMPRESSED_PEER};

/// A group of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// A node's life: a new store, with snapshots and compaction.
    Life,
    /// Three-node Raft clusters in one process.
    Cluster,
    /// The reference node and etcd.
    Node,
    /// What a node that is behind waits for: reads, the open, snapshot transfers and a replacement.
    CatchUp,
    /// The steady state, bulk loads and CPU time, next to the raw baseline.
    Disk,
    /// What supervision costs a cluster with 1,000 groups.
    Groups,
    /// The first writes to a new store.
    NewStore,
    /// JSON and random payloads with compression, also on a disk with limited bandwidth.
    Compression,
    /// The size of an idle store.
    Idle,
    /// Random reads.
    Reads,
    /// Appends to a store that is warmed up and compacted.
    Steady,
    /// The steady state, compared with an earlier build.
    Earlier,
}

pub(crate) const DEFAULT_PARTS: [Part; 3] = [Part::Life, Part::Cluster, Part::Node];

/// The settings of a node's life.
#[derive(Clone, Copy)]
pub(crate) struct Life {
    pub(crate) workload: &'static Workload,
    /// The entries that each group keeps; 0 never compacts.
    pub(crate) retain: u64,
    pub(crate) neighbour: bool,
    /// A limit on writes, in MB/s.
    pub(crate) bandwidth: Option<u32>,
    /// Ends the run after this many bytes of entries, instead of after a time.
    pub(crate) bytes: Option<u64>,
}

/// How a store reaches its steady state.
#[derive(Clone, Copy)]
pub(crate) struct Cycle {
    /// The turns before the first that is measured.
    pub(crate) warm_up_turns: u64,
    /// The log is dropped after this much payload.
    pub(crate) compact_mib: u64,
}

/// How a row is measured.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Life(Life),
    /// Open stores take turns. Two stores of one build can differ by a few percent, so close comparisons use several.
    Steady {
        workload: &'static Workload,
        stores: u32,
        cycle: Cycle,
    },
    Reads {
        request: Request,
        mib: u64,
    },
    Idle,
    Cluster {
        framework: &'static str,
        clients: usize,
    },
    Node {
        clients: usize,
    },
    /// If the group shares its batches, an engine that reads whole batches reads its files sequentially.
    ColdRead {
        own_batches: bool,
    },
    Open {
        mib: u64,
    },
    Import {
        mib: u64,
    },
    /// `path` is one of those that `seawall-bench-cluster --transfer` knows.
    Transfer {
        path: &'static str,
        mib: u64,
    },
    Replacement {
        megabytes: u64,
    },
    Groups {
        framework: &'static str,
        groups: u64,
    },
}

pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) title: String,
    pub(crate) part: Part,
    pub(crate) kind: Kind,
    /// The first is compared with the others.
    pub(crate) engines: Vec<&'static str>,
    pub(crate) seconds: f64,
    pub(crate) rounds: u32,
}

impl Row {
    /// Whether an earlier build is measured as one more engine, if there is one.
    pub(crate) fn takes_earlier_build(&self) -> bool {
        DEFAULT_PARTS.contains(&self.part)
    }

    /// Whether its size is fixed, so that `seconds` does not apply.
    pub(crate) fn has_fixed_size(&self) -> bool {
        match self.kind {
            Kind::Life(life) => life.bytes.is_some(),
            Kind::Steady { .. } | Kind::Idle | Kind::Cluster { .. } | Kind::Node { .. } => false,
            _ => true,
        }
    }

    /// The size of the volume that it needs.
    pub(crate) fn volume_gib(&self) -> u64 {
        match self.kind {
            Kind::Import { mib } => 2 + 2 * (mib >> 10),
            Kind::Replacement { .. } => 4,
            _ => 2,
        }
    }
}

/// The row whose writes have a fixed rate.
pub(crate) const PACED: &str = "paced";
/// The baseline of an import.
pub(crate) const COPY: &str = "copy";
/// The modes of `seawall-bench-cluster --groups`.
pub(crate) const SUPERVISED: &str = "supervised";
pub(crate) const UNSUPERVISED: &str = "plain";
/// The rounds of the headline rows, and of those that are quick. Fewer give a range, and no interval.
const HEADLINE_ROUNDS: u32 = 7;
const OTHER_ROUNDS: u32 = 3;
const PEERS: &[&str] = &["seawall", "raft-engine", "okaywal"];
/// The rows that have these engines are headline rows.
const WITH_TUNED: &[&str] = &["seawall", "raft-engine", "raft-engine-tuned", "okaywal"];
pub(crate) const NEW_STORE_ENGINES: [&str; 4] = ["seawall", "raft-engine", "okaywal", RAW];
pub(crate) const NEW_STORE_WORKLOADS: [&str; 6] =
    ["1-writer", "1-writer-4k", "64-writers", "batch", "1000-groups", "bulk-64k"];

fn row(part: Part, [name, title]: [&str; 2], kind: Kind, engines: &[&'static str], rounds: u32) -> Row {
    Row { name: name.into(), title: title.into(), part, kind, engines: engines.into(), seconds: 1.0, rounds }
}

/// Every row, in the order of the tables.
pub(crate) fn all() -> Vec<Row> {
    [lives(), clusters(), against_disk(), many_groups(), catch_ups(), others()]
        .into_iter()
        .flatten()
        .collect()
}

fn lives() -> Vec<Row> {
    let life = |workload, retain| Life {
        workload: Workload::known(workload),
        retain,
        neighbour: false,
        bandwidth: None,
        bytes: None,
    };
    // With many groups each keeps fewer entries, because a short run would otherwise end before its first compaction.
    let rows = [
        ("1-writer", "", life("1-writer", 1000), WITH_TUNED, 10.0),
        ("neighbour", ", with a neighbour", Life { neighbour: true, ..life("1-writer", 1000) }, PEERS, 10.0),
        ("1-writer-4k", "", life("1-writer-4k", 1000), PEERS, 10.0),
        ("64-writers", "", life("64-writers", 100), WITH_TUNED, 10.0),
        ("batch", "", life("batch", 1000), WITH_TUNED, 3.0),
        ("1000-groups", "", life("1000-groups", 100), PEERS, 3.0),
        ("never-compacted", ", never compacted", life("1-writer", 0), PEERS, 1.0),
    ];
    let row = |(name, suffix, life, engines, seconds): (_, _, Life, &[&'static str], _)| {
        let title = format!("{}{suffix}", life.workload.title);
        let rounds = if engines == WITH_TUNED { HEADLINE_ROUNDS } else { OTHER_ROUNDS };
        let baseline = (engines == WITH_TUNED).then_some(RAW);
        let engines = [engines, baseline.as_slice()].concat();
        Row { seconds, ..row(Part::Life, [name, &title], Kind::Life(life), &engines, rounds) }
    };
    rows.map(row).into()
}

fn clusters() -> Vec<Row> {
    let mut rows = Vec::new();
    let systems = [
        ("raft-rs", "raft-rs cluster", Some("raft"), ["seawall", "raft-engine"], 5.0),
        ("openraft", "openraft cluster", Some("openraft"), ["seawall", "raft-log-tuned"], 3.0),
        ("node", "reference node", None, ["seawall", "etcd"], 3.0),
    ];
    for (name, title, framework, engines, seconds) in systems {
        for (clients, noun) in [(1, "client"), (64, "clients")] {
            let names: [&str; 2] = [&format!("{name}-{clients}"), &format!("{title}, {clients} {noun}")];
            let (part, kind) = match framework {
                Some(framework) => (Part::Cluster, Kind::Cluster { framework, clients }),
                None => (Part::Node, Kind::Node { clients }),
            };
            let rounds = if clients > 1 { HEADLINE_ROUNDS } else { OTHER_ROUNDS };
            rows.push(Row { seconds, ..row(part, names, kind, &engines, rounds) });
        }
    }
    rows
}

fn against_disk() -> Vec<Row> {
    let steady = |label| {
        let workload = Workload::known(label);
        let names: [&str; 2] = [&format!("disk-{label}"), &format!("steady state, {}", workload.title)];
        // Long enough for the segments to stop growing, and to be recycled.
        let cycle = Cycle { warm_up_turns: 25, compact_mib: (workload.batch_bytes() >> 8).min(64) };
        let kind = Kind::Steady { workload, stores: 3, cycle };
        Row { seconds: 0.1, ..row(Part::Disk, names, kind, &["seawall", RAW], 21) }
    };
    let life = |label, retain, bytes, engines: &[_]| {
        let workload = Workload::known(label);
        let kind = Kind::Life(Life { workload, retain, neighbour: false, bandwidth: None, bytes });
        row(Part::Disk, [label, workload.title], kind, engines, HEADLINE_ROUNDS)
    };
    let load = |label| life(label, 0, Some(400 << 20), &["seawall", GROWING, UNCOMPRESSED_PEER]);
    let mut rows = Vec::from(["1-writer", "batch", "1-writer-64k", "1-writer-1m"].map(steady));
    rows.extend(["load-4k", "load-64k"].map(load));
    rows.push(Row {
        seconds: 3.0,
        rounds: OTHER_ROUNDS,
        ..life(PACED, 1000, None, &["seawall", "raft-engine", RAW])
    });
    rows
}

fn many_groups() -> Vec<Row> {
    let of = |(name, framework)| {
        let names: [&str; 2] = [&format!("{name}-groups"), &format!("{name}, 1,000 groups")];
        row(Part::Groups, names, Kind::Groups { framework, groups: 1000 }, &[SUPERVISED, UNSUPERVISED], 1)
    };
    [("openraft", "openraft"), ("raft-rs", "raft")].map(of).into()
}

fn catch_ups() -> Vec<Row> {
    let row = |names, kind, engines: &[_], rounds| row(Part::CatchUp, names, kind, engines, rounds);
    let logs = ["seawall", "raft-engine"];
    let reads = |request| Kind::Reads { request, mib: 256 };
    let cold = |own_batches| Kind::ColdRead { own_batches };
    let import = |mib| Kind::Import { mib };
    let transfer = |names, path| row(names, Kind::Transfer { path, mib: 400 }, &["seawall"], OTHER_ROUNDS);
    let replacement = Kind::Replacement { megabytes: 300 };
    vec![
        row(["cold-read", "cold read of one group among 101"], cold(true), &logs, HEADLINE_ROUNDS),
        row(["cold-read-shared", "cold read, in shared batches"], cold(false), &logs, HEADLINE_ROUNDS),
        row(["warm-scan", "warm scan"], reads(Request::Scan(1 << 17)), &logs, 21),
        row(["warm-reads", "warm random reads"], reads(Request::Random(1 << 11)), &logs, 21),
        row(["open", "cold open of 256 MiB"], Kind::Open { mib: 256 }, &logs, HEADLINE_ROUNDS),
        row(["import", "snapshot import, 400 MiB"], import(400), &["seawall", COPY], HEADLINE_ROUNDS),
        row(["import-4g", "snapshot import, 4 GiB"], import(4096), &["seawall", COPY], OTHER_ROUNDS),
        transfer(["openraft-send", "transfer, an openraft leader sends"], "openraft-send"),
        transfer(["openraft-rejoin", "transfer, an openraft replacement fetches"], "openraft-rejoin"),
        transfer(["raft-rs-rejoin", "transfer, a raft-rs replacement fetches"], "raft-rs"),
        row(["replacement", "replacing a node of 300 MB"], replacement, &["seawall", "etcd"], OTHER_ROUNDS),
    ]
}

/// The first writes to a store that is never compacted.
pub(crate) fn new_store(
    workload: &'static Workload,
    bandwidth: Option<u32>,
    engines: &[&'static str],
) -> Row {
    let bytes = (workload.label == "bulk-64k").then_some(512 << 20);
    let kind = Kind::Life(Life { workload, retain: 0, neighbour: false, bandwidth, bytes });
    let [suffix, limit] =
        bandwidth.map(|mb| [format!("-at-{mb}"), format!(" at {mb} MB/s")]).unwrap_or_default();
    let (name, title) =
        (format!("new-{}{suffix}", workload.label), format!("new store, {}{limit}", workload.title));
    row(Part::NewStore, [&name, &title], kind, engines, 5)
}

/// The rows outside the default parts.
fn others() -> Vec<Row> {
    let steady = |part, prefix, workload: &'static Workload, engines: &[_], rounds, stores| {
        let (name, title) =
            (format!("{prefix}-{}", workload.label), format!("steady state, {}", workload.title));
        let kind = Kind::Steady { workload, stores, cycle: Cycle { warm_up_turns: 5, compact_mib: 64 } };
        Row { seconds: 0.1, ..row(part, [&name, &title], kind, engines, rounds) }
    };
    let mut rows =
        Vec::from(NEW_STORE_WORKLOADS.map(|w| new_store(Workload::known(w), None, &NEW_STORE_ENGINES)));
    for bandwidth in [None, Some(125)] {
        let json =
            new_store(Workload::known("json-batch"), bandwidth, &[COMPRESSED, "seawall", "raft-engine"]);
        rows.push(Row { part: Part::Compression, ..json });
    }
    for workload in ["batch", "1-writer-4k"].map(Workload::known) {
        rows.push(steady(Part::Compression, "incompressible", workload, &[COMPRESSED, "seawall"], 30, 3));
    }
    let idle = ["idle", "idle after 10,000 entries of 100 B, each synced alone"];
    rows.push(Row { seconds: 60.0, ..row(Part::Idle, idle, Kind::Idle, &["seawall"], 1) });
    let kind = Kind::Reads { request: Request::RandomSum(1 << 16), mib: 1024 };
    rows.push(row(Part::Reads, ["reads", "random reads"], kind, &[MAPPED, "seawall", "lmdb"], 20));
    let random = || APPENDS.iter().filter(|workload| !workload.json);
    let engines = [WITH_TUNED, &["okaywal-tuned", RAW, "raw-crc"]].concat();
    rows.extend(random().map(|workload| steady(Part::Steady, "steady", workload, &engines, 14, 1)));
    let builds = ["seawall", EARLIER];
    rows.extend(random().map(|workload| steady(Part::Earlier, "earlier", workload, &builds, 48, 3)));
    for (names, request) in [
        (["earlier-scan", "sequential reads"], Request::Scan(1 << 17)),
        (["earlier-reads", "random reads"], Request::Random(1 << 13)),
    ] {
        rows.push(row(Part::Earlier, names, Kind::Reads { request, mib: 256 }, &builds, 48));
    }
    rows
}
