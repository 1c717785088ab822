"""A whole directory, as one who only looks must see it.

I own what is decided from the files' facts together: which segment is the newest, the state after the last
whole frame, where entries are, what is lost and what redundancy made good. I change nothing.
"""

from collections import namedtuple

import envelopes
import evidence
import files
import gaps
import lineage
import log_manifest
import omitted
import segments
import snapshots
import stale
from entries import Entry, Index, Name
from facts import Refused, Segment, segment_number, spare, stray
from frames import payload_verifies
from lineage import Standing
from records import MEMBERSHIP, OWNED, TRUNCATE, apply, copied, follows
from segments import CLOSED, OURS, RECOVERED, RECYCLED

OTHERS = ("IDENTITY", "IDENTITY.new", "HIGHWATER", "EVIDENCE", "MIRROR", "quarantine", "repair.new", "snapshots", "lost+found")
OTHERS += ("BACKUP", "SHARED", "merge.new")
# RECOVERED_TO of a merged segment.
MERGED = 2**63 - 1
SEALED, WHOLE_TAIL, TORN = "sealed", "whole", "torn"
# What redundancy made good.
FOOTER, HEADER, CHECKPOINT, PART = "footer", "header", "checkpoint", "part"
BATCH, PADDING, SLOTS = "batch", "padding", "slots"
BIT, RECORD_HEADERS, START = "bit", "headers", "start"

# An entry whose name is known and whose bytes do not hold.
Rotten = namedtuple("Rotten", "segment group index name")


def _has_only_placeholders(segment: Segment) -> bool:
    trailer = segment.footer[0]
    return 0 < trailer.lost == trailer.entries and segment.known_header().recovered_to == MERGED


class Snapshots:
    """The files of owned snapshots."""

    def __init__(self, directory, shape, keep):
        self.files, self.shape, self.keep = directory, shape, keep

    def manifest(self, digest):
        """The manifest that is known as `digest`, or why there is none."""
        data = self.files.get("snapshots/%s.manifest" % digest.hex())
        if data is None:
            return "missing"
        key = ("manifest", digest, data)
        if key not in self.keep:
            self.keep[key] = snapshots.manifest(data, digest, self.shape)
        return self.keep[key]

    def chunk(self, hash_, length):
        """The raw bytes of a chunk, or why there are none."""
        data = self.files.get(chunk_path(hash_))
        if data is None:
            return "missing"
        key = ("chunk", hash_, length, data)
        if key not in self.keep:
            self.keep[key] = snapshots.chunk(data, hash_, length, self.shape.store)
        return self.keep[key]


