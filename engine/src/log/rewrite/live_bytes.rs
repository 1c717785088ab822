//! Measures the live bytes of sealed segments. A measurement is reused until an eighth of those bytes may have
//! been dropped, so idle groups cause no reads.

use std::sync::{Arc, Weak};

use seawall_format::merged::{ENTRY_WEIGHT, RUN_WEIGHT};
use seawall_format::segment::{ENTRY_LEN, RUN_LEN};

use super::{Attempt, Merger, RewritePacer, SourceSegment};
use crate::log::reader::{ReadBuffers, SegmentReader};

/// An unreadable segment is retried after this many rounds, or sooner if it changes.
const RETRY: u32 = 60;

pub(super) struct LiveSize {
    /// Identifies the file that was measured. A repair or rewrite replaces the reader.
    pub(super) reader: Weak<SegmentReader>,
    /// The number of live entries at that time, their total size, and the largest.
    pub(super) entries: u64,
    pub(super) weight: u64,
    pub(super) heaviest: u64,
    /// Why it could not be read, and how many rounds ago.
    pub(super) failed: Option<(String, u32)>,
}

impl LiveSize {
    /// A lower bound on the size of the entries that are still live.
    pub(super) fn least(&self, now: &SourceSegment) -> u64 {
        self.weight.saturating_sub((self.entries - now.entries) * self.heaviest)
    }

    pub(super) fn still_holds(&self, now: &SourceSegment) -> bool {
        self.reader.as_ptr() == Arc::as_ptr(&now.reader)
            && match &self.failed {
                Some((_, rounds)) => self.entries == now.entries && *rounds < RETRY,
                None => self.least(now) >= self.weight - self.weight / 8,
            }
    }
}

impl Merger {
    /// Measures a segment's live entries from its entry table.
    pub(super) fn weigh(&self, source: &SourceSegment, pace: &mut dyn RewritePacer) -> Attempt<LiveSize> {
        let (mut weight, mut heaviest, mut ahead) = (0, 0, ReadBuffers::default());
        for run in self.live_runs(source)? {
            for n in 0..run.count {
                let at = source.reader.table_ahead(&run.name.at(n), run.start + n, &mut ahead);
                let at = at.map_err(source.unreadable())?;
                // A corrupt row is detected later, when its entry is read.
                let len = if at.end() <= source.trailer.cut.into() { u64::from(at.len) } else { 0 };
                let own = len + ENTRY_WEIGHT + if n == 0 { RUN_WEIGHT } else { 0 };
                (weight, heaviest) = (weight + own, own.max(heaviest));
            }
        }
        pace.spent(u64::from(source.trailer.runs) * RUN_LEN as u64 + source.entries * ENTRY_LEN as u64)?;
        Ok(LiveSize {
            reader: Arc::downgrade(&source.reader),
            entries: source.entries,
            weight,
            heaviest,
            failed: None,
        })
    }

    /// Updates the space amplification gauge. An unmeasured segment is estimated from its share of live
    /// entries.
    pub(crate) fn measure(&self) {
        // A rewrite is running, and the gauge is updated when it ends.
        let Ok(weighed) = self.weighed.try_lock() else { return };
        let (catalog, mut all, mut live) = (self.segments.catalog(), 0, 0);
        for trailer in catalog.sealed.values().filter_map(|sealed| sealed.trailer) {
            let Some(entries) = catalog.index.live_entries(trailer.segment) else { continue };
            let len = self.len(&trailer);
            let known = weighed.get(&trailer.segment).filter(|known| known.failed.is_none());
            let (whole, of) =
                known.map_or((len, trailer.entries.into()), |known| (known.weight, known.entries));
            (all, live) = (all + len, live + whole * entries / of.max(1));
        }
        metrics::gauge!("seawall_space_amplification").set(all.max(1) as f64 / live.max(1) as f64);
    }
}
