//! Decides from a census whether any engine could open the store.

use std::sync::Arc;

use seawall::vfs::mem::Content;
use seawall::{GroupId, Position, Side, SnapshotOwner};
use seawall_format::highwater;
use seawall_format::mirror::{self, Role};
use seawall_format::segment::{file_name, is_spare, parse_name};
use seawall_format::types::SegmentId;
use seawall_testkit::model::Group;

use super::{Census, Directory, Member};
use crate::oracle::excuse::Excuse;
use crate::oracle::ledger::{Damage, Ledger, StoreRecord};
use crate::oracle::segment::{Record, Remains};

impl Member {
    /// The newest segment, apart from those that a crash has left without a start and that no fault has hit.
    fn newest_started(&self, store: &StoreRecord) -> Option<SegmentId> {
        let is_unfinished = |id: &SegmentId| {
            let name = file_name(*id);
            self.segments.get(id).is_some_and(|segment| segment.start.is_none() && segment.trailer.is_none())
                && self.high_water.is_some_and(|it| it.segment < *id)
                && !store.was_damaged(&name)
        };
        (0..=self.newest?.0).rev().map(SegmentId).find(|id| !is_unfinished(id))
    }

    /// Whether an older segment has no footer that shows where it ends, or has one that ends before its successor begins.
    fn has_short_segment(&self) -> bool {
        let with_header = self.segments.values().filter_map(|it| Some((it, it.header?)));
        with_header.clone().zip(with_header.skip(1)).any(|((segment, header), (_, next))| {
            let is_successor = next.previous == segment.id && !next.is_merged() && !header.is_merged();
            let trailer = segment.trailer.filter(|_| segment.runs.is_some());
            trailer.is_none_or(|trailer| is_successor && trailer.position < next.cut)
        })
    }

    /// Whether an older segment may lack records: it is short, or a fault has cost it its footer, or it was put back.
    fn may_lack_records(&self, store: &StoreRecord) -> bool {
        let newest = self.last_segments().next().map(|segment| segment.id);
        let is_incomplete = |id| self.segments.get(&id).is_none_or(|segment| segment.runs.is_none());
        let lacks_records = |name: String| {
            parse_name(&name)
                .is_some_and(|id| Some(id) < newest && (is_incomplete(id) || store.is_outdated(&name)))
        };
        self.has_short_segment() || self.damaged_files(store).any(lacks_records)
    }

    /// Whether its own log manifest lists every segment, and names each entry of these groups that an older one holds.
    fn manifest_names<'a>(&self, mut groups: impl Iterator<Item = (&'a GroupId, &'a Group)>) -> bool {
        let Some(newest) = self.last_segments().next() else { return false };
        let Some(manifest) = &newest.manifest else { return false };
        // A manifest omits only the oldest entries of a group. The lost records may have replaced those, in any group.
        let is_named = |(id, group): (&GroupId, &Group)| {
            group.entries.values().next().is_none_or(|first| {
                manifest.entry(*id, first.id.index).is_some()
                    || self.home_of(*id, first).is_some_and(|home| newest.id <= home.id)
            })
        };
        manifest.lineage.first_segment() == SegmentId(0) && groups.all(is_named)
    }
}

impl Census {
    /// Returns why no engine could establish the store's state and identify its entries, if there is a reason.
    #[must_use]
    pub fn obstacle(&self, ledger: &Ledger) -> Option<Excuse> {
        self.obstacle_up_to(ledger.store.position, ledger)
    }