class Look:
    """What a look at a directory gives: `files` maps paths to bytes, `keep` a place to keep facts of files."""

    def __init__(self, directory, has_snapshots=True, keep=None):
        self.files = directory
        self.has_snapshots = has_snapshots
        self.keep = {} if keep is None else keep
        self.shape = self._identify()
        self.snapshots = Snapshots(directory, self.shape, self.keep)
        self.lost, self.repaired, self.unknown = [], [], []
        self.clean, self.tail, self.maybe = False, SEALED, None
        self.position = self.mark = self.stray = 0
        # Every group at the end of the newest segment, if that is sealed.
        self.sealed_state = None
        self.index, self.rotten, self.above, self.tables = Index(), [], [], {}
        self.high = files.highwater(directory.get("HIGHWATER", b""), self.shape.store)
        self.high_stamp = log_manifest.high_water_stamp(directory.get("HIGHWATER", b""), self.shape.store)
        self._read_evidence()
        self._gather()
        self.epoch = max([head.epoch for s in self.segments if (head := s.known_header())], default=0)
        self._decide()

    def _identify(self):
        data = self.files.get("IDENTITY")
        names = [name for name in self.files if "/" not in name]
        if data is None and "IDENTITY.new" in names:
            raise Refused("unfinished")
        shape = files.FOREIGN if data is None else files.identity(data)[0]
        if shape == files.FOREIGN and any(segment_number(n) is not None for n in names):
            raise Refused(files.DAMAGED)
        if not isinstance(shape, files.Shape):
            raise Refused(shape)
        return shape

    def _gather(self):
        self.segments = []
        for name in sorted(self.files):
            if "/" in name:
                continue
            data, number = self.files[name], segment_number(name)
            if number is not None:
                self.segments.append(self._segment(number, data))
                # An unfinished file may get a higher number, never a lower one.
                if (found := stray(data, self.shape)) > number:
                    self.stray = max(self.stray, found)
            elif spare(name):
                self.stray = max(self.stray, stray(data, self.shape))
            elif name not in OTHERS:
                self.unknown.append(name)
        for at, (segment, after) in enumerate(zip(self.segments, self.segments[1:])):
            head = after.header
            if after.kind == OURS and head.previous == segment.id and head.recovered_to != MERGED and segment.footer is None:
                found = segment.walk()
                if found is not None and found.position < head.cut:
                    self.segments[at] = segment.rescanned(head.cut)

    def _segment(self, number, data):
        floor = self.high[2] if self.high is not None and self.high[1] == number else 0
        suspect = self._is_suspect("%016x.seg" % number)
        key = (number, floor, suspect, data)
        kept = self.keep.get(key)
        if kept is None or kept.shape != self.shape:
            kept = Segment(number, data, self.shape, floor, suspect)
            if len(self.keep) < 64:
                self.keep[key] = kept
        return kept

    # The newest segment.

    def _decide(self):
        for at in reversed(range(len(self.segments))):
            self._footer_state(at)
            standing = self._standing(at)
            if standing == "newest":
                self.newest = at
                break
            if standing == "damaged":
                self.lost.append(("state", self.segments[at].id))
                raise Refused("corrupt", self)
        else:
            self.lost.append(("file", "every segment"))
            raise Refused("corrupt", self)
        self._check_dictionary()
        self._identify_tail()
        self.segments[self.newest] = omitted.complete(self.segments[: self.newest + 1], self.sealed_state)
        self.manifest = self.segments[self.newest].manifest()
        standings = {segment: lineage.standing(segment, self.manifest) for segment in self.segments[: self.newest]}
        listed = [s for s, it in standings.items() if it.is_used()]
        filled = [s for s in listed if not (self.manifest and s.footer and _has_only_placeholders(s))]
        missing = self._take_log(filled)
        within_log = [s for s in listed if lineage.standing(s, self.manifest, self.position).is_used()]
        if within_log != listed:
            missing = self._take_log(within_log)
        elif missing and filled != listed:
            missing = self._take_log(listed)
        # The sources of a rewritten segment can stand in for it.
        if missing and Standing.UNLISTED in standings.values():
            missing = self._take_log([s for s, it in standings.items() if it.is_used() or (it is Standing.UNLISTED and s.footer)])
        self._must_reach()
        self._check_pasts(bool(missing))
        self._look_at_evidence()
        self.lost += missing
        self._finish()

    def _identify_tail(self):
        """Rescans the high-water file's segment with that file's record headers, unless they are of another timeline."""
        for at, segment in enumerate(self.segments):
            found = segment.scan() if self.high is not None and self.high[1] == segment.id else None
            is_needed = found is not None and any(gap.unidentified for gap in found.gaps)
            if is_needed and not log_manifest.differ(segment.stamp().timeline, self.high_stamp.timeline):
                self.segments[at] = segment.rescanned(recent=gaps.recent_headers(self.files["HIGHWATER"], self.shape.store))

    def _footer_state(self, at):
        """A candidate whose state is not to be had counts as one without a good footer."""
        segment = self.segments[at]
        if segment.footer is None:
            return
        segment = self.segments[at] = segment.with_manifest()
        if segments.parts(segment.data, segment.footer[0])[2]:
            self.sealed_state = segment.state()
        else:
            self.sealed_state = _state_at(segment, segment.footer[0].position)
        if self.sealed_state is None:
            self.segments[at] = segment.up_to_trailer().without_footer()

    def _standing(self, at):
        segment = self.segments[at]
        if segment.footer is not None:
            return "newest"
        found = segment.walk()
        if found is not None and found.is_complete():
            return "newest"
        before = self.segments[at - 1].trailer if at else None
        named = before is not None and before.seal == RECOVERED and before.next == segment.id
        misplaced = segment.kind == RECYCLED and segment.header > segment.id
        exposed = (
            named or misplaced or segment.bad_footer is not None
            # An open sets the length of an unfinished one anew, by way of one byte more.
            or all(len(segment.data) - size not in (0, 1) for size in segment.whole)
            or (found is not None and found.was_live())
            or (self.high is not None and self.high[1] >= segment.id)
        )  # fmt: skip
        return "damaged" if exposed else "unfinished"

    def _next_header(self, at):
        """The header of the segment after, up to the newest."""
        return self.segments[at + 1].known_header() if at < self.newest else None

    # Entries and state.

    def _take_log(self, older):
        """Indexes these segments and the newest from scratch. Returns the live entries that are missing or stale."""
        self.index, self.rotten, self.lost, self.repaired = Index(), [], [], []
        self._take_older(older)
        lineage.drop_replaced(self.index.groups, self.manifest)
        self._take_newest()
        self.index.settle(self.groups)
        self.groups = self.after
        lowest = self._lowest_above()
        holes = [("entries", *hole, None) for hole in self.index.holes(self.groups, lowest)]
        last_cut = max((it.id for it in older if omitted.is_cut(it, self.segments)), default=0)
        return holes + self._lost_stale(lowest, self.segments[self.newest].id if holes else last_cut)

    def _take_older(self, older):
        for at, segment in enumerate(older):
            if segment.footer is not None:
                self._take_footer(segment)
                continue
            found = segment.walk()
            if found is None or segment.known_header() is None:
                continue
            later = [*older[at + 1 :], self.segments[self.newest]]
            taken = self._take_frames(segment, found, lineage.cut(segment, later, self.manifest))
            self._note_rot(segment, found, taken)

    def _take_footer(self, segment):
        found, runs = segment.footer
        table = segments.entry_table(segment.data, found)
        for run in runs:
            name = Name(run.kind, run.incarnation, run.term, run.leader)
            for n in range(run.count):
                self.index.put(run.group, run.index + n, Entry(name, segment.id, table[run.start + n]))
                if (found.lost or segment.suspect or segment.kind != OURS) and not _holds(segment, run.group, run.index + n, name, table[run.start + n]):
                    self.rotten.append(Rotten(segment.id, run.group, run.index + n, name))

    def _take_frames(self, segment, found, cut):
        """Takes the entries of the frames up to `cut`; how many frames those are."""
        for taken, frame in enumerate(found.frames):
            if frame.header.first > cut:
                return taken
            self._index_frame(segment, frame)
        return len(found.frames)

    def _index_frame(self, segment, frame):
        for _, item, number, *place in frame.applied():
            if item.kind <= MEMBERSHIP:
                name = Name(item.kind, item.incarnation, item.term, item.leader)
                self.index.put(item.group, item.index + number, Entry(name, segment.id, tuple(place)))
            elif item.kind == TRUNCATE:
                self.index.truncate(item.group, item.index)

    def _note_rot(self, segment, found, taken):
        for n in found.hollow:
            if n >= taken:
                continue
            frame = found.frames[n]
            for item, number, *place in (frame.places[bad] for bad in frame.bad if frame.header.first + bad not in frame.ignored):
                name = Name(item.kind, item.incarnation, item.term, item.leader)
                there = self.index.get(item.group, item.index + number)
                if there == Entry(name, segment.id, tuple(place)):
                    self.rotten.append(Rotten(segment.id, item.group, item.index + number, name))
            if not frame.bad:
                self.repaired.append((segment.id, PADDING))

    def _take_newest(self):
        segment = self.segments[self.newest]
        if segment.footer is not None:
            self.groups = self.after = self.sealed_state
            self._take_footer(segment)
            self.position = self.mark = segment.footer[0].position
            self.clean = segment.footer[0].seal == CLOSED
            return
        found = segment.walk()
        self.mark = mark = found.mark()
        self.lost += gaps.losses(found)
        if mark > found.position:
            self.lost.append(("unnamed", found.position + 1, mark))
        if self.lost:
            self.mark = found.position
        taken = self._take_frames(segment, found, self.mark)
        self.above = found.frames[taken:]
        self.groups = copied(found.checkpoint[2])
        unsound = _replay(segment.data, found.frames[:taken], self.groups)
        self.after = copied(self.groups)
        unsound += _replay(segment.data, self.above, self.after)
        self.lost += unsound[:1]
        self.index.settle(self.groups)
        self._note_rot(segment, found, taken)
        self.position = found.position
        self.tail = TORN if found.broken is not None or found.later else WHOLE_TAIL
        self.maybe = (mark, max(mark, found.observed()))

    # What must be there.

    def _must_reach(self):
        newest = self.segments[self.newest]
        if newest.trailer is not None and (self.segments[-1].id < newest.trailer.next or newest.trailer.seal == RECOVERED):
            self._lose_file(newest.trailer.next)
        if self.high is None:
            self.repaired.append(("HIGHWATER", SLOTS))
            self.maybe = self.maybe or (self.position, self.position)
        _, segment, position, _ = self.high or (0, 0, 0, 0)
        position = max([position] + [found.mark() for s in self.segments[self.newest + 1 :] if (found := s.scan())])
        if newest.id < segment:
            self._lose_file(segment)
        if newest.id < self.stray:
            self._lose_file(self.stray)
        reached = max(self.position, self.mark)
        if lineage.is_from_checkpoint(newest.stamp(), self.high_stamp):
            position = max(position, reached + 1)
        if reached < position and not self.lost:
            self.lost.append(("unnamed", reached + 1, position))

    def _check_pasts(self, lacks_entries):
        for number in lineage.foreign_segments(self.segments[: self.newest], self.manifest, lacks_entries, self.position):
            self._lose_file(number)
        if self.high and lineage.is_high_water_foreign(*self.high[:2], self.high_stamp.timeline, self.segments[self.newest]):
            self.lost.append(("file", "HIGHWATER"))

    def _check_dictionary(self) -> None:
        own = self.shape.dictionary and max(1, int.from_bytes(self.shape.dictionary[0][:2], "little"))
        if any(segment.dictionary_tag() not in (0, own) for segment in self.segments):
            raise Refused(files.DAMAGED)

    def _is_suspect(self, path: str) -> bool:
        return not self.suspects.isdisjoint((path, evidence.ALL_FILES))

    def _read_evidence(self) -> None:
        data = self.files.get("EVIDENCE")
        key = ("evidence", self.shape.store, data)
        if key not in self.keep:
            self.keep[key] = evidence.evidence(data, self.shape.store)
        self.evidence = self.keep[key], 0 if self.high is None else self.high[3]
        self.suspects = evidence.suspects(*self.evidence)

    def _look_at_evidence(self):
        what = evidence.fault(*self.evidence)
        if what is not None:
            self.repaired.append(("EVIDENCE", what))

    def _lose_file(self, number):
        gone = ("file", "%016x.seg" % number)
        if gone not in self.lost:
            self.lost.append(gone)

    def _lowest_above(self):
        lowest = {}
        for item in (item for frame in self.above for item in frame.items if item.kind <= MEMBERSHIP):
            key = (item.group, item.incarnation)
            lowest[key] = min(item.index, lowest.get(key, item.index))
        return lowest

    def _finish(self):
        self._note_repairs()
        self.lost += self._lost_rot(self._lowest_above())
        for frame in self.above:
            self._index_frame(self.segments[self.newest], frame)
        self.index.settle(self.groups)
        self._check_snapshots()

    def _lost_stale(self, lowest, lost_up_to):
        """The entries of each group up to the last live one that is stale."""
        last = {}
        for id_, index in sorted(stale.find(self.segments, self.segments[self.newest], self.sealed_state, self.index, lost_up_to)):
            group = self.groups.get(id_)
            if group is None or self.index.incarnation(id_) != group.incarnation:
                continue
            if group.purged[0] < index <= group.last[0] and index < lowest.get((id_, group.incarnation), index + 1):
                last[id_] = index
        return [("entries", id_, self.groups[id_].purged[0] + 1, index, None) for id_, index in last.items()]

    def _lost_rot(self, lowest):
        """Rotten entries that the state still has, as runs of one group and term."""
        lost = []
        for rot in sorted(self.rotten, key=lambda rot: (rot.group, rot.index)):
            there, group = self.index.get(rot.group, rot.index), self.groups.get(rot.group)
            owned = there is not None and (there.name, there.segment) == (rot.name, rot.segment)
            kept = (
                group is not None and group.incarnation == rot.name.incarnation
                and group.purged[0] < rot.index <= group.last[0]
            )  # fmt: skip
            if not owned or not kept or lowest.get((rot.group, rot.name.incarnation), rot.index + 1) <= rot.index:
                continue
            if lost and (lost[-1][1], lost[-1][3] + 1, lost[-1][4]) == (rot.group, rot.index, rot.name.term):
                lost[-1] = (*lost[-1][:3], rot.index, rot.name.term)
            else:
                lost.append(("entries", rot.group, rot.index, rot.index, rot.name.term))
        return lost

    def _note_repairs(self):
        for at, segment in enumerate(self.segments):
            head, after = segment.known_header(), self._next_header(at)
            rotated = head and after and head.epoch == after.epoch and len(segment.data) in segment.whole
            if segment.kind == OURS and segment.footer is None and (rotated or after and head.recovered_to == MERGED):
                self.repaired.append((segment.id, FOOTER))
            if segment.kind != OURS and segment.footer is not None:
                self.repaired.append((segment.id, START))
            found = segment.walk() if segment.footer is None and at <= self.newest else None
            if found is None:
                continue
            if found.was_live() and not found.is_good and segment.kind != RECYCLED:
                self.repaired.append((segment.id, HEADER))
            if found.was_live() and self.shape.unit in found.from_twin:
                self.repaired.append((segment.id, CHECKPOINT))
            if found.was_live() and found.rebuilt:
                self.repaired.append((segment.id, PART))
            limit = found.mark() if after is None else min(after.cut, found.mark())
            if any(f.header.is_twin and f.header.last() <= limit for f in found.frames):
                self.repaired.append((segment.id, BATCH))
            if found.corrected:
                self.repaired.append((segment.id, BIT))
            if any(not gap.unidentified for gap in found.gaps):
                self.repaired.append((segment.id, RECORD_HEADERS))

    # Snapshots, and reads of entries.

    def _check_snapshots(self):
        corrupt = []
        for id_ in sorted(self.groups):
            pointer = self.groups[id_].snapshot
            if pointer is None or pointer[3] != OWNED:
                continue
            found = self.snapshots.manifest(pointer[4]) if self.has_snapshots else "missing"
            if found == files.NEWER:
                raise Refused(found)
            if isinstance(found, str) or found.incarnation != self.groups[id_].incarnation:
                self.lost.append(("snapshot", id_, pointer[1]))
            elif any(chunk_path(hash_) not in self.files for hash_, _ in found.chunks):
                self.lost.append(("snapshot", id_, pointer[1]))
            else:
                read = (self.snapshots.chunk(*part) for part in found.chunks if self._is_suspect(chunk_path(part[0])))
                fault = next((raw for raw in read if isinstance(raw, str) and raw != snapshots.PACKED), None)
                if fault == files.NEWER:
                    raise Refused(fault)
                corrupt += [("snapshot", id_, pointer[1])] if fault else []
        self.lost += corrupt

    def entry(self, group, index):
        """The bytes of an entry; None if they do not hold."""
        entry = self.index.get(group, index)
        if entry is None:
            return None
        segment = next(s for s in self.segments if s.id == entry.segment)
        if not _holds(segment, group, index, entry.name, entry.place):
            return None
        offset, length, _ = entry.place
        if segment.footer is not None and offset + length > segment.footer[0].cut:
            return None
        return envelopes.original(segment.data[offset : offset + length], self.shape.dictionary)


