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
    store("seawall_is_poisoned", Kind::Gauge, "1 if the handle acknowledges nothing more"),
    store("seawall_is_removed", Kind::Gauge, "1 if the store's files were removed under the handle"),
    store(
        "seawall_stalled_seconds",
        Kind::Gauge,
        "age of the oldest write, sync or wait for room that is under way",
    ),
    store("seawall_in_flight_bytes", Kind::Gauge, "bytes that wait to be durable"),
    store("seawall_in_flight_seconds", Kind::Gauge, "age of the oldest record that is not durable"),
    store("seawall_mirror_is_degraded", Kind::Gauge, "1 if a side of a mirror is out"),
    store("seawall_segments", Kind::Gauge, "segments with records"),
    store("seawall_segment_bytes", Kind::Gauge, "bytes in a segment"),
    store("seawall_reserve_segments", Kind::Gauge, "prepared segments; entries are refused below 4"),
    store("seawall_merge_is_held", Kind::Gauge, "1 if a merge is due and cannot be done"),
    store("seawall_groups", Kind::Gauge, "groups in the store"),
    store("seawall_damaged_groups", Kind::Gauge, "groups that lack something that was acknowledged"),
    store(
        "seawall_recovering_groups",
        Kind::Gauge,
        "groups of a replacement that have not caught up, and do not vote",
    ),
    store("seawall_durable_records", Kind::Counter, "the last position that was acknowledged"),
    store(
        "seawall_pinned_segments",
        Kind::ByGroup,
        "sealed segments that wait for the compaction of a group",
    ),
    process("seawall_sync_seconds", Kind::Histogram(SECONDS), "how long the sync of a frame took"),
    process("seawall_frame_bytes", Kind::Histogram(BYTES), "bytes that were written for one sync"),
    process("seawall_vote_writes", Kind::Counter, "new votes that were submitted"),
    process("seawall_rotations", Kind::Counter, "segments that were begun"),
    process("seawall_segments_recycled", Kind::Counter, "segments whose space came back"),
    process("seawall_moved_bytes", Kind::Counter, "bytes that merges wrote"),
    process(
        "seawall_space_amplification",
        Kind::Gauge,
        "bytes of sealed segments for each live byte, estimated",
    ),
    process("seawall_reclaim_failures", Kind::Counter, "times that space did not come back for an error"),
    process("seawall_entries_repaired", Kind::Counter, "entries that a peer gave back"),
    process("seawall_scrubbed_bytes", Kind::Counter, "bytes that a scrub found sound"),
    process("seawall_scrub_damaged", Kind::Counter, "entries that a scrub found damaged"),
    process("seawall_pins_given_up", Kind::Counter, "segments that went before the archive said it had them"),
    process("seawall_misreads", Kind::Counter, "reads that were wrong, and right the second time"),
    process("seawall_evidence_events", Kind::Counter, "events written to the evidence file"),
    process("seawall_mirror_healed", Kind::Counter, "times that one side was healed from the other"),
    process("seawall_mirror_sides_in", Kind::Gauge, "sides that are in, of the mirror that changed last"),
    process("seawall_poisoned", Kind::Counter, "handles that were poisoned"),
    process("seawall_callback_panics", Kind::Counter, "panics in the host's callbacks"),
    process("seawall_invariant_violations", Kind::Counter, "commit indexes offered below the last"),
    process(
        "rejected_requests_due_to_admission_control",
        Kind::Counter,
        "batches refused because too much was in flight",
    ),
    process(
        "seawall_publish_seconds",
        Kind::Histogram(LONG),
        "from the beginning of a snapshot until it was published",
    ),
    process("seawall_published_bytes", Kind::Counter, "raw bytes of the snapshots that were published"),
    process(
        "seawall_transfer_seconds",
        Kind::Histogram(LONG),
        "from an offer until its snapshot had arrived whole",
    ),
    process("seawall_transfer_sent_bytes", Kind::Counter, "bytes of chunks that were given to peers"),
    process("seawall_transfer_received_bytes", Kind::Counter, "bytes of sound chunks that came from peers"),
    process(
        "seawall_transfer_refused_chunks",
        Kind::ByReason(OF_CHUNKS),
        "chunks of peers that were refused, by reason",
    ),
    process("seawall_install_seconds", Kind::Histogram(LONG), "how long the install of a snapshot took"),
    process("seawall_installed_bytes", Kind::Counter, "raw bytes of the snapshots that were installed"),
    process(
        "snapshot_install_failures",
        Kind::ByReason(OF_INSTALLS),
        "snapshots of a leader that were not installed, by reason",
    ),
    process("commit_index_monotonic", Kind::Gauge, "1 until the host offers a commit index below the last"),
];

const fn store(name: &'static str, kind: Kind, help: &'static str) -> Metric {
    Metric { name, kind, help, of_process: false }
}

const fn process(name: &'static str, kind: Kind, help: &'static str) -> Metric {
    Metric { name, kind, help, of_process: true }
}
