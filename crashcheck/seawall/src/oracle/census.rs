//! Finds the intact copies in a store's directories.
//!
//! A census depends only on the bytes, so it needs no account of how faults, repairs and copies have combined. Where it
//! is unsure, it counts a copy as missing. That can excuse the engine, but cannot accuse it.

mod damage;
mod obstacles;

use std::collections::BTreeMap;
use std::sync::Arc;

use seawall::vfs::mem::Content;
use seawall::{Digest, Entry, GroupId, Position, Side};
use seawall_format::checksum::crc;
use seawall_format::highwater::{self, HighWater};
use seawall_format::layout::Field;
use seawall_format::mirror::{self, Badge, Role};
use seawall_format::segment::{file_name, is_spare, parse_name};
use seawall_format::snapshot::{ChunkBytes, ChunkHeader, FileName, Manifest};
use seawall_format::types::SegmentId;
use seawall_format::{envelope, identity};
use seawall_testkit::model::State;

use super::ledger::StoreRecord;
use super::segment::{Remains, header_of};

pub(crate) const BAD_SECTOR: usize = 4096;

/// The files of one directory, by relative path.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Directory {
    /// Their contents. An unreadable sector holds zeros.
    pub files: BTreeMap<String, Content>,
    /// The number of unreadable sectors of each file that has any.
    bad_sectors: BTreeMap<String, u64>,
}

impl Directory {
    /// Marks a sector as unreadable.
    pub fn add_bad_sector(&mut self, name: &str, offset: u64) {
        let Some(content) = self.files.get_mut(name) else { return };
        let len = content.len.saturating_sub(offset).min(BAD_SECTOR as u64);
        content.write(offset, &[0; BAD_SECTOR][..len as usize]);
        *self.bad_sectors.entry(name.to_owned()).or_default() += 1;
    }

    /// The two copies that a small file holds.
    fn slots<const LEN: usize>(&self, name: &str) -> [[u8; LEN]; 2] {
        mirror::SLOTS.map(|offset| {
            let mut slot = [0; LEN];
            self.files.get(name).inspect(|content| _ = content.read(offset, &mut slot));
            slot
        })
    }

    /// Whether release 948f855 created the store, and its identity file is cut. Each open must write both copies of that.
    fn must_extend_identity(&self) -> bool {
        let [first, _] = self.slots::<{ identity::SECOND_COPY }>(identity::NAME);
        let identity::Copy::Good { file, .. } = identity::decode(&first) else { return false };
        identity::legacy_half(&file).is_some() && self.files[identity::NAME].len < identity::FILE_LEN as u64
    }

    fn has_unreadable_file(&self) -> bool {
        // For a snapshot file, the identity file can show that the disk is online.
        let is_identity_bad = self.bad_sectors.contains_key(identity::NAME)
            || self.files.get(identity::NAME).is_none_or(|it| it.len == 0);
        self.bad_sectors.iter().any(|(name, count)| {
            (!name.contains('/') || is_identity_bad) && count * BAD_SECTOR as u64 >= self.files[name].len
        })
    }
}

/// The most recently parsed segment files, most of which do not change from one census to the next.
#[derive(Clone, Default)]
pub struct SegmentCache(BTreeMap<([u8; 16], SegmentId), Vec<Parsed>>);

type Parsed = Arc<(Content, Arc<Remains>)>;

impl SegmentCache {
    /// Each mirror member has a cached and a durable form of a file.
    const FORMS: usize = 4;

    fn parse(&mut self, content: &Content, id: SegmentId, store: &StoreRecord) -> Arc<Remains> {
        let forms = self.0.entry((store.id, id)).or_default();
        if let Some(known) = forms.iter().find(|known| known.0 == *content) {
            return known.1.clone();
        }
        let remains = Arc::new(Remains::of(&content.to_bytes(), id, store.id, store.unit));
        forms.insert(0, Arc::new((content.clone(), remains.clone())));
        forms.truncate(Self::FORMS);
        remains
    }
}

