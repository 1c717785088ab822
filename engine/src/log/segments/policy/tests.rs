//! Replays traces of appends and compactions against the policy, and counts the files that it would create and delete.

use std::collections::VecDeque;

use super::*;
use crate::types::options::CreateOptions;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const AGE: Duration = Duration::from_secs(10);

/// A log of equal frames in a store with the default geometry.
struct Store {
    policy: PoolPolicy,
    frame: u64,
    /// The time between two frames.
    pace: Duration,
    since_rotation: Duration,
    /// Ascending.
    spares: Vec<u64>,
    /// The length and the frames of each segment. The last one is active.
    segments: VecDeque<(u64, u64)>,
    state_bytes: u64,
    is_archived: bool,
    /// The files created and deleted so far.
    churn: usize,
}

impl Store {
    fn new(frame: u64, pace: Duration) -> Self {
        let policy = PoolPolicy::new(CreateOptions::new(1, 1).shape([0; 16]));
        let (spares, segments) = (vec![256 * KIB; RESERVED_SEGMENTS], [(256 * KIB, 0)].into());
        let since_rotation = Duration::ZERO;
        Self {
            policy,
            frame,
            pace,
            since_rotation,
            spares,
            segments,
            state_bytes: 0,
            is_archived: false,
            churn: 0,
        }
    }

    fn spares(&self) -> Spares {
        Spares { count: self.spares.len(), longest: self.spares[self.spares.len() - 1] }
    }

    fn add(&mut self, len: u64) {
        self.spares.insert(self.spares.partition_point(|other| *other <= len), len);
    }

    fn active(&self) -> (u64, u64) {
        self.segments[self.segments.len() - 1]
    }

    fn pause(&mut self, time: Duration) {
        self.since_rotation += time;
        if self.policy.is_quiet(self.since_rotation, AGE) {
            self.policy.note_quiet();
            while self.policy.has_surplus(self.spares()) {
                self.spares.pop();
                self.churn += 1;
            }
        }
    }

    fn append(&mut self, count: u64) {
        for _ in 0..count {
            self.pause(self.pace);
            let (len, frames) = self.active();
            let used = frames * self.frame;
            if used + self.frame > len / 2 && self.spares.len() == RESERVED_SEGMENTS {
                self.add(self.policy.next_length(self.spares()));
                self.churn += 1;
            }
            if used + self.frame > len {
                let (next, Self { state_bytes, is_archived, .. }) = (self.spares.pop().unwrap(), &*self);
                let live_bytes = self.segments.iter().map(|(len, _)| len).sum::<u64>() - len;
                let (state_bytes, is_archived) = (*state_bytes, *is_archived);
                self.policy
                    .note_rotation(Filled { len, used, frames, state_bytes, live_bytes, is_archived }, next);
                self.policy.note_gap(std::mem::take(&mut self.since_rotation));
                self.segments.push_back((next, 0));
            }
            self.segments.back_mut().unwrap().1 += 1;
        }
    }

    fn compact(&mut self, retained: u64) {
        while self.segments.iter().skip(1).map(|(_, frames)| frames).sum::<u64>() >= retained {
            self.policy.note_reclaim();
            let (len, _) = self.segments.pop_front().unwrap();
            if self.policy.keeps(len, self.spares()) { self.add(len) } else { self.churn += 1 }
        }
    }

    /// Compacts to the last `retained` frames after each of `cycles`, and repeats that `rounds` times.
    fn run(&mut self, rounds: usize, cycles: &[u64], retained: u64, pause: Duration) {
        for frames in cycles.repeat(rounds) {
            self.append(frames);
            self.compact(retained);
            self.pause(pause);
        }
    }

    fn mib(&self) -> u64 {
        self.segments.iter().map(|(len, _)| len).chain(&self.spares).sum::<u64>() / MIB
    }
}

const FAST: Duration = Duration::from_micros(200);
const SLOW: Duration = Duration::from_secs(1);

