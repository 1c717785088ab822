//! A small frame waits for the callers that the last one has woken.
//!
//! I own that wait. Without it callers that write in a loop fall into two halves, which take turns at the disk and pay a sync
//! each. (C17) A leader waits only for threads whose frame is settled, and only if they are likely to run within half the time
//! that it took; never longer. Only speed hangs on this. I do not know whether they write again.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use super::leading::Gate;

/// For less it does not pay to sleep once more.
const SHORTEST: Duration = Duration::from_micros(250);
/// A frame that stalled says nothing of the next.
const LONGEST: Duration = Duration::from_millis(10);

/// Under shuttle the clock stands, so that a schedule can be replayed; and it is ahead, so that every disk seems slow.
pub(super) fn now() -> Instant {
    static STILL: LazyLock<Instant> = LazyLock::new(|| Instant::now() + Duration::from_secs(1 << 20));
    if cfg!(feature = "shuttle") { *STILL } else { Instant::now() }
}

/// The threads that wait for one frame, its leader among them.
#[derive(Default)]
pub(super) struct Callers {
    count: AtomicU32,
    /// They are the company of the next frame.
    is_company: AtomicBool,
    /// When the last of such a company left.
    left: OnceLock<Instant>,
    /// The next leader sleeps until then.
    is_awaited: AtomicBool,
}

impl Callers {
    #[inline]
    pub(super) fn enter(&self) {
        self.count.fetch_add(1, SeqCst);
    }

    #[inline]
    pub(super) fn count(&self) -> u32 {
        self.count.load(SeqCst)
    }

    /// Says whether the next leader is to be woken.
    #[inline]
    pub(super) fn leave(&self, now: impl FnOnce() -> Instant) -> bool {
        let is_last = self.count.fetch_sub(1, SeqCst) == 1 && self.is_company.load(SeqCst);
        if is_last {
            self.left.get_or_init(now);
        }
        is_last && self.is_awaited.swap(false, SeqCst)
    }
}

/// The callers of the last frame, unless that had one alone and no frame was next.
#[derive(Default)]
pub(super) struct Company {
    /// Its gate, how many they were, and when it opened.
    last: Option<(Arc<Gate>, u32, Instant)>,
    /// How long a caller takes to leave, as a moving average.
    each: Duration,
    /// Until when they are waited for.
    until: Option<Instant>,
}

impl Company {
    /// A frame is durable `now`, after its write and sync `took` so long.
    pub(super) fn note(&mut self, gate: &Arc<Gate>, took: Duration, now: Instant) {
        gate.callers.is_company.store(true, SeqCst);
        let count = gate.callers.count().max(1);
        if let Some((before, count, opened)) = self.last.replace((gate.clone(), count, now)) {
            let all = (*before.callers.left.get().unwrap_or(&now) - opened).min(LONGEST);
            self.each = (7 * self.each + all / count) / 8;
        }
        let most = LONGEST.min(took / 2);
        self.until = (SHORTEST.max(self.each * count) <= most).then(|| now + most);
    }

    /// How long a leader sleeps at most, unless the last of them wakes it; `None` if it need not.
    #[inline]
    pub(super) fn patience(&self, now: impl FnOnce() -> Instant) -> Option<Duration> {
        let (until, (gate, ..)) = self.until.zip(self.last.as_ref())?;
        gate.callers.is_awaited.store(true, SeqCst);
        (gate.callers.count() > 0).then(|| until.checked_duration_since(now()))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Frames of four callers that take 2 ms, after which the callers leave in so long. Gives the patience at each.
    fn frames(company: &mut Company, leaving: Duration) -> Vec<Option<Duration>> {
        let frame = |_| {
            let (gate, now) = (Arc::<Gate>::default(), Instant::now());
            (0..4).for_each(|_| gate.callers.enter());
            company.note(&gate, 2 * MS, now);
            let patience = company.patience(|| now);
            assert_eq!(company.patience(|| now + 2 * MS), None, "no longer than half a frame");
            let wakes = [(); 4].map(|()| gate.callers.leave(|| now + leaving));
            assert_eq!(wakes, [false, false, false, patience.is_some()]);
            gate.callers.enter();
            assert!(!gate.callers.leave(|| now), "a late ticket wakes nobody");
            assert_eq!(company.patience(|| now), None, "all have left");
            patience
        };
        (0..30).map(frame).collect()
    }

    #[test]
    fn callers_are_waited_for_as_long_as_they_are_quick() {
        let mut company = Company::default();
        assert_eq!(frames(&mut company, MS / 2), [Some(MS); 30]);
        assert_eq!(frames(&mut company, 3 * MS)[5..], [None; 25]);
        assert_eq!(frames(&mut company, MS / 2)[20..], [Some(MS); 10]);
    }

    #[test]
    fn nobody_is_waited_for_after_a_quick_sync() {
        let (mut company, gate, now) = (Company::default(), Arc::<Gate>::default(), Instant::now());
        gate.callers.enter();
        company.note(&gate, MS / 4, now);
        assert_eq!(company.patience(|| now), None);
    }
}