/// A store's only directory, or one member of a mirror.
struct Member {
    directory: Directory,
    segments: BTreeMap<SegmentId, Arc<Remains>>,
    /// The highest segment that exists, or that something refers to.
    newest: Option<SegmentId>,
    high_water: Option<HighWater>,
    /// The bits that a writer must know, if a copy of the identity is intact.
    identity: Option<u32>,
    has_dictionary: bool,
    role: Option<Role>,
    /// The generation of its role record, which is 0 until the mirror has been opened.
    generation: u64,
    /// Whether the engine may rely on it. A member in a resync or from another past holds copies that nothing vouches for.
    counts: bool,
}

impl Member {
    fn of(directory: Directory, is_diverged: bool, store: &StoreRecord, cache: &mut SegmentCache) -> Self {
        let files = directory.files.iter().filter_map(|(name, content)| Some((parse_name(name)?, content)));
        let segments: BTreeMap<_, _> =
            files.map(|(id, content)| (id, cache.parse(content, id, store))).collect();
        let high_water = directory
            .slots(highwater::NAME)
            .iter()
            .filter_map(|slot| HighWater::decode(slot, &store.id))
            .max();
        let identity = directory.slots::<{ identity::SECOND_COPY }>(identity::NAME).iter().find_map(|slot| {
            match identity::decode(slot) {
                identity::Copy::Good { shape, read_only, file } if shape.identity.store == store.id => {
                    Some((read_only, identity::dictionary(&file).is_some()))
                }
                _ => None,
            }
        });
        let has_dictionary = identity.is_some_and(|(_, has_dictionary)| has_dictionary);
        let identity = identity.map(|(read_only, _)| read_only);
        let badges = directory.slots(mirror::NAME).map(|slot| Badge::decode(&slot));
        let badge = badges.into_iter().flatten().max_by_key(|badge| badge.generation);
        let role = badge.filter(|badge| badge.store == store.id).map(|badge| badge.role);
        let generation = badge.map_or(0, |badge| badge.generation);
        let counts = !is_diverged && role != Some(Role::Copy);
        let successors = segments.values().filter_map(|segment| Some(segment.trailer?.next));
        let spares = directory.files.keys().filter(|name| is_spare(name));
        let recycled = spares
            .filter_map(|name| header_of(&directory.slots::<512>(name)[0], store.id))
            .map(|header| header.segment);
        let newest = segments
            .keys()
            .copied()
            .chain(successors)
            .chain(recycled)
            .chain(high_water.map(|it| it.segment))
            .max();
        Self { directory, segments, newest, high_water, identity, has_dictionary, role, generation, counts }
    }

    /// The segments from the last with a state header on. That one's cut overrides what recovery has left in earlier ones.
    fn last_segments(&self) -> impl Iterator<Item = &Arc<Remains>> {
        let has_state = |it: &&Arc<Remains>| it.start.is_some() && !it.is_rewritten();
        let first = self.segments.values().rfind(has_state).map_or(SegmentId(0), |it| it.id);
        self.segments.range(first..).map(|(_, segment)| segment)
    }

    /// The last position that counts in a segment. Recovery leaves stale frames after it.
    fn end_of(&self, id: SegmentId) -> Option<Position> {
        if Some(id) == self.newest {
            return Some(Position(u64::MAX));
        }
        self.segments.get(&id.next())?.header.filter(|header| !header.is_merged()).map(|header| header.cut)
    }

