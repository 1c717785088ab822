"""How a scan continues past damage at or below the durable watermark.

This follows rules 4 and 5 of "Scanning a segment" in format.md, its section "Gaps", and the record headers in the
high-water file. An identified record becomes a stand-in frame of one record, so that the rest of the reader can treat
it like any other.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import files
import frames
import records
from coding import END, Bad, crc, u32, u64
from frames import CHECKPOINT, HEADER, HOLLOW, WHOLE, Frame, Header, Place
from records import (
    COMMAND,
    DELETE,
    INSTALL,
    MEMBERSHIP,
    PUT,
    REMOVE,
    SNAPSHOT,
    TRUNCATE,
    VOTE,
    Item,
)

if TYPE_CHECKING:
    from walk import Walk

# The rest of the reader has no type annotations, and strict mypy accepts calls into it only through Any.
untyped_files: Any = files
untyped_frames: Any = frames
untyped_records: Any = records

# The frame kind of a stand-in, which no stored frame has.
STAND_IN = 0
# RECOVERED_TO of a rewritten segment.
REWRITTEN = 2**63 - 1
CRC_POLYNOMIAL = 0xEDB88320
MIN_RECORD_BYTES = 5
MAX_HEADERS_SEARCHED = 32
MAX_HIGH_WATER_BYTES = 4020

# Record headers from the high-water file, after the position of their last record.
Recent = tuple[int, list[Item]]
# A position and the record there, as an item with a count of 1.
Record = tuple[int, Item]
Loss = tuple[str | int, ...]


@dataclass
class Gap:
    """A run of destroyed frames."""

    offsets: range
    positions: range
    watermark: int
    # The items that identify its records, each after its first position.
    items: list[tuple[int, Item]] = field(default_factory=list)
    identified: list[Record] = field(default_factory=list)
    unidentified: list[range] = field(default_factory=list)
    # Entries in the unidentified ranges that follow from their neighbours.
    inferred: list[Record] = field(default_factory=list)
    # Identified control records that need their payload.
    unapplied: list[Record] = field(default_factory=list)


def headers_after_slot(data: bytes, slot: int) -> Recent | None:
    """Returns the record headers after the high-water slot at offset `slot`, if they are valid."""
    start = slot + files.HIGHWATER.size
    last, length = u64(data, start), u32(data, start + 8)  # type: ignore[no-untyped-call]
    end = start + 12 + length
    if length > MAX_HIGH_WATER_BYTES or end + 4 > len(data) or last >= END:
        return None
    if crc(u32(data, start - 4), data[start:end]) != u32(data, end):  # type: ignore[no-untyped-call]
        return None
    try:
        return last, untyped_records.items(data[start + 12 : end], True)
    except Bad:
        return None


def headers_of_slots(data: bytes, store: bytes) -> list[tuple[object, Recent | None]]:
    """Returns each slot that the high-water file reaches, or None if it is invalid, and the headers after it."""
    slots = ((at, untyped_files._slot(data, at, store)) for at in (0, files.SECOND) if at < len(data))
    return [(slot, slot and headers_after_slot(data, at)) for at, slot in slots]


def recent_headers(data: bytes, store: bytes) -> Recent | None:
    """Returns the first valid headers that follow a copy of the slot in use."""
    used = untyped_files.highwater(data, store)
    return next((found for slot, found in headers_of_slots(data, store) if found and slot == used), None)


def _flip(data: bytes, bit: int) -> bytes:
    at = bit // 8
    return data[:at] + bytes([data[at] ^ 1 << bit % 8]) + data[at + 1 :]


def _correct_range(data: bytes, start: int, end: int, difference: int) -> bytes:
    """Flips the bit of data[start:end] that changes its CRC by `difference`, if there is one."""
    change = CRC_POLYNOMIAL
    for bit in reversed(range(start * 8, end * 8) if difference else ()):
        if change == difference:
            return _flip(data, bit)
        change = change >> 1 ^ (CRC_POLYNOMIAL if change & 1 else 0)
    return data


def correct(data: bytes, at: int, place: Place) -> tuple[bytes, Frame] | None:
    """Returns the corrected file and the frame at `at`, if rule 4's one or two bit flips make that frame valid."""
    if at + HEADER > len(data):
        return None
    magic = int.from_bytes(data[at : at + 4], "little") ^ int.from_bytes(frames.MAGIC, "little")
    difference = crc(place.salt, data[at + 8 : at + HEADER]) ^ u32(data, at + 4)  # type: ignore[no-untyped-call]
    # A flipped bit in MAGIC or HEADER_CRC is the only difference in those eight bytes.
    direct = magic | difference << 32
    if direct.bit_count() == 1:
        data = _flip(data, at * 8 + direct.bit_length() - 1)
    elif not magic:
        data = _correct_range(data, at + 8, at + HEADER, difference)
    head = untyped_frames.header(data, at, place)
    if head is None or at + head.length > len(data):
        return None
    start, end = at + HEADER, at + HEADER + head.directory + head.echo
    difference = crc(place.salt, data[start:end]) ^ head.content  # type: ignore[no-untyped-call]
    data = _correct_range(data, start, end, difference)
    frame = untyped_frames.read(data, head, place)
    return (data, frame) if frame.grade == WHOLE else None


