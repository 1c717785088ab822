//! Tells which files are damaged now, and what must be readable in spite of them.

use seawall::{Digest, Entry, GroupId, Position, Side};
use seawall_format::mirror::Role;
use seawall_format::segment::{file_name, parse_name};
use seawall_format::snapshot::FileName;

use super::{Census, Member};
use crate::oracle::damage::{DamagedFile, OutdatedFile};
use crate::oracle::ledger::StoreRecord;
use crate::oracle::segment::Remains;

impl Member {
    /// The files that still show a fault, and the segments that have inherited its effect, as placeholders do.
    pub(super) fn damaged_files<'a>(&'a self, store: &'a StoreRecord) -> impl Iterator<Item = String> + 'a {
        let hit = store.damaged.iter().filter(|file| file.is_in(&self.directory)).map(|file| &file.name);
        let incomplete = self.segments.values().filter(|segment| segment.has_corrupt_entry);
        hit.chain(self.directory.bad_sectors.keys()).cloned().chain(incomplete.map(|it| file_name(it.id)))
    }

    /// Whether a fault has hit the file, as opposed to the entries that were copied into it.
    pub(super) fn is_hit(&self, name: &str, store: &StoreRecord) -> bool {
        self.directory.bad_sectors.contains_key(name)
            || store.damaged.iter().any(|file| file.name == name && file.is_in(&self.directory))
    }
}

impl Census {
    /// The names of the files that are damaged in any directory.
    pub fn damaged_files<'a>(&'a self, store: &'a StoreRecord) -> impl Iterator<Item = String> + 'a {
        self.members.iter().flat_map(|member| member.damaged_files(store))
    }

    /// Whether a mirror member has a damaged file.
    #[must_use]
    pub fn has_damage_on(&self, side: Side, store: &StoreRecord) -> bool {
        self.member(side).damaged_files(store).next().is_some()
    }

    /// Whether a mirror member lacks a file that was deleted.
    #[must_use]
    pub fn lacks_file(&self, side: Side, store: &StoreRecord) -> bool {
        store.damaged.iter().any(|file| file.after.is_none() && file.is_in(&self.member(side).directory))
    }

    /// Whether a file that was put back is still in this member, or in any.
    #[must_use]
    pub fn has_file(&self, file: &OutdatedFile, side: Option<Side>) -> bool {
        let has_it = |member: &Member| member.directory.files.get(&file.name) == Some(&file.content);
        side.map_or_else(|| self.members.iter().any(has_it), |side| has_it(self.member(side)))
    }

    /// Whether this is the newest segment, and has a closing footer. A checkpoint's says that the store may have gone on.
    #[must_use]
    pub fn is_end_of_backup(&self, name: &str) -> bool {
        // A crash in a rotation leaves a later segment without a state.
        let mut newest = self.members.iter().flat_map(Member::last_segments);
        newest.any(|segment| segment.has_final_state && file_name(segment.id) == name)
    }

    /// Whether the newest segment that is left has a closing footer.
    #[must_use]
    pub fn ends_with_final_state(&self) -> bool {
        self.counted().flat_map(Member::last_segments).any(|segment| segment.has_final_state)
    }

    /// Whether each member in service has an entry, in a file that has not been damaged since the last repair.
    #[must_use]
    pub fn is_untouched(&self, group: GroupId, entry: &Entry, store: &StoreRecord) -> bool {
        let has_it = |member: &Member| {
            member.entry(group, entry).is_some()
                && member.home_of(group, entry).is_some_and(|home| !store.was_damaged(&file_name(home.id)))
        };
        // Placeholders can overlap the segment before them, so the copy that the engine reads need not be the only one.
        let has_listed_it = |file: &DamagedFile| {
            let Some((id, before)) = parse_name(&file.name).zip(file.before.as_ref()) else { return false };
            Remains::of(&before.to_bytes(), id, store.id, store.unit).lists(group, entry, Position(u64::MAX))
        };
        self.in_service().next().is_some()
            && self.in_service().all(has_it)
            && !store.damaged.iter().any(has_listed_it)
    }

    /// The members that a running store reads from.
    pub(super) fn in_service(&self) -> impl Iterator<Item = &Member> {
        let has_leader = self.members.iter().any(|member| member.role == Some(Role::Alone));
        self.counted().filter(move |member| !has_leader || member.role == Some(Role::Alone))
    }

    /// Whether a member in service has an entry in a file that no fault has hit.
    #[must_use]
    pub fn has_readable_entry(&self, group: GroupId, entry: &Entry, store: &StoreRecord) -> bool {
        self.in_service().any(|member| {
            member.entry(group, entry).is_some()
                && member.home_of(group, entry).is_some_and(|home| !member.is_hit(&file_name(home.id), store))
        })
    }

    /// Whether a member in service has all of a snapshot, in files that no fault has hit.
    #[must_use]
    pub fn has_readable_snapshot(&self, digest: Digest, store: &StoreRecord) -> bool {
        let files = self.snapshot_files(digest);
        self.in_service().any(|member| {
            let has_chunks = member.manifest(digest).is_some_and(|manifest| {
                manifest.distinct().iter().all(|chunk| member.chunk(chunk.hash, self.store).is_some())
            });
            has_chunks && !files.iter().any(|name| member.is_hit(name, store))
        })
    }

    /// The names of a snapshot's manifest and, if that is intact, of its chunks.
    #[must_use]
    pub fn snapshot_files(&self, digest: Digest) -> Vec<String> {
        let manifest = self.members.iter().find_map(|member| member.manifest(digest));
        let chunks = manifest.iter().flat_map(|it| it.distinct()).map(|chunk| FileName::Chunk(chunk.hash));
        chunks.chain([FileName::Manifest(digest)]).map(|name| name.path()).collect()
    }
}
