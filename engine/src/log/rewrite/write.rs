//! Writes the live entries of several segments into one file, and swaps it in. Appends nothing to the log.
//!
//! - An entry is omitted only if the record that dropped it is durable, and copied only if its checksum is
//!   valid.
//! - The output is synced before it takes the highest source's name, and that name is durable before any
//!   other source is recycled. After a crash, every live entry exists once or twice.
//! - At every step, a lookup returns a file that holds the entry.

use std::sync::Arc;

use seawall_format::merged::{NEW_NAME, RECOVERED_TO};
use seawall_format::record::Record;
use seawall_format::segment::{Header, Run, Trailer};
use seawall_format::timeline::UNKNOWN;
use seawall_format::types::{GroupId, Position, SegmentId};

use super::output::{DOING, Output};
use super::{Attempt, Interruption, Merger, RewritePacer, SourceSegment, Substitute, Substitutes};
use crate::log::other_past::copied_in;
use crate::log::reader::{ReadBuffers, SegmentReader};
use crate::log::segments::alone;
use crate::state::index::Location;
use crate::sync::AbortableGuard;
use crate::types::error::{Error, Result};
use crate::vfs::DynFile;

/// Sorts runs by group and index, so that adjacent runs from different sources coalesce.
fn order(run: &Run) -> (GroupId, u64) {
    (run.name.group, run.name.id.index.0)
}

impl Merger {
    /// Rewrites adjacent segments. Returns the bytes written, or `None` if that must wait or is no longer
    /// needed.
    pub(super) fn merge(
        &self,
        sources: &[&SourceSegment],
        pace: &mut dyn RewritePacer,
    ) -> Attempt<Option<u64>> {
        let last = sources.last().expect("a rewrite has a source segment");
        let _span =
            tracing::debug_span!(target: "seawall::log::merge::write", "merge", into = last.trailer.segment.0, of = sources.len()).entered();
        let mut runs = Vec::new();
        for source in sources {
            runs.extend(self.live_runs(source)?.into_iter().map(|run| (*source, run)));
        }
        self.replace_sources(sources, runs, None, pace)
    }