    /// The segment in which an entry lives, if that can be established.
    fn home_of(&self, group: GroupId, entry: &Entry) -> Option<&Remains> {
        self.segments.iter().rev().find_map(|(id, segment)| {
            let end = self.end_of(*id).unwrap_or_default();
            let is_scannable = || {
                let all_named =
                    |start: Position| (start.0 + 1..=end.0).all(|at| segment.records.contains_key(&at));
                segment.start.is_some_and(|start| end.0 == u64::MAX || all_named(start))
            };
            // A checkpoint's footer may list records that a recovery has since moved to the next segment.
            let is_moved = || {
                !segment.is_rewritten()
                    && self
                        .end_of(*id)
                        .zip(segment.record_of(group, entry))
                        .is_some_and(|(end, (at, _))| at > end.0)
            };
            (segment.lists(group, entry, end) && !is_moved() && (segment.runs.is_some() || is_scannable()))
                .then_some(&**segment)
        })
    }

    fn entry(&self, group: GroupId, entry: &Entry) -> Option<&[u8]> {
        let home = self.home_of(group, entry)?;
        let in_frame = || home.record_of(group, entry)?.1.payload.as_ref();
        let stored = home.frameless.get(&(group, entry.id.index)).or_else(in_frame)?.as_slice();
        // Another past may have an entry with the same id.
        let is_compressed = envelope::unwrap(stored).is_some() && envelope::matches(stored, &entry.data);
        (is_compressed || *stored == *entry.data).then_some(stored)
    }

    fn manifest(&self, digest: Digest) -> Option<Manifest> {
        Manifest::decode(&self.directory.files.get(&FileName::Manifest(digest).path())?.to_bytes(), &digest)
            .ok()
    }

    fn chunk(&self, hash: Digest, store: [u8; 16]) -> Option<Vec<u8>> {
        let bytes = self.directory.files.get(&FileName::Chunk(hash).path())?.to_bytes();
        let header = ChunkHeader::decode(&bytes).ok()?;
        let is_intact = header.stored_crc == crc(0, bytes.get(ChunkBytes::LEN..)?);
        (is_intact && header.hash == hash && header.store == store).then_some(bytes)
    }
}

/// The intact copies in a store's directories.
pub struct Census {
    members: Vec<Member>,
    store: [u8; 16],
}

impl Census {
    /// Takes the census of one directory, or of both members of a mirror.
    pub fn of(directories: Vec<Directory>, store: &StoreRecord, cache: &mut SegmentCache) -> Self {
        let diverged = if directories.len() == 2 { store.diverged } else { [false; 2] };
        let members = directories.into_iter().zip(diverged);
        let members =
            members.map(|(directory, is_diverged)| Member::of(directory, is_diverged, store, cache));
        let mut members: Vec<_> = members.collect();
        // Only its role record shows that a directory which is out of service is a member at all.
        if members.iter().any(|member| member.role == Some(Role::Alone)) {
            members.iter_mut().for_each(|member| member.counts &= member.role.is_some());
        }
        Self { members, store: store.id }
    }

