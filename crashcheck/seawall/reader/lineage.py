"""Compares a store's files and entries with the newest segment's log manifest, as in "Reading a store" in format.md."""

from enum import Enum, auto
from typing import Any

import frames
import segments
from gaps import REWRITTEN
from log_manifest import LogManifest, Stamp, differ, stamp_at

# A facts.Segment, which has no type annotations.
Segment = Any


class Standing(Enum):
    """How a segment before the newest relates to the lineage."""

    LISTED = auto()
    UNCONFIRMED = auto()
    UNLISTED = auto()
    UNRELATED = auto()
    FOREIGN = auto()

    def is_used(self) -> bool:
        """Whether the reader takes entries from the segment."""
        return self in (Standing.LISTED, Standing.UNCONFIRMED)


def _timeline_in_frames(segment: Segment, epoch: int) -> int:
    """Returns the ID in the stamp, whatever became of the header, or else the first timeline tag of a valid frame header."""
    shape = segment.shape
    place = frames.Place(shape.store, segment.id, epoch, shape.unit, shape.legacy)  # type: ignore[no-untyped-call]
    data = segment.data[: segment.most]
    stamp = stamp_at(data, segments.HEADER.size, place.salt) or Stamp()
    starts = (at for at in range(0, len(data), shape.unit) if frames.header(data, at, place))  # type: ignore[no-untyped-call]
    tags = (int.from_bytes(data[at + 12 : at + 16], "little") for at in starts)
    return stamp.timeline or next(filter(None, tags), 0)


def _has_other_writer(segment: Segment, epoch: int, manifest: LogManifest) -> bool:
    """Whether the rest of a segment without a stamp shows that its epoch's timeline did not write it."""
    is_rewritten = segment.kind == segments.OURS and segment.header.recovered_to == REWRITTEN
    listed = manifest.lineage.timelines.get(epoch)
    if is_rewritten or segment.stamp().timeline or listed is None or not listed.id:
        return False
    scan = segment.walk()
    if not scan or not scan.checkpoint or not scan.checkpoint[2]:
        return differ(_timeline_in_frames(segment, epoch), listed.id)
    return scan.manifest is None or differ(scan.manifest.stamp.timeline, listed.id)


def standing(segment: Segment, manifest: LogManifest | None, log_end: int | None = None) -> Standing:
    """Classifies a segment before the newest. `log_end` is the last position of the log, if it is known yet."""
    scan = segment.scan()
    header = scan.header if scan else segment.known_header()
    # A recovery leaves frames beyond the end of a timeline, so only a footer or the header proves a position.
    position = 0 if header is None else segment.trailer.position if segment.footer else header.cut
    if manifest is None:
        return Standing.FOREIGN if log_end is not None and position > log_end else Standing.LISTED
    lineage = manifest.lineage
    if header is not None:
        has_other_epoch = lineage.epoch_of(segment.id) not in (None, header.epoch)
        if has_other_epoch or _has_other_writer(segment, header.epoch, manifest):
            return Standing.FOREIGN
        if lineage.has_abandoned(header.epoch, segment.stamp().timeline, position):
            return Standing.FOREIGN
        listed = lineage.timelines.get(header.epoch)
        if listed and listed.id and listed.end < position:
            return Standing.UNRELATED if lineage.excludes(segment.id) else Standing.FOREIGN
        if header.epoch not in lineage.timelines:
            return Standing.UNRELATED if lineage.excludes(segment.id) else Standing.UNCONFIRMED
    return Standing.UNLISTED if lineage.excludes(segment.id) else Standing.LISTED


def cut(segment: Segment, later: list[Segment], manifest: LogManifest | None) -> int:
    """Returns the last position that counts in a scanned segment. `later` has those in use after it, up to the newest."""
    scan = segment.scan()
    headers = (head for other in later if (head := other.known_header()))
    timeline = manifest.lineage.timelines.get(scan.header.epoch) if manifest else None
    if timeline is None:
        return int(next(headers).cut)
    # The CUT of a placeholder segment is only an estimate.
    return min(timeline.end, next((int(head.cut) for head in headers if head.recovered_to != REWRITTEN), timeline.end))


def drop_replaced(groups: dict[int, dict[int, Any]], manifest: LogManifest | None) -> None:
    """Drops each indexed entry for which the manifest has another leader, and the rest of its run."""
    if manifest is None:
        return
    for group, entries in groups.items():
        dropped = None
        for index, entry in list(entries.items()):
            recorded = manifest.entry(group, index)
            continues_run = dropped == (index - 1, entry.segment, entry.name)
            if continues_run or (recorded and not recorded.has_leader_of(entry.name)):
                dropped = (index, entry.segment, entry.name)
                del entries[index]


def foreign_segments(older: list[Segment], manifest: LogManifest | None, lacks_entries: bool, log_end: int | None = None) -> list[int]:
    """Returns the foreign segments to report. One with an excluded number is garbage, unless entries are missing."""
    foreign = (segment.id for segment in older if standing(segment, manifest, log_end) is Standing.FOREIGN)
    return [number for number in foreign if lacks_entries or (manifest and not manifest.lineage.excludes(number))]


def _timeline_of_newest(segment: Segment) -> int:
    """A scanned segment that starts without groups has no second stamp, so its frames stand in for a lost one."""
    stamped = int(segment.stamp().timeline)
    scan = segment.scan()
    if stamped or not scan or not scan.checkpoint or scan.checkpoint[2]:
        return stamped
    return _timeline_in_frames(segment, scan.header.epoch)


def is_high_water_foreign(epoch: int, segment: int, timeline: int, newest: Segment) -> bool:
    """Whether a high-water slot with these fields and the newest segment belong to different pasts."""
    if segment > newest.id:
        return False
    if segment == newest.id or epoch >= newest.known_header().epoch:
        return differ(timeline, _timeline_of_newest(newest))
    manifest = newest.manifest()
    listed = manifest.lineage.timelines.get(epoch) if manifest else None
    return listed is not None and differ(listed.id, timeline)


def is_from_checkpoint(newest: Stamp, high_water: Stamp) -> bool:
    """Whether a backup closed the newest segment, although the store itself wrote the high-water file."""
    return newest.is_of_backup and not high_water.is_of_backup and high_water.timeline != 0