def chunk_path(hash_):
    """Where a chunk's file is."""
    return "snapshots/%s.chunk" % hash_.hex()


def _holds(segment, group, index, name, place):
    offset, length, check = place
    if offset + length > len(segment.data):
        return False
    found = segment.place or segment.walk().place
    return payload_verifies(found, group, name, index, segment.data[offset : offset + length], check)


def _state_at(segment, position):
    """Every group after the frame that ends at a position; None unless all is there and sound up to it."""
    found = segment.walk()
    if found is None or not found.is_complete() or any(gap.unidentified or gap.unapplied for gap in found.gaps):
        return None
    frames, groups = [frame for frame in found.frames if frame.header.first <= position], copied(found.checkpoint[2])
    end = frames[-1].header.last() if frames else found.header.cut
    return groups if end == position and not _replay(segment.data, frames, groups) else None


def _replay(data, frames, groups):
    """Changes the groups as the frames' records say; names the records that do not follow."""
    unsound = []
    for frame in frames:
        for position, item, number, offset, length, _ in frame.applied():
            payload = data[offset : offset + length] if item.kind > MEMBERSHIP else b""
            record = (item.kind, item.incarnation, item.index + number, item.term, payload)
            if not unsound and not follows(groups.get(item.group), position, *record):
                unsound.append(("unsound", position, item.group))
            apply(groups, position, item.group, *record)
    return unsound