    fn counted(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| member.counts)
    }

    /// Without a mirror, both sides are the only directory.
    fn member(&self, side: Side) -> &Member {
        &self.members[usize::from(side == Side::Second) % self.members.len()]
    }

    /// Whether it is of two directories.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.members.len() == 2
    }

    /// Stops counting the copies on a mirror member that cannot be read.
    pub fn exclude(&mut self, side: Side) {
        self.members[usize::from(side == Side::Second)].counts = false;
    }

    /// The directories.
    pub fn directories(&self) -> impl Iterator<Item = &Directory> {
        self.members.iter().map(|member| &member.directory)
    }

    /// The highest durable watermark that survives.
    #[must_use]
    pub fn watermark(&self) -> Position {
        let of_segments = self.counted().flat_map(Member::last_segments).map(|it| it.watermark);
        let of_files = self.counted().filter_map(|member| member.high_water).map(|it| it.position);
        of_segments.chain(of_files).max().unwrap_or_default()
    }

    /// The position up to which the newest frames follow each other intact, on one member or the other.
    #[must_use]
    pub fn intact_end(&self) -> Position {
        let segments = || self.counted().flat_map(|member| &member.segments);
        let written = segments().filter(|(_, segment)| !segment.is_rewritten());
        let newest = written.filter_map(|(id, segment)| Some((*id, segment.start?))).max();
        let Some((newest, mut end)) = newest else { return Position(0) };
        let copies = || segments().filter(|(id, _)| **id == newest);
        while let Some(last) = copies().find_map(|(_, segment)| segment.frames.get(&(end.0 + 1))) {
            end = Position(*last);
        }
        end
    }

    /// The stored form of an entry, if it is intact where it belongs.
    #[must_use]
    pub fn entry(&self, group: GroupId, entry: &Entry) -> Option<&[u8]> {
        self.counted().find_map(|member| member.entry(group, entry))
    }

    /// Whether the copy of an entry may be in a segment of another past, where nothing shows that it is the same entry.
    #[must_use]
    pub fn may_be_foreign(&self, group: GroupId, entry: &Entry, store: &StoreRecord) -> bool {
        let mut homes = self.counted().filter_map(|member| member.home_of(group, entry));
        store.has_other_past && homes.all(|home| store.is_outdated(&file_name(home.id)))
    }

    /// The segment in which an entry lives, if that has a footer.
    #[must_use]
    pub fn sealed_home_of(&self, group: GroupId, entry: &Entry) -> Option<SegmentId> {
        let mut homes = self.counted().filter_map(|member| member.home_of(group, entry));
        homes.find(|home| home.runs.is_some()).map(|home| home.id)
    }

    /// The highest position at which a frame lists an entry.
    #[must_use]
    pub fn position_of(&self, group: GroupId, entry: &Entry) -> Option<Position> {
        let homes = self.counted().filter_map(|member| member.home_of(group, entry));
        homes.filter_map(|home| Some(Position(home.record_of(group, entry)?.0))).max()
    }

    /// The number of a state's entries that have no intact copy.
    #[must_use]
    pub fn missing_entries(&self, state: &State) -> usize {
        let entries =
            state.groups.iter().flat_map(|(id, group)| group.entries.values().map(|entry| (*id, entry)));
        entries.filter(|(id, entry)| self.entry(*id, entry).is_none()).count()
    }

    /// The contents of a snapshot's files, if each has an intact copy.
    #[must_use]
    pub fn snapshot(&self, digest: Digest) -> Option<Vec<Vec<u8>>> {
        let manifest = self.counted().find_map(|member| member.manifest(digest))?;
        let chunks = manifest.distinct().into_iter();
        let chunks =
            chunks.map(|chunk| self.counted().find_map(|member| member.chunk(chunk.hash, self.store)));
        chunks.chain([Some(manifest.encode())]).collect()
    }

    /// Whether these bytes are in any file that is not about to be reused, including quarantined ones.
    #[must_use]
    pub fn holds_anywhere(&self, bytes: &[u8]) -> bool {
        let mut files = self.directories().flat_map(|it| &it.files).filter(|(name, _)| !is_spare(name));
        bytes.is_empty()
            || files.any(|(_, content)| content.to_bytes().windows(bytes.len()).any(|it| it == bytes))
    }

    /// Whether any frame has an intact copy of the entry, which may be compressed.
    #[must_use]
    pub fn has_frame_with(&self, group: GroupId, entry: &Entry) -> bool {
        let mut records =
            self.counted().flat_map(|it| it.segments.values()).filter_map(|it| it.record_of(group, entry));
        records
            .any(|(_, record)| record.payload.as_ref().is_some_and(|it| envelope::matches(it, &entry.data)))
    }

    /// Whether any sealed segment lists the entry and has it intact, even one that a rewrite has replaced.
    #[must_use]
    pub fn has_sealed_copy(&self, group: GroupId, entry: &Entry) -> bool {
        let mut sealed = self.counted().flat_map(|it| it.segments.values()).filter(|it| it.runs.is_some());
        sealed.any(|segment| {
            let payload = segment.record_of(group, entry).and_then(|(_, record)| record.payload.as_deref());
            segment.header.is_some()
                && segment.lists(group, entry, Position(0))
                && payload == Some(&entry.data)
        })
    }

    /// Whether a slot of the high-water file is intact.
    #[must_use]
    pub fn has_high_water(&self) -> bool {
        self.counted().any(|member| member.high_water.is_some())
    }

    /// Whether a copy of the identity is intact.
    #[must_use]
    pub fn has_identity(&self) -> bool {
        self.counted().any(|member| member.identity.is_some())
    }

    /// The same, including a member in a resync, which can still be rolled back.
    #[must_use]
    pub fn has_identity_anywhere(&self) -> bool {
        self.members.iter().any(|member| member.identity.is_some())
    }

    /// Whether the identity marks the store as a replacement.
    #[must_use]
    pub fn is_replacement(&self) -> bool {
        self.counted().filter_map(|member| member.identity).any(|bits| bits & identity::REPLACEMENT != 0)
    }

    /// Whether acknowledged frames are destroyed together with every watermark that covered them.
    #[must_use]
    pub fn is_tail_gone(&self, store: &StoreRecord) -> bool {
        self.intact_end().max(self.watermark()) < store.position
    }

    /// Whether the newest state that survives is in a segment that was put back.
    #[must_use]
    pub fn is_state_put_back(&self, store: &StoreRecord) -> bool {
        self.members
            .iter()
            .filter_map(|member| member.last_segments().next())
            .any(|it| store.is_outdated(&file_name(it.id)))
    }

    /// Whether the other member of a mirror has a later segment, to which nothing on this one refers.
    #[must_use]
    pub fn lacks_later_segment(&self, side: Side) -> bool {
        self.members.iter().any(|other| other.newest > self.member(side).newest)
    }

    /// Whether the newest segment was put back, and no high-water file contradicts it. That is a rollback of the whole store.
    #[must_use]
    pub fn is_end_put_back(&self, store: &StoreRecord) -> bool {
        self.members.iter().any(|member| {
            let mut ends = member.segments.values().rev();
            let with_state = ends.clone().find(|it| it.start.is_some() || it.has_final_state);
            let is_unopposed =
                member.high_water.is_none() || store.is_rolled_back || store.is_outdated(highwater::NAME);
            // Only a manifest makes the chain values depend on the timeline, and a state without groups has none.
            let may_continue_old_frames =
                store.has_abandoned_spare && with_state.is_some_and(|it| it.manifest.is_none());
            let mut ends = [ends.next(), with_state].into_iter().flatten();
            may_continue_old_frames || (is_unopposed && ends.any(|it| store.is_outdated(&file_name(it.id))))
        })
    }

    /// Whether any file has an unreadable sector.
    #[must_use]
    pub fn has_bad_sector(&self) -> bool {
        self.directories().any(|directory| !directory.bad_sectors.is_empty())
    }

    /// The name of a segment that has frames of two pasts. A member in a resync is exempt, because its files are half copied.
    #[must_use]
    pub fn mixed_segment(&self) -> Option<String> {
        self.members
            .iter()
            .filter(|member| member.role != Some(Role::Copy))
            .flat_map(|member| member.segments.values())
            .find(|segment| segment.is_mixed)
            .map(|segment| file_name(segment.id))
    }

    /// Whether each member has an intact role record.
    #[must_use]
    pub fn has_roles(&self) -> bool {
        self.members.iter().all(|member| member.role.is_some())
    }

    /// Whether both members of a mirror have recorded that they are in service.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        let is_paired = |it: &Member| it.counts && matches!(it.role, Some(Role::Awaited | Role::Closed));
        self.is_mirror() && self.members.iter().all(is_paired)
    }

    /// Whether a mirror member has recorded that it runs without the other.
    #[must_use]
    pub fn is_alone(&self, side: Side) -> bool {
        self.members
            .get(usize::from(side == Side::Second))
            .is_some_and(|member| member.role == Some(Role::Alone))
    }
}