    /// Replaces the sources with a segment that holds `runs`. A rebuild passes its substitutes, and the lock that it
    /// holds against repairs.
    pub(super) fn replace_sources(
        &self,
        sources: &[&SourceSegment],
        mut runs: Vec<(&SourceSegment, Run)>,
        rebuild: Option<(&Substitutes, &AbortableGuard<'_>)>,
        pace: &mut dyn RewritePacer,
    ) -> Attempt<Option<u64>> {
        runs.sort_unstable_by_key(|(_, run)| order(run));
        // The records that dropped the omitted entries must be durable first.
        let dropped = self.segments.catalog().dropped;
        failpoint!(MergedBeforeDurable, let dropped = Position(0));
        if runs.is_empty() || !pace.is_durable(dropped)? {
            return Ok(None);
        }
        let vfs = &self.segments.vfs;
        let file =
            self.segments.cache.make_way(|| vfs.create(NEW_NAME)).map_err(Error::space(DOING, NEW_NAME))?;
        let merged = self
            .write(file, sources, &runs, rebuild.map(|(substitutes, _)| substitutes), pace)
            .and_then(|(trailer, runs)| {
                pace.spent(0)?;
                sources.iter().try_for_each(|source| self.check_past(source))?;
                Ok(self.publish(sources, trailer, &runs, rebuild.is_some())?.then_some(trailer.cut.into()))
            });
        match merged {
            Ok(Some(_)) | Err(Interruption::Other(Error::Io { .. } | Error::Poisoned { .. })) => {}
            _ => vfs.remove(NEW_NAME).map_err(Error::io("remove", NEW_NAME))?,
        }
        merged
    }

    /// Fails if the entries that were copied from a source may be those of an abandoned past.
    fn check_past(&self, source: &SourceSegment) -> Attempt<()> {
        let is_foreign = self.segments.reads_other_past(source.trailer.segment, &source.reader);
        if is_foreign.map_err(source.unreadable())? { Err(copied_in(&source.reader).into()) } else { Ok(()) }
    }

    /// Writes and syncs the output, which takes the number and end position of the last source.
    fn write(
        &self,
        file: DynFile,
        sources: &[&SourceSegment],
        runs: &[(&SourceSegment, Run)],
        substitutes: Option<&Substitutes>,
        pace: &mut dyn RewritePacer,
    ) -> Attempt<(Trailer, Vec<Run>)> {
        let (last, others) = sources.split_last().expect("a rewrite has a source segment");
        let previous = others.first().map_or(SegmentId(0), |first| first.trailer.segment);
        let Trailer { seal, segment, epoch, next, position, footer, .. } = last.trailer;
        let impossible = || {
            let what = match substitutes {
                None => "the tables of this segment and its predecessors are inconsistent",
                Some(_) => {
                    "the repaired entries do not fit into a segment of this store, so install a snapshot instead"
                }
            };
            last.unreadable()(Error::Damaged { file: last.reader.path.clone(), offset: footer.into(), what })
        };
        let count = runs.iter().map(|(_, run)| u64::from(run.count)).sum();
        let cut = Position(position.0.checked_sub(count).filter(|_| segment.0 > 0).ok_or_else(impossible)?);
        let (size, frame) = substitutes.map_or((self.shape.size, self.merged().frame()), |substitutes| {
            self.rebuilt_sizes(&last.trailer, substitutes)
        });
        let header = Header {
            segment,
            epoch,
            previous,
            cut,
            recovered_to: RECOVERED_TO,
            size,
            ..Header::first(&self.shape)
        };
        let timeline =
            self.segments.catalog().lineage.timeline(epoch).map_or(UNKNOWN, |timeline| timeline.id);
        let mut output =
            Output::start(&self.segments.cache, file, header, timeline, self.segments.dictionary_tag())?;
        let mut ahead = ReadBuffers::default();
        ahead.watch_for_misses();
        let mut entries =
            runs.iter().flat_map(|(source, run)| (0..run.count).map(move |n| (source, run, n))).peekable();
        while let Some((source, run, n)) = entries.next() {
            let name = run.name.at(n);
            let entry = match substitutes.and_then(|all| all.get(&(name.group, name.id.index))) {
                None => Substitute::Copy(source.record(run, n, &mut ahead).map_err(source.unreadable())?),
                Some(substitute) => substitute.clone(),
            };
            if ahead.is_prefetch_due() {
                let upcoming =
                    entries.clone().map(|(source, run, n)| (&*source.reader, source.location(run, n)));
                ahead.prefetch(upcoming, frame);
            }
            if !output.push(name, entry) {
                return Err(impossible());
            } else if output.weight >= frame || entries.peek().is_none() {
                pace.spent(output.put()?)?;
            }
        }
        // Each run keeps the step of the source's run that it starts with. A substitute of another kind splits its run.
        let step_of = |run: &Run| {
            runs.binary_search_by_key(&order(run), |(_, from)| order(from))
                .map_or(0, |from| runs[from].1.step)
        };
        output.finish(seal, next, step_of)?.ok_or_else(impossible)
    }

    /// Replaces the sources with the output. Returns `false` if the highest source has been recycled or
    /// pinned. A pin does not stop a rebuild, which a blocked group may be waiting for.
    fn publish(
        &self,
        sources: &[&SourceSegment],
        trailer: Trailer,
        runs: &[Run],
        is_rebuild: bool,
    ) -> Attempt<bool> {
        let (segments, id) = (&*self.segments, trailer.segment);
        let no_repair = (!is_rebuild).then(|| alone(&segments.replace_lock)).transpose()?;
        let spares_lock = alone(&segments.spares_lock)?;
        let old = segments.catalog().sealed.get(&id).cloned();
        let Some(old) = old.as_ref().filter(|_| is_rebuild || !segments.catalog().is_pinned(id)) else {
            return Ok(false);
        };
        // Pin the old file's handle, because its name is about to refer to the output.
        let file = old.file().map_err(|e| Interruption::Unreadable(id, e))?;
        let open = segments.cache.pin(old.path.clone(), file.clone());
        segments.catalog().sealed.insert(id, SegmentReader::new(open, old.salt, old.trailer).into());
        failpoint!(MergedUnderReader, segments.catalog().sealed.insert(id, old.clone()));
        segments.vfs.rename(NEW_NAME, &old.path).map_err(Error::io("rename to", &old.path))?;
        segments.vfs.sync_dir("").map_err(Error::io("sync the directory for", &old.path))?;
        let new = SegmentReader::new(segments.cache.hold(old.path.clone()), old.salt, Some(trailer));
        let ids: Vec<SegmentId> = sources.iter().map(|source| source.trailer.segment).collect();
        segments.catalog().merged(&ids, runs, Arc::new(new));
        segments.note_gone(id, true);
        loop {
            match segments.recycle_some(&spares_lock, Position(0)) {
                Ok(true) => {}
                Err(e @ Error::Io { .. }) => return Err(e.into()),
                // Any remaining sources are dead, and a later pass recycles them.
                _ => break,
            }
        }
        // Freeing the old file is slow, so release the locks first.
        drop((spares_lock, no_repair));
        segments.cache.release(&file);
        Ok(true)
    }
}

impl SourceSegment {
    fn location(&self, run: &Run, n: u32) -> Location {
        Location::Sealed(run.name.at(n), self.trailer.segment, run.start + n)
    }

    /// Reads and verifies entry `n` of a run.
    fn record(&self, run: &Run, n: u32, ahead: &mut ReadBuffers) -> Result<Record> {
        let name = run.name.at(n);
        let location = self.location(run, n);
        let data = match self.reader.read_ahead(&location, ahead) {
            Err(Error::Damaged { .. }) => {
                failpoint!(MergeLaundersRot, return Ok(Record { name, data: [].into() }));
                self.reader.read(&location)?.data
            }
            read => read?.1.into(),
        };
        Ok(Record { name, data })
    }
}
