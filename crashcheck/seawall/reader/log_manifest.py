"""Decodes stamps and the log manifest, as in "Timelines" in format.md. The rules that use them are in lineage.py."""

from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, NamedTuple
from zlib import crc32

import coding
import files
import records
from coding import LOW, Bad

# Strict mypy accepts calls into modules without type annotations only through Any.
untyped_coding: Any = coding
untyped_files: Any = files
untyped_records: Any = records

# The timeline of a file without a stamp.
UNKNOWN = 0
STAMP_LEN = 13
# The manifest's row of the state, between the group ID and the length of the body.
ROW = bytes(6) + b"\x05" + bytes(18)


class Stamp(NamedTuple):
    """What a writable open records about itself. The default stands for a missing stamp."""

    timeline: int = UNKNOWN
    is_replacement: bool = False
    is_of_backup: bool = False


class Timeline(NamedTuple):
    """The part of the log that one open wrote, and its last position that counts."""

    id: int
    end: int


class Extent(NamedTuple):
    """Segments of one epoch with consecutive numbers."""

    first: int
    last: int
    epoch: int


class Span(NamedTuple):
    """Consecutive entries of one leader. `end` is the index after the last."""

    group: int
    incarnation: int
    term: int
    leader: bytes
    first: int
    end: int

    @classmethod
    def of(cls, item: Any) -> "Span":
        """Converts an item of a record index or a row of a run table."""
        return cls(item.group, item.incarnation, item.term, item.leader, item.index, item.index + item.count)

    def has_leader_of(self, other: Any) -> bool:
        """Whether the same leader wrote `other`, which is of the same group."""
        return (self.incarnation, self.term, self.leader) == (other.incarnation, other.term, other.leader)


def differ(one: int, other: int) -> bool:
    """Whether two IDs prove that their timelines differ."""
    return bool((one ^ other) & LOW) and UNKNOWN not in (one, other)


@dataclass
class Lineage:
    """The timelines that lead to a segment, by epoch, and the segments before it."""

    first_epoch: int
    first_segment: int
    timelines: dict[int, Timeline] = field(default_factory=dict)
    extents: list[Extent] = field(default_factory=list)

    def epoch_of(self, segment: int) -> int | None:
        """Returns the epoch of a segment, if an extent has it."""
        return next((extent.epoch for extent in self.extents if extent.first <= segment <= extent.last), None)

    def excludes(self, segment: int) -> bool:
        """Whether the store is known not to have this segment."""
        return segment >= self.first_segment and self.epoch_of(segment) is None

    def extend_back(self, older: "Lineage", segment: int) -> None:
        """Adds what this lineage omits from that of an earlier segment of the same past."""
        self.timelines = {epoch: it for epoch, it in older.timelines.items() if epoch < self.first_epoch} | self.timelines
        if segment >= self.first_segment:
            omitted = (it for it in older.extents if it.first < self.first_segment and it.epoch in self.timelines)
            self.extents = [it._replace(last=min(it.last, self.first_segment - 1)) for it in omitted] + self.extents
            self.first_segment = min(self.first_segment, older.first_segment)

    def has_abandoned(self, epoch: int, timeline: int, position: int) -> bool:
        """Whether the record that an open wrote at `position` provably does not lead to the present."""
        listed = self.timelines.get(epoch)
        if epoch >= self.first_epoch:
            return listed is None or differ(listed.id, timeline) or position > listed.end
        if listed is not None and differ(listed.id, timeline):
            return True
        covered = [later for later in self.timelines if later >= self.first_epoch]
        return bool(covered) and position > self.timelines[min(covered)].end


@dataclass
class LogManifest:
    """What a store consisted of when a segment was started."""

    stamp: Stamp
    lineage: Lineage
    entries: list[Span]
    retained: list[Span]

    def entry(self, group: int, index: int) -> Span | None:
        """Returns the span that has a live entry."""
        return next((span for span in self.entries if span.group == group and span.first <= index < span.end), None)


