//! Reads the source's log in batches, checks its order, and compares it with the target's.

use std::ops::Range;

use crate::{BoxError, Error, Options, Phase, Progress, Result};

/// The entries of a store of any framework.
pub(crate) trait Entries {
    type Entry: PartialEq;
    /// The term or leader id of an entry, which never decreases along a log.
    type Term: Ord + Clone;

    fn id(entry: &Self::Entry) -> (Self::Term, u64);

    /// Some entries from the start of a range. None, or later ones, if the first is missing.
    async fn read(&mut self, range: Range<u64>) -> Result<Vec<Self::Entry>, BoxError>;
}

/// One pass over the source's log.
pub(crate) struct Pass<E: Entries> {
    phase: Phase,
    range: Range<u64>,
    next: u64,
    /// The term of the entry before `next`.
    term: Option<E::Term>,
}

impl<E: Entries> Pass<E> {
    /// `term` is that of the last purged entry.
    pub(crate) fn new(phase: Phase, range: Range<u64>, term: Option<E::Term>) -> Self {
        Self { phase, next: range.start, range, term }
    }

    /// The term of the last entry that was read or purged.
    pub(crate) fn term(&self) -> Option<&E::Term> {
        self.term.as_ref()
    }

    /// Reports the batches so far as done, and returns the next one, which is never empty.
    pub(crate) async fn next(
        &mut self,
        source: &mut E,
        options: &mut Options<'_>,
    ) -> Result<Option<Vec<E::Entry>>> {
        let Range { start, end } = self.range;
        options.report(Progress { phase: self.phase, done: self.next - start, total: end - start });
        if self.next == end {
            return Ok(None);
        }
        let end = end.min(self.next.saturating_add(options.batch_entries));
        let mut batch = source.read(self.next..end).await.map_err(Error::of_source("read entries of"))?;
        batch.truncate(usize::try_from(end - self.next).unwrap_or(usize::MAX));
        if batch.is_empty() {
            return Err(Error::Gap { index: self.next });
        }
        for entry in &batch {
            let (term, index) = E::id(entry);
            if index != self.next {
                return Err(Error::Gap { index: self.next });
            }
            if self.term.as_ref().is_some_and(|previous| term < *previous) {
                let what = format!("entry {index} has a lower term than the entry before it");
                return Err(Error::Inconsistent { what });
            }
            (self.next, self.term) = (index + 1, Some(term));
        }
        Ok(Some(batch))
    }
}

/// Checks that the target has a batch of the source's entries. The target may return them in smaller batches.
pub(crate) async fn compare<E: Entries>(mut expected: &[E::Entry], target: &mut E) -> Result<()> {
    while let Some(first) = expected.first() {
        let start = E::id(first).1;
        let found = target.read(start..start + expected.len() as u64).await;
        let found = found.map_err(Error::of_target("read entries of"))?;
        let equal = expected.iter().zip(&found).take_while(|(expected, found)| expected == found).count();
        if equal == 0 || equal < found.len().min(expected.len()) {
            return Err(Error::Mismatch {
                what: format!("entry {} is missing or changed", start + equal as u64),
            });
        }
        expected = &expected[equal..];
    }
    Ok(())
}
