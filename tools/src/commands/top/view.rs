//! Formats successive monitor readings as the lines of `seawall top`.
//!
//! Rates use the application's clock and reset when the store is reopened. Without a recorder, sync statistics are
//! shown as missing rather than as zero.

use std::collections::VecDeque;

use console::style;
use crashcheck_console::escape::word;
use indicatif::{HumanBytes, HumanCount};
use seawall_monitor::{Distribution, GroupReading, Reading};

/// Intervals in the sparkline.
const HISTORY: usize = 48;
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// A write that has been in progress this long is shown as a stall.
const STALL_SECONDS: f64 = 1.0;

/// The last two readings, and the mean time of a sync in each interval that had one.
pub(super) struct View {
    before: Reading,
    now: Reading,
    syncs: VecDeque<Option<f64>>,
}

impl View {
    pub(super) fn new(first: Reading) -> Self {
        Self { before: first.clone(), now: first, syncs: VecDeque::new() }
    }

    /// Adds a reading and returns the lines to display.
    pub(super) fn next(&mut self, reading: Reading) -> Vec<String> {
        if reading.epoch != self.now.epoch || reading.seconds < self.now.seconds {
            *self = Self::new(reading.clone());
        }
        self.before = std::mem::replace(&mut self.now, reading);
        self.syncs.push_back(self.observed("seawall_sync_seconds").as_ref().and_then(mean));
        if self.syncs.len() > HISTORY {
            self.syncs.pop_front();
        }
        let Reading { cluster, node, epoch, groups, .. } = &self.now;
        let title = format!(
            "cluster {cluster}, node {node}, epoch {epoch}, groups: {}",
            self.value("seawall_groups")
        );
        let mut lines = vec![style(title).bold().to_string()];
        lines.extend(self.alarms().map(|alarm| style(alarm).red().bold().to_string()));
        lines.push(String::new());
        lines.extend(self.work());
        lines.extend(self.space());
        lines.push(String::new());
        let width = groups.iter().map(|of| of.group.to_string().len()).fold(8, usize::max);
        lines.push(
            style(row(width, ["group", "pins", "first", "last", "commit", "snapshot"])).bold().to_string(),
        );
        lines.extend(groups.iter().map(|of| group(width, of)));
        lines
    }

    fn alarms(&self) -> impl Iterator<Item = String> {
        let (stalled, damaged) =
            (self.value("seawall_stalled_seconds"), self.value("seawall_damaged_groups"));
        let removed = self.value("seawall_is_removed") > 0.0;
        let recovering = self.value("seawall_recovering_groups");
        let degraded = self.value("seawall_mirror_is_degraded") > 0.0;
        let alarms = [
            self.now
                .poison
                .as_ref()
                .map(|why| format!("POISONED: {}; fix the disk, then restart", word(why))),
            removed.then(|| "REMOVED: the store's files are gone; replace the node".to_owned()),
            (stalled >= STALL_SECONDS).then(|| format!("STALLED for {}; move leaders away", time(stalled))),
            (damaged > 0.0).then(|| format!("DAMAGED groups: {damaged}; repair them from a peer")),
            degraded.then(|| "DEGRADED: a mirror member is out of service; check its disk".to_owned()),
            (recovering > 0.0).then(|| format!("RECOVERING groups: {recovering}; they vote once caught up")),
        ];
        alarms.into_iter().flatten()
    }

    fn work(&self) -> Vec<String> {
        let records = format!("durable  {} records/s", self.rate("seawall_durable_records"));
        let Some((syncs, frames)) =
            self.observed("seawall_sync_seconds").zip(self.observed("seawall_frame_bytes"))
        else {
            return vec![
                records,
                "syncs    not counted: the application has no seawall_monitor::Recorder".to_owned(),
            ];
        };
        let took = mean(&syncs).map_or_else(String::new, |mean| {
            let most = syncs.bound_of(0.99).map(|bound| format!(", 99 % within {}", time(bound)));
            format!(", mean {}{}", time(mean), most.unwrap_or_default())
        });
        let (votes, refused) =
            (self.rate("seawall_vote_writes"), self.rate("rejected_requests_due_to_admission_control"));
        vec![
            format!(
                "{records}, {}/s, {votes} votes/s; {refused} refused/s",
                HumanBytes(self.each_second(frames.sum))
            ),
            format!("syncs    {}/s{took}", HumanCount(self.each_second(syncs.count() as f64))),
            format!("latency  {}", self.sparkline()),
            format!(
                "damage   {} found by scrubs, {} repaired, {} misread",
                self.value("seawall_scrub_damaged"),
                self.value("seawall_entries_repaired"),
                self.value("seawall_misreads")
            ),
        ]
    }