def find(scan: "Walk", ahead: list[Frame], watermark: int) -> tuple[Gap, Header | None] | None:
    """Returns the gap at the scan's offset, and the header at which the scan continues, if it does.

    `ahead` has the frames with valid headers at or after that offset.
    """
    at, first, unit = scan.offset, scan.position + 1, scan.place.unit
    heads = [frame.header for frame in ahead]
    after = next((h for h in heads if h.kind != CHECKPOINT and h.start() > at and h.first > first), None)
    if after is not None and after.first <= watermark + 1:
        end = limit = after.start()
        positions = range(first, after.first)
    else:
        after, limit = None, len(scan.data)
        used = max((head.at + head.length for head in heads), default=0)
        end = max(at + unit, min(used, limit - limit % unit))
        positions = range(first, watermark + 1)
    if limit - at < max(unit, MIN_RECORD_BYTES * (positions.stop - first)):
        return None
    gap = Gap(range(at, end), positions, watermark)
    _identify(gap, ahead[:MAX_HEADERS_SEARCHED], scan.recent)
    return gap, after


def _count(item: Item) -> int:
    # mypy takes this field for the method of tuples.
    count: Any = item.count
    return int(count)


def _identify(gap: Gap, ahead: list[Frame], recent: Recent | None) -> None:
    repeated = [(frame.header.first - 1, frame.echo) for frame in ahead] + ([recent] if recent else [])
    sources = [(frame.header.first, frame.items) for frame in ahead]
    sources += [(last + 1 - sum(map(_count, items)), items) for last, items in repeated]
    starting: dict[int, Item] = {}
    for position, items in sources:
        for item in items:
            if gap.positions.start <= position and position + _count(item) <= gap.positions.stop:
                starting.setdefault(position, item)
            position += _count(item)
    wanted = gap.positions.start
    for position, item in sorted(starting.items()):
        if position < wanted:
            continue
        if position > wanted:
            gap.unidentified.append(range(wanted, position))
        wanted = position + _count(item)
        gap.items.append((position, item))
        into = gap.unapplied if item.kind in (VOTE, SNAPSHOT, INSTALL) else gap.identified
        into += [(position + n, item._replace(index=item.index + n, count=1)) for n in range(_count(item))]
    if wanted < gap.positions.stop:
        gap.unidentified.append(range(wanted, gap.positions.stop))


def _stand_in(position: int, item: Item) -> Frame:
    head: Any = Header()
    head.at, head.kind, head.is_twin, head.first, head.records, head.mark = 0, STAND_IN, False, position, 1, 0
    frame: Frame = untyped_frames.Frame(head)
    # No payload matches the checksum None.
    frame.items, frame.places = [item], [(item, 0, 0, 0, None)]
    frame.grade, frame.bad = (HOLLOW, [0]) if item.kind <= MEMBERSHIP else (WHOLE, [])
    return frame


def _usable_records(scan: "Walk") -> list[tuple[int, Item, bytes]]:
    """Returns the records that were read or recovered from their headers, by position, with control payloads."""
    found = [(position, item, b"") for gap in scan.gaps for position, item in gap.identified]
    for frame in (frame for frame in scan.frames if frame.header.kind != STAND_IN):
        for position, (item, number, at, length, _) in enumerate(frame.places, frame.header.first):
            payload = scan.data[at : at + length] if item.kind > MEMBERSHIP else b""
            found.append((position, item._replace(index=item.index + number, count=1), payload))
    return sorted(found, key=lambda record: record[0])


def is_ignored(scan: "Walk", position: int, item: Item) -> bool:
    """Whether the record's group was stopped at or before this position."""
    return bool(scan.stopped.get((item.group, item.incarnation), END) <= position)


def _stop(scan: "Walk", group: int, incarnation: int, position: int) -> None:
    scan.stopped[group, incarnation] = min(position, scan.stopped.get((group, incarnation), END))


def _changes_log(item: Item) -> bool:
    return item.kind <= MEMBERSHIP or item.kind in (TRUNCATE, INSTALL, REMOVE)


