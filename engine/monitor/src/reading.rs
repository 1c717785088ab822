//! [`Reading`]: the metrics of a store at one instant, as a value and in the Prometheus text format.
//!
//! This is the message on the monitor's socket, and its size is bounded. The application and the command may be of
//! different releases, so unknown fields and metric names are ignored.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Write};

use seawall::Engine;
use seawall::vfs::Vfs;
use serde::{Deserialize, Serialize};

use crate::names::{Kind, METRICS, Metric};

/// The maximum number of groups in a reading. Each is a time series in Prometheus.
const GROUPS_LISTED: usize = 64;

/// The metrics of a store at one instant.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Reading {
    /// The store's cluster.
    pub cluster: u64,
    /// Its node.
    pub node: u64,
    /// The epoch of this open.
    pub epoch: u64,
    /// Seconds since the monitor started.
    pub seconds: f64,
    /// The error that poisoned the handle.
    pub poison: Option<String>,
    /// Counters and gauges, by the names of [`METRICS`].
    pub values: BTreeMap<String, f64>,
    /// Histograms, by the same names.
    pub distributions: BTreeMap<String, Distribution>,
    /// Up to 64 groups: those that have lost data first, then those that pin the most segments.
    pub groups: Vec<GroupReading>,
}

/// The metrics of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupReading {
    /// The group id.
    pub group: u64,
    /// Sealed segments that hold its entries.
    pub pinned_segments: usize,
    /// The first index of its log.
    pub first: u64,
    /// The last index of its log.
    pub last: u64,
    /// The commit index.
    pub commit: u64,
    /// The last index that its snapshot covers.
    pub snapshot: Option<u64>,
    /// Whether it has lost acknowledged data.
    pub damaged: bool,
}

/// A histogram.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Distribution {
    /// The upper bound of each bucket except the last, which is unbounded.
    pub bounds: Vec<f64>,
    /// The number of observations in each bucket.
    pub counts: Vec<u64>,
    /// The sum of all observations.
    pub sum: f64,
}

impl Distribution {
    /// The number of observations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.cumulative().last().map_or(0, |(_, count)| count)
    }

    /// The observations that were made since an earlier reading.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let counts = self.counts.iter().zip(&earlier.counts).map(|(now, then)| now.saturating_sub(*then));
        Self { bounds: self.bounds.clone(), counts: counts.collect(), sum: self.sum - earlier.sum }
    }

    /// The upper bound of the bucket that contains the quantile `share` (0 to 1), or `None` for the unbounded bucket.
    #[must_use]
    pub fn bound_of(&self, share: f64) -> Option<f64> {
        let wanted = self.count() as f64 * share;
        self.cumulative().find(|(_, count)| *count as f64 >= wanted)?.0
    }

    fn cumulative(&self) -> impl Iterator<Item = (Option<f64>, u64)> {
        self.counts.iter().enumerate().scan(0_u64, |total, (at, count)| {
            *total = total.saturating_add(*count);
            Some((self.bounds.get(at).copied(), *total))
        })
    }
}

impl Reading {
    /// The metrics that come from the store's status, for an application with an exporter of its own. This may block on the
    /// disk.
    pub fn of<V: Vfs>(engine: &Engine<V>, seconds: f64) -> Self {
        let status = engine.status();
        let groups = status.groups.iter().map(|(id, group)| GroupReading {
            group: id.0,
            pinned_segments: engine.pinned_segments(*id),
            first: group.first.0,
            last: group.last.index.0,
            commit: group.commit.0,
            snapshot: group.snapshot.map(|pointer| pointer.id.index.0),
            damaged: !group.lost.is_empty(),
        });
        let mut groups: Vec<_> = groups.collect();
        let values = [
            ("seawall_is_poisoned", f64::from(status.poison.is_some())),
            ("seawall_is_removed", f64::from(status.removed)),
            ("seawall_stalled_seconds", status.stalled.unwrap_or_default().as_secs_f64()),
            ("seawall_in_flight_bytes", status.in_flight_bytes as f64),
            ("seawall_in_flight_seconds", status.in_flight_age.unwrap_or_default().as_secs_f64()),
            (
                "seawall_mirror_is_degraded",
                f64::from(status.mirror.is_some_and(|mirror| mirror.out.is_some())),
            ),
            ("seawall_segments", status.segments as f64),
            ("seawall_segment_bytes", status.segment_bytes as f64),
            ("seawall_reserve_segments", status.reserve as f64),
            ("seawall_merge_is_held", f64::from(status.merge.held.is_some())),
            ("seawall_groups", groups.len() as f64),
            ("seawall_damaged_groups", groups.iter().filter(|group| group.damaged).count() as f64),
            (
                "seawall_recovering_groups",
                (status.groups.values().filter(|group| group.recovering).count()
                    + engine.stale_groups().len()) as f64,
            ),
            ("seawall_durable_records", status.durable.0 as f64),
        ];
        groups.sort_by_key(|group| Reverse((group.damaged, group.pinned_segments)));
        groups.truncate(GROUPS_LISTED);
        Self {
            cluster: status.identity.cluster,
            node: status.identity.node,
            epoch: status.epoch.0,
            seconds,
            poison: status.poison,
            values: values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            distributions: BTreeMap::new(),
            groups,
        }
    }

    /// Writes the reading in the Prometheus text format.
    ///
    /// # Errors
    /// Any error of `out`.
    pub fn write_prometheus(&self, out: &mut impl Write) -> io::Result<()> {
        let labels = format!("cluster=\"{}\",node=\"{}\"", self.cluster, self.node);
        for Metric { name, kind, help, .. } in METRICS {
            let mut head = |kind| writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
            match kind {
                Kind::Counter | Kind::Gauge => {
                    let Some(value) = self.values.get(*name) else { continue };
                    head(if *kind == Kind::Counter { "counter" } else { "gauge" })?;
                    writeln!(out, "{name}{{{labels}}} {value}")?;
                }
                Kind::ByReason(reasons) => {
                    let value = |reason| Some((reason, self.values.get(&format!("{name}.{reason}"))?));
                    let Some(all) = reasons.iter().map(value).collect::<Option<Vec<_>>>() else { continue };
                    head("counter")?;
                    for (reason, value) in all {
                        writeln!(out, "{name}{{{labels},reason=\"{reason}\"}} {value}")?;
                    }
                }
                Kind::ByGroup => {
                    head("gauge")?;
                    for GroupReading { group, pinned_segments, .. } in &self.groups {
                        writeln!(out, "{name}{{{labels},group=\"{group}\"}} {pinned_segments}")?;
                    }
                }
                Kind::Histogram(_) => {
                    let Some(all) = self.distributions.get(*name) else { continue };
                    head("histogram")?;
                    for (bound, count) in all.cumulative() {
                        let bound = bound.map_or("+Inf".to_owned(), |bound| bound.to_string());
                        writeln!(out, "{name}_bucket{{{labels},le=\"{bound}\"}} {count}")?;
                    }
                    writeln!(out, "{name}_sum{{{labels}}} {}", all.sum)?;
                    writeln!(out, "{name}_count{{{labels}}} {}", all.count())?;
                }
            }
        }
        Ok(())
    }
}