def _integer(raw: bytes) -> int:
    return int.from_bytes(raw, "little")


def stamp_at(data: bytes, at: int, seed: int) -> Stamp | None:
    """Returns the stamp at an offset, if it is valid."""
    raw = data[at : at + STAMP_LEN]
    if len(raw) < STAMP_LEN or crc32(raw[:-4], seed & LOW) != _integer(raw[-4:]):
        return None
    return Stamp(_integer(raw[:8]), bool(raw[8] & 1), bool(raw[8] & 2))


def high_water_stamp(data: bytes, store: bytes) -> Stamp:
    """Returns the first valid stamp that follows a copy of the slot in use, or that copy's record headers."""
    used = untyped_files.highwater(data, store)
    for at in (0, files.SECOND):
        if used is None or untyped_files._slot(data, at, store) != used:
            continue
        end = at + files.HIGHWATER.size
        seed = _integer(data[end - 4 : end])
        rest = data[end : at + files.SECOND]
        if stamp := stamp_at(rest, 0, seed) or stamp_at(rest, 16 + _integer(rest[8:12]), seed):
            return stamp
    return Stamp()


def _lineage(cursor: Any) -> Lineage:
    lineage = Lineage(cursor.bounded(), cursor.bounded())
    for _ in range(cursor.number()):
        epoch = cursor.bounded()
        lineage.timelines[epoch] = Timeline(_integer(cursor.take(8)), cursor.bounded())
    previous = 0
    for _ in range(cursor.number()):
        extent = Extent(cursor.bounded(), cursor.bounded(), cursor.bounded())
        if not previous < extent.first <= extent.last or extent.epoch not in lineage.timelines:
            raise Bad("an extent is out of order or has no timeline")
        lineage.extents.append(extent)
        previous = extent.last
    return lineage


def _spans(cursor: Any) -> list[Span]:
    items = untyped_records.items(cursor.take(cursor.number()), True)
    if any(item.kind > records.MEMBERSHIP for item in items):
        raise Bad("a manifest lists a control record")
    return [Span.of(item) for item in items]


def _packed(body: Any) -> list[Span]:
    """Returns the packed live entries that follow in a manifest's body, or none if they are missing or malformed."""
    spans: list[Span] = []
    tags: list[bytes] = []
    try:
        cursor = untyped_coding.Cursor(body.take(body.number()))
        while cursor.at < len(cursor.data):
            group, incarnation, index, leaders = (cursor.number() for _ in range(4))
            term = 0
            for _ in range(leaders):
                count, step, tag = (cursor.number() for _ in range(3))
                term = (term + step) % 2**64
                if tag == len(tags):
                    tags.append(bytes(cursor.take(cursor.number())))
                if tag >= len(tags) or len(tags[tag]) > 16 or not 0 < count <= LOW or index + count > coding.END:
                    return []
                spans.append(Span(group, incarnation, term, tags[tag], index, index + count))
                index += count
    except Bad:
        return []
    return spans


def of_state(state: bytes) -> LogManifest | None:
    """Returns the manifest in an encoded state, if it has a well-formed one."""
    cursor = untyped_coding.Cursor(state)
    try:
        rows = cursor.number()
        cursor.number()  # The first group's ID.
        if rows < 2 or cursor.take(len(ROW)) != ROW:
            return None
        body = untyped_coding.Cursor(cursor.take(cursor.number()))
        stamp = stamp_at(body.take(STAMP_LEN), 0, 0)
        if stamp is None:
            return None
        manifest = LogManifest(stamp, _lineage(body), _spans(body), _spans(body))
        manifest.entries = manifest.entries or _packed(body)
    except Bad:
        return None
    is_ordered = all((a.group, a.end) <= (b.group, b.first) for a, b in pairwise(manifest.entries))
    return manifest if is_ordered else None
