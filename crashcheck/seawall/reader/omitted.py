"""Completes a log manifest that was trimmed, as in "Trimmed manifests" in format.md."""

from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from gaps import REWRITTEN
from lineage import Segment, Standing, standing
from log_manifest import Lineage, LogManifest, Span


@dataclass
class _Log:
    """The named entries of one group, during the pass from the newest segment to the oldest."""

    incarnation: int
    first: int
    spans: list[Span]
    is_linked: bool = True

    def lacks_names(self) -> bool:
        return not self.spans or self.spans[0].first > self.first

    def prepend(self, span: Span) -> None:
        is_adjacent = not self.spans or span.first < self.spans[0].first <= span.end
        if self.is_linked and is_adjacent and span.incarnation == self.incarnation and self.lacks_names():
            self.spans.insert(0, span._replace(end=self.spans[0].first) if self.spans else span)

    def continues(self, run: Span) -> bool:
        return any(span.first <= run.end and run.first < span.end and span.has_leader_of(run) for span in self.spans)


def _runs(segment: Segment) -> list[Span]:
    return [Span.of(run) for run in segment.footer[1]] if segment.footer else []


def _header_manifest(segment: Segment) -> LogManifest | None:
    header = segment.known_header()
    scan = segment.walk() if header and header.recovered_to != REWRITTEN else None
    return scan.manifest if scan else None


def _extend(lineage: Lineage, sources: list[Segment]) -> None:
    """Extends the lineage from the last of the sources that has a manifest, and empties the list."""
    for source in reversed(sources):
        if older := _header_manifest(source):
            lineage.extend_back(older.lineage, source.id)
            break
    sources.clear()


def _has_gap(segment: Segment, following: Segment) -> bool:
    header = following.known_header()
    return bool(header.recovered_to == REWRITTEN or segment.trailer.position < header.cut)


def is_cut(segment: Segment, segments: list[Segment]) -> bool:
    """Whether a segment that is not rewritten has unidentified records, or may end before its successor begins."""
    own = segment.known_header()
    if not own or own.recovered_to == REWRITTEN:
        return False
    scan = segment.scan()
    if scan and any(gap.unidentified for gap in scan.gaps):
        return True
    later = [it.known_header() for it in segments if it.id > segment.id]
    known = next(filter(None, later), None)
    if known and not segment.trailer and (known.recovered_to == REWRITTEN or not scan or scan.position < known.cut):
        return True
    header = next(iter(later), None)
    if not header or header.recovered_to == REWRITTEN or header.previous != segment.id:
        return False
    return all(it.position < header.cut for it in (segment.trailer, scan) if it)


def _incomplete_logs(manifest: LogManifest, newest: Segment, groups: dict[int, Any]) -> dict[int, _Log]:
    logs = {}
    for number, group in groups.items():
        log = _Log(group.incarnation, group.purged[0] + 1, [span for span in manifest.entries if span.group == number])
        starts_in_newest = any(run.group == number and run.first <= log.first for run in _runs(newest))
        is_same_group = not log.spans or log.spans[0].incarnation == group.incarnation
        if log.first <= group.last[0] and log.lacks_names() and is_same_group and not starts_in_newest:
            logs[number] = log
    return logs


def _add_spans(logs: dict[int, _Log], source: Segment) -> None:
    is_needed = any(log.is_linked and log.lacks_names() for log in logs.values())
    older = _header_manifest(source) if is_needed else None
    for span in reversed(older.entries if older else []):
        if span.group in logs:
            logs[span.group].prepend(span)


def complete(segments: list[Segment], sealed_state: dict[int, Any] | None) -> Segment:
    """Returns the last of the segments, with all that the others prove added to its log manifest."""
    *older, newest = segments
    if newest.manifest() is None:
        return newest
    manifest = deepcopy(newest.manifest())
    lineage = manifest.lineage
    sources = [newest]
    for segment in reversed(older):
        if segment.id < lineage.first_segment or standing(segment, manifest) is Standing.UNRELATED:
            _extend(lineage, sources)
        if standing(segment, manifest) in (Standing.LISTED, Standing.UNLISTED):
            sources.append(segment)
    if lineage.first_segment > 0:
        _extend(lineage, sources)

    groups = sealed_state if newest.footer and sealed_state is not None else newest.walk().checkpoint[2]
    logs = _incomplete_logs(manifest, newest, groups)
    if newest.footer:
        _add_spans(logs, newest)
    following = newest
    for segment in (it for it in reversed(older) if it.footer and standing(it, manifest).is_used()):
        if _has_gap(segment, following):
            _add_spans(logs, following)
            for log in logs.values():
                log.is_linked = False
        for run in (run for run in reversed(_runs(segment)) if run.group in logs):
            log = logs[run.group]
            log.is_linked = log.is_linked or log.continues(run)
            log.prepend(run)
        following = segment
    _add_spans(logs, following)
    unchanged = [span for span in manifest.entries if span.group not in logs]
    manifest.entries = sorted(unchanged + [span for log in logs.values() for span in log.spans], key=lambda it: (it.group, it.first))
    return newest.with_whole_manifest(manifest, any(log.lacks_names() for log in logs.values()))