    fn space(&self) -> [String; 2] {
        let bytes = |name| HumanBytes(self.value(name) as u64);
        let (waiting, age) =
            (bytes("seawall_in_flight_bytes"), time(self.value("seawall_in_flight_seconds")));
        let (segments, reserve) = (self.value("seawall_segments"), self.value("seawall_reserve_segments"));
        [
            format!("unsynced {waiting}, the oldest for {age}"),
            format!(
                "segments {segments} in use, {reserve} in reserve, {} each",
                bytes("seawall_segment_bytes")
            ),
        ]
    }

    fn sparkline(&self) -> String {
        let peak = self.syncs.iter().flatten().copied().fold(0.0, f64::max);
        let highest = (BARS.len() - 1) as f64;
        let bar = |mean: f64| BARS[(mean / peak * highest).round().clamp(0.0, highest) as usize];
        let bars: String = self.syncs.iter().map(|mean| mean.map_or('·', bar)).collect();
        format!("{} up to {}", style(bars).cyan(), time(peak))
    }

    fn value(&self, name: &str) -> f64 {
        self.now.values.get(name).copied().unwrap_or_default()
    }

    fn observed(&self, name: &str) -> Option<Distribution> {
        Some(self.now.distributions.get(name)?.since(self.before.distributions.get(name)?))
    }

    fn rate(&self, name: &str) -> HumanCount {
        HumanCount(
            self.before.values.get(name).map_or(0, |before| self.each_second(self.value(name) - before)),
        )
    }

    fn each_second(&self, amount: f64) -> u64 {
        let seconds = self.now.seconds - self.before.seconds;
        if seconds > 0.0 { (amount / seconds).round() as u64 } else { 0 }
    }
}

fn mean(all: &Distribution) -> Option<f64> {
    (all.count() > 0).then(|| all.sum / all.count() as f64)
}

fn time(seconds: f64) -> String {
    if seconds < 1.0 { format!("{:.2} ms", seconds * 1e3) } else { format!("{seconds:.1} s") }
}

fn row(width: usize, [group, pins, first, last, commit, snapshot]: [&str; 6]) -> String {
    format!("{group:>width$} {pins:>6} {first:>12} {last:>12} {commit:>12} {snapshot:>12}")
}

fn group(width: usize, of: &GroupReading) -> String {
    let [group, first, last, commit] = [of.group, of.first, of.last, of.commit].map(|n| n.to_string());
    let snapshot = of.snapshot.map_or("none".to_owned(), |index| index.to_string());
    let line = row(width, [&group, &of.pinned_segments.to_string(), &first, &last, &commit, &snapshot]);
    if of.damaged { style(line + "  DAMAGED").red().to_string() } else { line }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reading(epoch: u64, seconds: u64, counts: [u64; 3], sum: f64) -> Reading {
        let all = |sum| json!({ "bounds": [0.001, 0.01], "counts": counts, "sum": sum });
        let reading = json!({
            "epoch": epoch,
            "seconds": seconds,
            "values": { "seawall_durable_records": 1500 * seconds },
            "distributions": { "seawall_sync_seconds": all(sum), "seawall_frame_bytes": all(2048.0 * seconds as f64) },
        });
        serde_json::from_value(reading).unwrap()
    }

    #[track_caller]
    fn check(view: &mut View, reading: Reading, parts: &[&str]) {
        console::set_colors_enabled(false);
        let shown = view.next(reading).join("\n");
        assert!(parts.iter().all(|part| shown.contains(part)), "{shown}");
    }

    #[test]
    fn rates_cover_the_last_interval_and_reset_on_reopen() {
        let view = &mut View::new(reading(1, 10, [50, 50, 0], 1.0));
        let first = ["1,500 records/s, 2.00 KiB/s", "50/s, mean 1.00 ms, 99 % within 1.00 ms"];
        check(view, reading(1, 12, [150, 50, 0], 1.1), &first);
        check(view, reading(1, 13, [150, 50, 0], 1.1), &["syncs    0/s\n"]);
        check(view, reading(1, 14, [151, 59, 0], 1.17), &["within 10.00 ms", "▂·█ up to 7.00 ms"]);
        check(view, reading(2, 20, [1, 0, 0], 0.001), &[" 0 records/s", "latency  · up"]);
    }

    #[test]
    fn faults_and_missing_metrics_are_reported() {
        let values =
            json!({ "seawall_stalled_seconds": 2.5, "seawall_damaged_groups": 1, "seawall_is_removed": 1 });
        let reading = json!({ "poison": "\x1b[2J", "values": values, "groups": [{ "damaged": true }] });
        let parts = [
            "POISONED: \\x1b[2J",
            "REMOVED",
            "STALLED for 2.5 s",
            "groups: 1;",
            "none  DAMAGED",
            "not counted",
        ];
        check(&mut View::new(Reading::default()), serde_json::from_value(reading).unwrap(), &parts);
    }
}