    /// The same for a reader that knows only of `known`, and of the watermarks in the files.
    #[must_use]
    pub fn obstacle_up_to(&self, known: Position, ledger: &Ledger) -> Option<Excuse> {
        let Some(witnesses) = self.witnesses() else { return Some(Excuse::MemberInDoubt) };
        // Without any role record, what a resync has created looks like another program's directory.
        if ledger.store.held != [None; 2]
            && self.members.len() == 2
            && self.members.iter().all(|it| it.role.is_none())
        {
            return Some(Excuse::MemberInDoubt);
        }
        if !self.has_identity() || self.lacks_dictionary() {
            return Some(Excuse::IdentityLost);
        }
        if witnesses.iter().any(|set| set.iter().all(|member| member.directory.has_unreadable_file())) {
            return Some(Excuse::UnreadableFile);
        }
        if self.is_start_incomplete() && self.is_tail_gone(&ledger.store) {
            return Some(Excuse::StateLost);
        }
        if witnesses.iter().any(|set| set.iter().all(|member| self.has_lost_a_later_open(member))) {
            return Some(Excuse::StateLost);
        }
        let end = known.max(self.watermark());
        let of_state = witnesses.iter().find_map(|members| state_obstacle(members, end, &ledger.store));
        of_state.or_else(|| (!self.identifies_all(ledger)).then_some(Excuse::SegmentLost))
    }

    /// Whether a segment or the log manifest identifies each live entry. A manifest that had room is taken to be complete,
    /// whatever the engine really wrote.
    #[must_use]
    pub fn identifies_all(&self, ledger: &Ledger) -> bool {
        if ledger.store.has_whole_manifest {
            return true;
        }
        // A destroyed tail may have had the compaction after which the segments of an earlier state were recycled.
        let end = self.intact_end().max(self.watermark());
        let survivor = ledger.past().find(|version| ledger.acked_at(*version).is_some_and(|at| at <= end));
        let versions = || ledger.allowed().chain(survivor.filter(|_| self.is_tail_gone(&ledger.store)));
        let groups = || versions().flat_map(|version| &ledger.state(version).groups);
        // Without names of its own, nothing vouches for the copy on another mirror member.
        self.in_service().all(|member| {
            let lacks_entry = |(id, group): (&GroupId, &Group)| {
                group.entries.values().any(|entry| member.home_of(*id, entry).is_none())
            };
            let lacks_records = groups().any(lacks_entry) || member.may_lack_records(&ledger.store);
            !(lacks_records || self.has_unconfirmed_end()) || member.manifest_names(groups())
        })
    }

    /// Whether an older segment may have lost its last records, for all that the files show.
    #[must_use]
    pub fn has_unconfirmed_end(&self) -> bool {
        self.counted().any(Member::has_short_segment)
    }

    /// Whether a catch-up can replace all that the newest segment has lost: votes, and records that nothing identifies.
    #[must_use]
    pub fn can_catch_up(&self, ledger: &Ledger) -> bool {
        let [member] = &self.members[..] else { return false };
        let is_of_records = matches!(
            self.obstacle(ledger),
            Some(Excuse::ControlRecordLost | Excuse::UnidentifiedRecords | Excuse::UnreadableTail)
        );
        let newest = member.newest.and_then(|id| member.segments.get(&id)).filter(|_| is_of_records);
        let Some((segment, start)) = newest.and_then(|it| Some((it, it.start?))) else { return false };
        let is_beyond_peers = |record: &Record| {
            record.name.kind.wants_twin() && !record.name.is_vote() && record.payload.is_none()
        };
        let is_damaged = |at: &u64| segment.records.get(at).is_none_or(|record| record.payload.is_none());
        let intact = (start.0 + 1..).find(is_damaged).map_or(start, |at| Position(at - 1));
        // The frames that a recovery copied belong to the start of the segment.
        intact >= segment.recovered_to
            && self.identifies_all(ledger)
            && !segment.records.values().any(is_beyond_peers)
            && ledger.has_only_raft_changes_after(intact)
            && ledger.acked().groups.values().all(|group| self.has_snapshot_of(group))
    }

