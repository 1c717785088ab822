//! The table of all metrics. Tests compare it with the engine's source, the documentation, the alert rules and the
//! dashboard.

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// A monotonic counter.
    Counter,
    /// A value that can go up and down.
    Gauge,
    /// A gauge for each group that a reading lists.
    ByGroup,
    /// A counter for each of these values of the label `reason`.
    ByReason(&'static [&'static str]),
    /// A histogram with these upper bucket bounds, plus an unbounded bucket.
    Histogram(&'static [f64]),
}

/// One metric.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Metric {
    /// Its name.
    pub name: &'static str,
    /// Its kind.
    pub kind: Kind,
    /// Its description.
    pub help: &'static str,
    /// Whether the [`Recorder`](crate::Recorder) collects it across all stores of the process. Otherwise it is read from
    /// the status of one store.
    pub of_process: bool,
}

const SECONDS: &[f64] =
    &[1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];
const LONG: &[f64] = &[1e-3, 0.01, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0, 1000.0, 3000.0];
const OF_CHUNKS: &[&str] = &["altered", "foreign", "not_offered", "oversized", "short"];
const OF_INSTALLS: &[&str] = &[
    "conflict",
    "foreign",
    "incomplete",
    "malformed",
    "no_space",
    "not_offered",
    "overloaded",
    "oversized",
    "stale",
    "storage",
];
const BYTES: &[f64] = &[4096.0, 16384.0, 65536.0, 262144.0, 1048576.0, 4194304.0, 16777216.0];

/// Every metric.
pub const METRICS: &[Metric] = &[
    store("seawall_is_poisoned", Kind::Gauge, "1 if the store is poisoned and refuses all writes"),
    store("seawall_is_removed", Kind::Gauge, "1 if the store's files were deleted while it was open"),
    store(
        "seawall_stalled_seconds",
        Kind::Gauge,
        "age of the oldest unfinished write, fsync or wait for space",
    ),
    store("seawall_in_flight_bytes", Kind::Gauge, "bytes submitted but not yet durable"),
    store("seawall_in_flight_seconds", Kind::Gauge, "age of the oldest record that is not durable"),
    store("seawall_mirror_is_degraded", Kind::Gauge, "1 if a mirror member has failed"),
    store("seawall_segments", Kind::Gauge, "segments with records"),
    store("seawall_segment_bytes", Kind::Gauge, "bytes in a segment"),
    store("seawall_reserve_segments", Kind::Gauge, "preallocated segments; entries are refused below 4"),
    store("seawall_merge_is_held", Kind::Gauge, "1 if a segment rewrite is due but blocked"),
    store("seawall_groups", Kind::Gauge, "groups in the store"),
    store("seawall_damaged_groups", Kind::Gauge, "groups with corrupt or missing data"),
    store(
        "seawall_recovering_groups",
        Kind::Gauge,
        "groups of a replacement or a stale store that have not caught up, and do not vote",
    ),
    store("seawall_durable_records", Kind::Counter, "the last position that was acknowledged"),
    store("seawall_pinned_segments", Kind::ByGroup, "sealed segments kept until this group is compacted"),
    process("seawall_sync_seconds", Kind::Histogram(SECONDS), "fsync latency of the log"),
    process("seawall_frame_bytes", Kind::Histogram(BYTES), "bytes written per fsync"),
    process("seawall_vote_writes", Kind::Counter, "new votes that were submitted"),
    process("seawall_rotations", Kind::Counter, "segments started"),
    process("seawall_segments_recycled", Kind::Counter, "segments recycled or deleted"),
    process("seawall_moved_bytes", Kind::Counter, "bytes written by segment rewrites"),
    process(
        "seawall_space_amplification",
        Kind::Gauge,
        "bytes of sealed segments for each live byte, estimated",
    ),
    process("seawall_reclaim_failures", Kind::Counter, "failed attempts to reclaim space"),
    process("seawall_entries_repaired", Kind::Counter, "entries repaired with a peer's copy"),
    process("seawall_scrubbed_bytes", Kind::Counter, "bytes verified by scrubs"),
    process("seawall_scrub_damaged", Kind::Counter, "corrupt entries found by scrubs"),
    process("seawall_pins_given_up", Kind::Counter, "segments recycled before they were archived"),
    process("seawall_misreads", Kind::Counter, "reads that failed their checksum only once"),
    process("seawall_evidence_events", Kind::Counter, "events written to the audit log"),
    process("seawall_mirror_healed", Kind::Counter, "repairs of one mirror member from the other"),
    process("seawall_mirror_sides_in", Kind::Gauge, "healthy members of the mirror that changed last"),
    process("seawall_poisoned", Kind::Counter, "handles that were poisoned"),
    process("seawall_callback_panics", Kind::Counter, "panics in the application's callbacks"),
    process("seawall_invariant_violations", Kind::Counter, "attempts to lower a commit index"),
    process(
        "rejected_requests_due_to_admission_control",
        Kind::Counter,
        "batches refused because too much was in flight",
    ),
    process("seawall_publish_seconds", Kind::Histogram(LONG), "time to write and publish a snapshot"),
    process("seawall_published_bytes", Kind::Counter, "uncompressed bytes of published snapshots"),
    process("seawall_transfer_seconds", Kind::Histogram(LONG), "time to receive a snapshot"),
    process("seawall_transfer_sent_bytes", Kind::Counter, "chunk bytes sent to peers"),
    process("seawall_transfer_received_bytes", Kind::Counter, "valid chunk bytes received from peers"),
    process(
        "seawall_transfer_refused_chunks",
        Kind::ByReason(OF_CHUNKS),
        "received chunks that were refused, by reason",
    ),
    process("seawall_install_seconds", Kind::Histogram(LONG), "time to install a snapshot"),
    process("seawall_installed_bytes", Kind::Counter, "uncompressed bytes of installed snapshots"),
    process("snapshot_install_failures", Kind::ByReason(OF_INSTALLS), "failed snapshot installs, by reason"),
    process("commit_index_monotonic", Kind::Gauge, "1 until the application lowers a commit index"),
];

const fn store(name: &'static str, kind: Kind, help: &'static str) -> Metric {
    Metric { name, kind, help, of_process: false }
}

const fn process(name: &'static str, kind: Kind, help: &'static str) -> Metric {
    Metric { name, kind, help, of_process: true }
}