def _bridge(scan: "Walk", unknown: range, groups: dict[int, Any], tags: dict[int, bytes], after: list[Item]) -> list[Record]:
    """Infers the entries of an unidentified range, and stops and removes the groups for which that is not possible.

    `after` has the records between this range and the next.
    """
    inferred: list[Record] = []
    for id_, group in sorted(groups.items()):
        last, term = group.last
        entry: Any = next((item for item in after if item.group == id_ and _changes_log(item)), None)
        if entry and entry.kind <= MEMBERSHIP and entry.incarnation == group.incarnation and entry.index > last:
            same_leader = (entry.term, entry.leader) == (term, tags.get(id_, b""))
            adjacent = entry.index == last + 1 and group.commit >= last
            if (same_leader or adjacent) and entry.index - last - 1 <= len(unknown) - len(inferred):
                missing = [entry._replace(kind=COMMAND, index=index) for index in range(last + 1, entry.index)]
                inferred += zip(unknown[len(inferred) :], missing)
                continue
        _stop(scan, id_, group.incarnation, unknown.start)
        del groups[id_]
    return inferred


def _follow_groups(scan: "Walk") -> None:
    """Replays the scan, to infer entries and stop groups at each unidentified range."""
    known, checkpoint = _usable_records(scan), scan.checkpoint
    assert checkpoint is not None, "a gap follows the state header"
    groups, tags = untyped_records.copied(checkpoint[2]), {}

    def apply(position: int, item: Item, payload: bytes) -> None:
        if _changes_log(item):
            tags[item.group] = item.leader if item.kind <= MEMBERSHIP else b""
        if not is_ignored(scan, position, item):
            untyped_records.apply(groups, position, item.group, item.kind, item.incarnation, item.index, item.term, payload)

    for position, item in (record for gap in scan.gaps for record in gap.unapplied):
        if item.kind == INSTALL:
            _stop(scan, item.group, item.incarnation, position)
    if scan.header.recovered_to == REWRITTEN:
        return
    ranges = [(gap, unknown) for gap in scan.gaps for unknown in gap.unidentified]
    done = 0
    for (gap, unknown), end in zip(ranges, [unknown.start for _, unknown in ranges[1:]] + [END]):
        for position, item, payload in known:
            if done <= position < unknown.start:
                apply(position, item, payload)
            elif position >= unknown.stop and item.incarnation in unknown:
                _stop(scan, item.group, item.incarnation, unknown.start)
        after = [item for position, item, _ in known if unknown.stop <= position < end]
        for position, item in _bridge(scan, unknown, groups, tags, after):
            if not is_ignored(scan, position, item):
                gap.inferred.append((position, item))
            groups[item.group].last = (item.index, item.term)
        done = unknown.stop


def finish(scan: "Walk") -> None:
    """Adds the stand-ins to a completed scan's frames, and marks the records of stopped groups as ignored."""
    if not scan.gaps:
        return
    _follow_groups(scan)
    scan.frames += [_stand_in(*record) for gap in scan.gaps for record in gap.identified + gap.inferred]
    scan.frames.sort(key=lambda frame: frame.header.first)
    scan.hollow = [n for n, frame in enumerate(scan.frames) if frame.grade == HOLLOW]
    for frame in scan.frames:
        positions = enumerate(frame.places, frame.header.first)
        frame.ignored = {position for position, (item, *_) in positions if is_ignored(scan, position, item)}


def _is_vote(item: Item) -> bool:
    return bool(item.kind == VOTE and item.index not in (PUT, DELETE))


def _replacing_kinds(lost: Item) -> tuple[int, ...]:
    if lost.kind == VOTE:
        return (VOTE, REMOVE) if _is_vote(lost) else (REMOVE,)
    return (SNAPSHOT, INSTALL, REMOVE) if lost.kind == SNAPSHOT else ()


def _losses(scan: "Walk") -> Iterator[Loss]:
    last = {(item.group, item.kind): at for at, item, _ in _usable_records(scan) if item.kind != VOTE or _is_vote(item)}
    for gap in scan.gaps:
        yield from (("unnamed", unknown.start, unknown.stop - 1) for unknown in gap.unidentified)
        for position, item in gap.unapplied:
            replacements = (last.get((item.group, kind), 0) for kind in _replacing_kinds(item))
            if any(at > position and not is_ignored(scan, at, item) for at in replacements):
                continue
            if item.kind == VOTE:
                yield "vote" if _is_vote(item) else "event", item.group
            else:
                yield "snapshot", item.group, item.index
    yield from (("event", id_) for (id_, incarnation), start in sorted(scan.stopped.items()) if start <= incarnation)


def losses(scan: "Walk") -> list[Loss]:
    """Returns the first two items of step 5 of "Reading a store"."""
    found = list(_losses(scan)) if scan.gaps else []
    return [loss for n, loss in enumerate(found) if n == 0 or loss != found[n - 1]]