    /// Whether an open may have to keep bytes or write placeholders, for which the reserve has no space (P23).
    #[must_use]
    pub fn needs_space(&self, ledger: &Ledger) -> bool {
        let is_whole = |(id, group): (&GroupId, &Group)| {
            let is_identified = |entry| self.in_service().all(|member| member.home_of(*id, entry).is_some());
            self.has_snapshot_of(group) && group.entries.values().all(is_identified)
        };
        let is_cut = self.intact_end() < ledger.store.position.max(self.watermark());
        // A mirror keeps what it overwrites with the other member's copy.
        let repairs_member = self.is_mirror() && self.damaged_files(&ledger.store).next().is_some();
        // A file that was put back may have the only copy of a corrupt entry, which must be moved before that file goes.
        let may_take_copies = !ledger.store.outdated.is_empty() && self.missing_entries(ledger.acked()) > 0;
        is_cut
            || repairs_member
            || may_take_copies
            || self.directories().any(Directory::must_extend_identity)
            || self.obstacle(ledger).is_some()
            || ledger.store.outdated.iter().any(|file| !file.is_accepted)
            || !ledger.acked().groups.iter().all(is_whole)
    }

    /// Whether the only directory has two preallocated segments that no fault has hit, and that are as long as any other.
    #[must_use]
    pub fn has_spares(&self, store: &StoreRecord) -> bool {
        let [member] = &self.members[..] else { return false };
        let files = || member.directory.files.iter();
        let segments = files().filter(|(name, _)| parse_name(name).is_some() || is_spare(name));
        let longest = segments.map(|(_, content)| content.len).max();
        let is_fit = |(name, content): &(&String, &Content)| {
            is_spare(name) && Some(content.len) == longest && !member.is_hit(name, store)
        };
        files().filter(is_fit).count() >= 2
    }

    fn has_snapshot_of(&self, group: &Group) -> bool {
        let owned = group.snapshot.as_ref().filter(|it| it.owner == SnapshotOwner::Owned);
        owned.is_none_or(|it| it.digest.is_some_and(|digest| self.snapshot(digest).is_some()))
    }

    /// Whether a mirror member that the operator has chosen has a state of its own.
    #[must_use]
    pub fn can_run_alone(&self, side: Side, store: &StoreRecord) -> bool {
        let member = self.member(side);
        if store.held[side].is_none() || (store.may_lack_rollback && member.role == Some(Role::Copy)) {
            return false;
        }
        if !store.has_whole_manifest && member.may_lack_records(store) {
            return false;
        }
        if !self.has_damage_on(side, store) && member.role.is_some_and(|role| role != Role::Copy) {
            return true;
        }
        // A rollback needs the journal and the previous files, which the census does not know.
        if member.role.is_none_or(|role| role == Role::Copy) {
            return store.damage == Damage::None;
        }
        let of_segments = member.last_segments().map(|segment| segment.watermark.max(segment.recovered_to));
        let end = of_segments.chain(member.high_water.map(|it| it.position)).max().unwrap_or_default();
        let lacks_dictionary =
            !member.has_dictionary && member.segments.values().any(|it| it.needs_dictionary);
        member.identity.is_some()
            && !lacks_dictionary
            && !member.directory.has_unreadable_file()
            && state_obstacle(&[member], end, store).is_none()
    }

    /// Whether a fault has hit a segment from the newest one with a state on, so that a later open may have left no trace.
    #[must_use]
    pub fn may_lack_last_open(&self, store: &StoreRecord) -> bool {
        let newest = self.counted().filter_map(|member| member.last_segments().next()).map(|it| it.id).min();
        (!self.has_high_water() || store.is_outdated(highwater::NAME))
            && store.damaged.iter().any(|file| parse_name(&file.name) >= newest)
    }

    /// Whether one mirror member has recorded that it runs alone, and the other does not contradict it.
    #[must_use]
    pub fn has_leading_member(&self, store: &StoreRecord) -> bool {
        let leads = |side: Side| self.is_alone(side) && !store.diverged[side] && !self.is_alone(side.other());
        Side::BOTH.into_iter().any(leads)
    }