#[test]
fn a_compacted_log_settles_on_a_fixed_set_of_files() {
    // The bytes of a frame, the frames between compactions, those retained, and the resulting segment length.
    let traces: [(u64, &[u64], u64, u64); 8] = [
        (512, &[1000], 1000, 512 * KIB),
        (4 * KIB, &[10], 1, 4 * MIB),
        (4 * KIB, &[1000], 1000, 4 * MIB),
        (4 * KIB, &[10_000], 1000, 16 * MIB),
        (4 * KIB, &[200_000], 5000, 64 * MIB),
        (4 * KIB, &[200_000, 20_000, 1000], 5000, 64 * MIB),
        (16 * KIB, &[100], 100, 4 * MIB),
        (104 * KIB, &[10], 10, 32 * MIB),
    ];
    for (frame, cycles, retained, len) in traces {
        for (pace, pause) in [(FAST, Duration::ZERO), (SLOW, Duration::ZERO), (FAST, AGE / 2)] {
            let mut store = Store::new(frame, pace);
            let rounds = (30_000 / cycles[0]).max(4) as usize;
            store.run(rounds, cycles, retained, pause);
            let settled = store.churn;
            store.run(rounds, cycles, retained, pause);
            let trace = format!("{frame} B, {cycles:?}, {pace:?}, {pause:?}");
            assert_eq!((store.active().0, store.churn), (len, settled), "{trace}");
        }
    }
}

#[test]
fn a_log_that_is_never_compacted_preallocates_little_beyond_its_size() {
    let mut store = Store::new(4 * KIB, FAST);
    for written in (16..=1024).step_by(16) {
        store.append(16 * MIB / store.frame);
        assert!(store.mib() <= written + (written * 3 / 4).min(97), "{} of {written} MiB", store.mib());
    }
    assert_eq!(store.active().0, 64 * MIB);
}

#[test]
fn a_single_backlog_returns_its_space() {
    let mut store = Store::new(4 * KIB, FAST);
    store.run(20, &[1000], 1000, Duration::ZERO);
    store.run(1, &[500_000], 1000, Duration::ZERO);
    assert_eq!(store.spares.len(), SEGMENTS_KEPT);
}

#[test]
fn the_pool_is_trimmed_when_the_log_stops_and_shrinks_when_cycles_get_shorter() {
    for stops in [true, false] {
        let mut store = Store::new(4 * KIB, FAST);
        store.run(3, &[200_000], 1000, Duration::ZERO);
        assert!(store.spares.len() > 2 * SEGMENTS_KEPT);
        if stops {
            store.pause(AGE);
        } else {
            store.run(30, &[16_384], 1000, Duration::ZERO);
        }
        assert_eq!(store.spares.len(), if stops { RESERVED_SEGMENTS + 1 } else { SEGMENTS_KEPT });
    }
}

#[test]
fn a_trickle_is_idle_after_a_burst_but_not_in_a_log_that_was_always_slow() {
    for (pace, is_idle) in [(FAST, true), (SLOW, false)] {
        let mut store = Store::new(4 * KIB, pace);
        store.run(5, &[1000], 1000, Duration::ZERO);
        store.pace = SLOW;
        store.append(60);
        let lull = Lull { since_write: SLOW, since_load: 60 * SLOW, since_rotation: store.since_rotation };
        assert_eq!(store.policy.is_idle(lull, AGE), is_idle);
        assert!(!store.policy.is_idle(Lull { since_load: AGE, ..lull }, AGE));
        assert!(store.policy.is_idle(Lull { since_write: 3 * AGE, ..lull }, AGE));
    }
}

#[test]
fn a_large_state_or_an_archive_needs_longer_segments() {
    for (state_bytes, is_archived, len) in [(0, false, 4), (MIB / 2, false, 16), (0, true, 64)] {
        let mut store = Store { state_bytes, is_archived, ..Store::new(4 * KIB, FAST) };
        store.run(50, &[1000], 1000, Duration::ZERO);
        assert_eq!(store.active().0, len * MIB);
    }
}
