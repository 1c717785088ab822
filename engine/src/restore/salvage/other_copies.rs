//! Finds a lost entry in another segment, such as a rewrite's source that was put back.

use std::collections::BTreeMap;

use seawall_format::record::{Name, Record};
use seawall_format::timeline::Lineage;
use seawall_format::types::{Entry, GroupId, Index, SegmentId};

use super::replay::Remains;
use super::source::Source;
use crate::log::window::Window;
use crate::recovery::facts::SegmentFact;
use crate::recovery::remnants::remnants;
use crate::types::error::{Error, Result};
use crate::vfs::Access;

/// The entries that have been read from such segments, and that the index has in `home`.
#[derive(Default)]
pub(super) struct OtherCopies {
    home: SegmentId,
    segments: Vec<SegmentId>,
    records: BTreeMap<(GroupId, Index), Record>,
}

impl OtherCopies {
    /// An intact copy of an entry that cannot be read in segment `home`, if the log manifest shows that it is of this past.
    pub(super) fn find(
        &mut self,
        source: &Source,
        remains: &Remains,
        name: &Name,
        home: SegmentId,
    ) -> Result<Option<Entry>> {
        if self.home != home {
            *self = Self { home, ..Self::default() };
        }
        let key = (name.group, name.id.index);
        if !self.records.contains_key(&key) {
            self.read_segments_with(source, remains, name)?;
        }
        Ok(self.records.remove(&key).and_then(|record| record.entry()))
    }

    fn read_segments_with(&mut self, source: &Source, remains: &Remains, name: &Name) -> Result<()> {
        let Some(lineage) = remains.base.and_then(|at| lineage_through(&remains.segments[at])) else {
            return Ok(());
        };
        for fact in remains.segments.iter().filter(|fact| fact.id != self.home) {
            let lists_it =
                fact.runs().any(|run| run.name.has_leader_of(name) && run.number(name.id.index).is_some());
            if !lists_it || self.segments.contains(&fact.id) {
                continue;
            }
            self.segments.push(fact.id);
            let path = remains.path(fact.id);
            let file = source.vfs.open(&path, Access::Read).map_err(Error::io("open", &path))?;
            let mut window =
                Window::up_to(&file, fact.most(&source.shape)).map_err(Error::io("read", &path))?;
            let bytes = window.get(0, usize::MAX).map_err(Error::io("read", &path))?;
            for copy in remnants(bytes, fact.id, &source.shape, fact.checksums) {
                let Name { group, id, .. } = copy.name;
                let is_live = remains
                    .locate(group, id.index)
                    .is_some_and(|(live, (home, _))| home == self.home && live.has_leader_of(&copy.name));
                if is_live && copy.belongs_to(&lineage) {
                    self.records
                        .insert((group, id.index), Record { name: copy.name, data: copy.stored.into() });
                }
            }
        }
        Ok(())
    }
}

/// The timelines that lead to the end of a segment, including its own.
fn lineage_through(fact: &SegmentFact) -> Option<Lineage> {
    let epoch = fact.known_header()?.epoch;
    let mut lineage = fact.manifest().map_or(Lineage::since(epoch), |it| it.lineage.without_segments());
    lineage.set_timeline(epoch, fact.stamp().timeline, fact.end()?);
    Some(lineage)
}
