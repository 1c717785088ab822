"""Finds truncated entries that reappear because their replacements are missing, as in "Superseded entries" in format.md."""

from collections.abc import Iterator
from itertools import groupby
from typing import Any, NamedTuple

from coding import END
from gaps import STAND_IN
from lineage import Segment
from log_manifest import LogManifest, Span
from records import COMMIT, MEMBERSHIP, TRUNCATE

# Replacing an entry takes a truncation and another entry.
RECORDS_TO_REPLACE = 2


class Run(NamedTuple):
    """A row of a run table, or the entries of one item of a scan."""

    segment: int
    span: Span
    step: int = 0


class Junction(NamedTuple):
    """A change of leader across records that are gone."""

    before: Run
    after: Run

    def is_within_term(self) -> bool:
        """Whether no recorded term can tell the two leaders' entries apart."""
        return self.before.span.term == self.after.span.term


def _unidentified(scan: Any) -> list[range]:
    return [positions for gap in scan.gaps for positions in gap.unidentified] if scan else []


def _runs(segment: Segment) -> list[Run]:
    if segment.footer:
        return [Run(segment.id, Span.of(run), run.step) for run in segment.footer[1]]
    scan = segment.scan()
    items = [(frame.header.first, item) for frame in scan.frames if frame.header.kind != STAND_IN for item in frame.items]
    for gap in scan.gaps:
        items += gap.items
        for _, consecutive in groupby(gap.inferred, lambda record: (record[1].group, record[1].index - record[0])):
            (position, item), *rest = consecutive
            items.append((position, item._replace(count=1 + len(rest))))
    items.sort(key=lambda record: record[0])
    return [Run(segment.id, Span.of(item)) for _, item in items if item.kind <= MEMBERSHIP]


def junctions(segments: list[Segment]) -> Iterator[Junction]:
    """Yields the junctions of a store, whether or not a log manifest settles them."""
    # Each group's runs that are not wholly truncated, with the number of records that were gone by then.
    logs: dict[tuple[int, int], list[tuple[Run, int]]] = {}
    gone = end = 0
    for segment in segments:
        header = segment.known_header()
        if header is None:
            continue
        gone += max(0, header.cut - end)
        for run in _runs(segment):
            log = logs.setdefault((run.span.group, run.span.incarnation), [])
            while log and log[-1][0].span.first >= run.span.first:
                log.pop()
            before, gone_before = log[-1] if log else (run, gone)
            log.append((run, gone))
            continues = before.span.first < run.span.first <= before.span.end
            if gone - gone_before >= RECORDS_TO_REPLACE and continues and not before.span.has_leader_of(run.span):
                yield Junction(before, run)
        gone += sum(map(len, _unidentified(segment.scan())))
        end = (segment.scan() or segment.trailer).position


def _recorded_terms(segment: Segment, scan: Any, final_state: dict[int, Any]) -> Iterator[tuple[int, int, int, int]]:
    """Yields the group, incarnation, index and term of entries that were in the log while a segment was written."""
    for run in segment.footer[1] if segment.footer else ():
        if 0 < run.step <= run.term + 1:
            yield run.group, run.incarnation, run.index - 1, run.term + 1 - run.step
    groups = list(final_state.items())
    if scan and scan.checkpoint:
        groups += scan.checkpoint[2].items()
        for item in (item for frame in scan.frames for item in frame.items if item.kind == TRUNCATE):
            yield item.group, item.incarnation, item.index - 1, item.term
    for id_, group in groups:
        yield id_, group.incarnation, group.last[0], group.last[1]


def _is_committed(scan: Any, span: Span, index: int) -> bool:
    """Whether a scan shows, before its first unidentified record, that the span's group has committed an index."""
    if not scan or not scan.checkpoint:
        return False
    group = scan.checkpoint[2].get(span.group)
    commit: int = group.commit if group and group.incarnation == span.incarnation else 0
    limit = min((positions.start for positions in _unidentified(scan)), default=END)
    for item in (item for frame in scan.frames if frame.header.first < limit for item in frame.items):
        if (item.kind, item.group, item.incarnation) == (COMMIT, span.group, span.incarnation):
            commit = item.index
    return commit >= index


def _unnamed(manifest: LogManifest, newest: Segment, entries: Any) -> Iterator[tuple[int, int]]:
    """Yields the entries in older segments that precede their group's first item in the manifest."""
    for group, of_group in entries.groups.items():
        front = next((span.first for span in manifest.entries if span.group == group), END)
        yield from ((group, index) for index, entry in of_group.items() if index < front and entry.segment < newest.id)


def find(segments: list[Segment], newest: Segment, sealed_state: dict[int, Any] | None, entries: Any, lost_up_to: int) -> set[tuple[int, int]]:
    """Returns the group and index of each entry in `entries` that was replaced, or may have been.

    `lost_up_to` is the last segment that may have lost records, or 0.
    """
    manifest = newest.manifest()
    found = list(junctions(segments)) if not manifest or newest.omits_entries else []
    found = [it for it in found if not (manifest and (it.is_within_term() or manifest.entry(it.after.span.group, it.after.span.first - 1)))]
    to_scan = {it.before.segment for it in found if it.is_within_term()}
    to_scan |= {it.after.segment for it in found if not it.is_within_term() and it.after.step == 0}
    scans = {it.id: it.up_to_trailer().walk() if it.footer and it.id in to_scan else it.scan() for it in segments}
    stale = set()
    for segment in segments[: segments.index(newest) + 1]:
        final_state = sealed_state if segment is newest and sealed_state else {}
        for group, incarnation, index, term in _recorded_terms(segment, scans[segment.id], final_state):
            entry = entries.get(group, index)
            if entry and entry.segment < segment.id and entry.name.incarnation == incarnation and entry.name.term != term:
                stale.add((group, index))
    for before, after in (it for it in found if it.is_within_term() and it.after.segment <= newest.id):
        index = after.span.first - 1
        entry = entries.get(before.span.group, index)
        if entry and entry.segment == before.segment and not _is_committed(scans[before.segment], before.span, index):
            stale.add((before.span.group, index))
    if manifest and lost_up_to:
        stale |= {it for it in _unnamed(manifest, newest, entries) if entries.get(*it).segment <= lost_up_to}
    return {(group, index) for group, index in stale if not (manifest and manifest.entry(group, index))}
