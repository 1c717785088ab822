"""From frame to frame through one segment, and what stands beyond the end.

I own which frames count, where the log ends, and the largest mark. I do not know other segments.
"""

from functools import reduce
from operator import xor

import frames
import gaps
import log_manifest
from coding import Bad, Cursor, u64, up
from frames import BATCH, CHECKPOINT, HOLLOW, MAGIC, WHOLE, Place
from records import state
from segments import OURS, Header


class Unparsed(Exception):
    """A checkpoint whose checksum holds and which is none."""


class Walk:
    """What a walk found."""

    def __init__(self, data, place, found, is_good, floor, recent):
        self.data, self.place = data, place
        self.header, self.is_good = found, is_good
        # A position of this segment that the high-water file calls durable; 0 for none.
        self.floor = floor
        # The record headers in the high-water file, if they are of this segment.
        self.recent = recent
        # The gaps, the offsets of frames with a corrected bit, and where each (group, incarnation) was stopped.
        self.gaps, self.corrected, self.stopped = [], [], {}
        # (PREVIOUS, RECOVERED_TO, groups) of the checkpoint.
        self.checkpoint = None
        self.manifest = None
        # The batches that count, each as the copy that was read.
        self.frames = []
        # Which of them are hollow.
        self.hollow = []
        # Where a twin stood in for the first copy.
        self.from_twin = []
        # Where a part of the checkpoint was made of the others.
        self.rebuilt = []
        self.offset, self.position, self.chain = place.unit, found.cut, found.chain
        # What follows and is bad, so that the walk ends; its names may be there.
        self.broken = None
        # Frames whose headers are valid, from the end on.
        self.later = []
        self._survey = None

    def mark(self):
        """The largest mark."""
        marks = [self.header.cut, self.floor] + [gap.watermark for gap in self.gaps]
        return max(marks + [frame.header.mark for frame in self.frames + self.later])

    def observed(self):
        """The highest position that a header names."""
        return max([frame.header.last() for frame in self.later] + [self.position])

    def is_complete(self):
        """Whether all is there that was written before the segment was exposed."""
        return self.checkpoint is not None and self.position >= self.header.recovered_to

    def was_live(self):
        """Whether a batch was submitted to it."""
        return any(frame.header.kind == BATCH for frame in self.frames + self.later)

    def run(self):
        """Walks to the end."""
        while self._step():
            pass
        if self.gaps and (gap := self.gaps[-1]).positions.stop > self.position:
            self.later = [f for f in self._surveyed() if f.header.at in gap.offsets and f.header.first > self.position]
        self.later += [frame for frame in self._surveyed() if frame.header.at >= self.offset]
        gaps.finish(self)

    def _step(self):
        at, self.broken = self.offset, None
        first = frames.header(self.data, at, self.place)
        if first is not None and not first.is_twin and self._follows(first) and (frame := self._whole(first)):
            return self._accept(frame)
        twin = next((f.header for f in self._surveyed() if f.header.is_twin and f.header.start() == at), None)
        if twin is not None and self._follows(twin) and (frame := self._whole(twin)):
            self.from_twin.append(at)
            return self._accept(frame)
        ahead = [frame for frame in self._surveyed() if frame.header.at >= at]
        mark = max([self.floor] + [frame.header.mark for frame in ahead])
        if self.broken is None or self.broken.grade != HOLLOW:
            if self.checkpoint is None or mark <= self.position:
                return False
            return self._correct(mark) or self._cross_gap(ahead, mark)
        if mark < self.broken.header.last():
            return False
        self.hollow.append(len(self.frames))
        return self._accept(self.broken)

    def _correct(self, mark):
        """Accepts the frame at the offset if flipping bits back makes it valid."""
        data, frame = gaps.correct(self.data, self.offset, self.place) or (None, None)
        if frame is None or frame.header.is_twin or not self._follows(frame.header) or frame.header.last() > mark:
            return False
        self.data = data
        self.corrected.append(self.offset)
        return self._accept(frame)

    def _cross_gap(self, ahead, mark):
        """Accepts a gap at the offset; returns whether the scan continues after it."""
        gap, after = gaps.find(self, ahead, mark) or (None, None)
        if gap is None:
            return False
        self.gaps.append(gap)
        self.offset, self.position, self.broken = gap.offsets.stop, gap.positions.stop - 1, None
        if after is None:
            return False
        self.chain = after.chain
        return True

    def _whole(self, head):
        frame = frames.read(self.data, head, self.place)
        if frame.grade == WHOLE:
            return frame
        self.broken = self.broken or frame
        return None

    def _follows(self, head):
        is_first = self.checkpoint is None
        if (head.kind == CHECKPOINT) != is_first:
            return False
        return (is_first and not self.is_good) or (head.first == self.position + 1 and head.chain == self.chain)

    def _accept(self, frame):
        """Goes on behind a frame, unless it is a checkpoint that lacks too many parts."""
        head = frame.header
        end = head.start() + head.twin + head.length
        if head.kind != CHECKPOINT:
            self.frames.append(frame)
            self.position = head.last()
        elif (end := self._start(head, end)) is None:
            return False
        self.chain, self.offset = head.chain_after(), end
        return True

    def _payload(self, head):
        at = head.at + frames.HEADER + head.directory + head.echo
        return self.data[at : at + head.payload]

    def _start(self, head, end):
        """Takes the checkpoint; gives where it ends, or None."""
        cursor = Cursor(self._payload(head))
        try:
            previous, recovered_to = cursor.bounded(), cursor.bounded()
            coded = cursor.rest()
            if len(coded) > 1 and coded[0] == 0:
                coded, end = self._join(Cursor(coded[1:]), end)
                if coded is None:
                    return None
            self.checkpoint = (previous, recovered_to, state(coded))
            self.manifest = log_manifest.of_state(coded)
        except Bad:
            raise Unparsed from None
        if not self.is_good:
            self.header = Header(self.place.segment, self.place.epoch, previous, head.mark, head.chain, recovered_to)
        self.position = self.header.cut
        return end

    def _join(self, cursor, at):
        """The state whose parts begin at `at`, or None; and where they end."""
        length, each = cursor.number(), cursor.number()
        if cursor.rest() or not each < length <= min(32 * each, 2**30):
            raise Bad("no state is cut so")
        stride = up(frames.HEADER + each, self.place.unit)
        places = range(at, at + (up(length, each) // each + 2) * stride, stride)
        parts = [self._part(place, each) for place in places]
        if places.stop > len(self.data) or max(parts[0::2].count(None), parts[1::2].count(None)) > 1:
            return None, None
        for n, place in enumerate(places):
            if parts[n] is None:
                parts[n] = reduce(xor, (part for part in parts[n % 2 :: 2] if part is not None))
                self.rebuilt.append(place)
        return b"".join(part.to_bytes(each, "little") for part in parts)[:length], places.stop

    def _part(self, at, each):
        """The bytes of a part as one number; None if it is missing."""
        head = frames.header(self.data, at, self.place)
        if head is None or (head.kind, head.payload) != (CHECKPOINT, each):
            return None
        is_whole = frames.read(self.data, head, self.place).grade == WHOLE
        return int.from_bytes(self._payload(head), "little") if is_whole else None

    def _surveyed(self):
        """Every frame with a valid header, from where this was first asked to the end of the file, but for
        those within another."""
        if self._survey is None:
            found, data, unit = [], self.data, self.place.unit
            # As many bytes as frames that do not hold may have; within a frame no other is looked for.
            broken = len(data)
            at = data.find(MAGIC, self.offset)
            while at >= 0:
                head = frames.header(data, at, self.place) if at % unit == 0 else None
                if head is not None:
                    frame = frames.read(data, head, self.place)
                    found.append(frame)
                    if frame.grade == WHOLE or head.length > broken:
                        at = data.find(MAGIC, at + head.length)
                        continue
                    broken -= head.length
                at = data.find(MAGIC, at + 1)
            self._survey = found
        return self._survey


def walk(data, segment, kind, found, shape, floor=0, recent=None):
    """Walks a segment file; None if no byte of this segment is in it."""
    if kind == OURS:
        result = Walk(data, Place(shape.store, segment, found.epoch, shape.unit, shape.legacy), found, True, floor, recent)
    else:
        epoch = _find_epoch(data, segment, shape)
        if epoch is None:
            return None
        place = Place(shape.store, segment, epoch, shape.unit, shape.legacy)
        result = Walk(data, place, Header(segment, epoch, 0, 0, 0, 0), False, floor, recent)
    result.run()
    return result


def _find_epoch(data, segment, shape):
    """The epoch of the first frame whose header is valid under the epoch that it gives."""
    number = segment.to_bytes(8, "little")
    for at in range(shape.unit, len(data) - frames.HEADER + 1, shape.unit):
        if data[at : at + 4] == MAGIC and data[at + 48 : at + 56] == number:
            epoch = u64(data, at + 56)
            if frames.header(data, at, Place(shape.store, segment, epoch, shape.unit)) is not None:
                return epoch
    return None