    /// Whether a crash has left proof that a destroyed record was durable, but nothing that identifies or replaces it. The proof
    /// is a torn frame, or the footer of a rotation that wrote no state header.
    #[must_use]
    pub fn has_bare_watermark(&self) -> bool {
        self.counted().any(|member| {
            member.last_segments().any(|segment| {
                let is_bare = |at: &Position| {
                    !segment.has_final_state && member.high_water.is_none_or(|it| it.position < *at)
                };
                let of_footer = segment.trailer.map(|it| it.position).filter(is_bare);
                let mut watermarks = of_footer.into_iter().chain([segment.bare_watermark]);
                watermarks.any(|at| Some(at) > segment.start && !segment.records.contains_key(&at.0))
            })
        })
    }

    /// Whether the log refers to a compression dictionary, and only identities from before its training are left.
    fn lacks_dictionary(&self) -> bool {
        let is_needed =
            self.counted().flat_map(|member| member.segments.values()).any(|it| it.needs_dictionary);
        is_needed && !self.counted().any(|member| member.has_dictionary)
    }

    /// Whether frames that a recovery copied into the newest segment are destroyed, with every watermark that covered them.
    fn is_start_incomplete(&self) -> bool {
        let end = self.intact_end().max(self.watermark());
        self.counted().filter_map(|member| member.last_segments().next()).any(|it| it.recovered_to > end)
    }

    /// Whether a member has lost its high-water file, and the other has or refers to a segment that it lacks.
    fn has_lost_a_later_open(&self, member: &Member) -> bool {
        member.high_water.is_none() && self.members.iter().any(|other| other.newest > member.newest)
    }

    /// The sets of members that must each show where the log ends, or `None` if the role records leave that open.
    fn witnesses(&self) -> Option<Vec<Vec<&Member>>> {
        use Role::{Alone, Awaited, Closed, Copy, Trailing};
        let [first, second] = &self.members[..] else { return Some(vec![self.members.iter().collect()]) };
        let sets = match (first.role, second.role) {
            // The first open makes a mirror of a plain store, but overwrites no directory that has other files (P33).
            (None, None | Some(Copy))
                if second.generation == 0
                    && second.directory.files.keys().all(|name| name == mirror::NAME)
                    && !first.directory.files.contains_key(mirror::NAME) =>
            {
                vec![vec![first]]
            }
            // Each may have writes that the other lacks.
            (Some(Alone), Some(Alone)) => return None,
            (Some(Alone), _) => vec![vec![first]],
            (_, Some(Alone)) => vec![vec![second]],
            // The member without a usable record may have continued alone.
            (None | Some(Copy), _) | (_, None | Some(Copy)) => return None,
            (Some(Awaited | Closed), Some(Awaited | Closed)) => vec![vec![first, second]],
            (Some(Awaited | Closed), Some(Trailing)) => vec![vec![first]],
            (Some(Trailing), _) => vec![vec![first], vec![second]],
        };
        sets.iter().flatten().all(|member| member.counts).then_some(sets)
    }
}

/// Returns why the newest segment of these members does not give the state at `end`.
fn state_obstacle(members: &[&Member], end: Position, store: &StoreRecord) -> Option<Excuse> {
    let Some(newest) = members.iter().filter_map(|member| member.newest_started(store)).max() else {
        return Some(Excuse::StateLost);
    };
    // A rewritten segment holds only entries.
    let has_state = |segment: &&Arc<Remains>| !segment.is_rewritten();
    let copies = || members.iter().filter_map(|member| member.segments.get(&newest)).filter(has_state);
    if copies().any(|segment| segment.has_final_state && segment.watermark >= end) {
        return None;
    }
    let Some(start) = copies().find_map(|segment| segment.start) else { return Some(Excuse::StateLost) };
    for position in start.0 + 1..=end.0 {
        let records = || copies().filter_map(|segment| segment.records.get(&position));
        let Some(record) = records().next() else { return Some(Excuse::UnidentifiedRecords) };
        if record.name.kind.wants_twin() && records().all(|record| record.payload.is_none()) {
            return Some(Excuse::ControlRecordLost);
        }
    }
    let name = file_name(newest);
    let is_readable = |it: &Directory| it.files.contains_key(&name) && !it.bad_sectors.contains_key(&name);
    (!members.iter().any(|member| is_readable(&member.directory))).then_some(Excuse::UnreadableTail)
}
