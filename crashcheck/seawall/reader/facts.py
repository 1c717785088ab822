"""What each file of a directory is, before anyone decides what it means.

I own the look at single files. A file's facts depend on its name and bytes alone, so those of a file that
did not change may be kept.
"""

from copy import copy

import files
import log_manifest
import segments
import walk
from coding import END, crc, u64
from files import FOREIGN, NEWER
from frames import Place
from gaps import REWRITTEN, STAND_IN
from segments import OURS, RECYCLED


class Refused(Exception):
    """The directory cannot be read; the class says why."""


class Segment:
    """One segment file."""

    def __init__(self, id_, data, shape, floor=0, suspect=False):
        self.id, self.data, self.shape = id_, data, shape
        # A position in it that the high-water file calls durable; 0 for none.
        self.floor, self.suspect, self.recent = floor, suspect, None
        self.kind, self.header = segments.header(data, id_, shape)
        # The lengths at which it is whole, and the most that its file may have.
        self.whole = [self.header.size] if self.kind == OURS else files.lengths(shape)
        self.most = max(shape.size, *self.whole)
        # (trailer, runs), or the reason of a seal whose footer does not hold.
        self.footer = self.bad_footer = None
        # The trailer, even if the footer is not used.
        self.trailer = None
        self.place = None
        self._stamp = self._manifest = None
        self._walk = self._state = None
        # Whether its log manifest, even when completed, does not name all live entries of older segments.
        self.omits_entries = False
        if self.kind in (NEWER, FOREIGN):
            raise Refused(self.kind)
        if self.kind == OURS:
            self.place = Place(shape.store, id_, self.header.epoch, shape.unit, shape.legacy)
            self._stamp = log_manifest.stamp_at(data, segments.HEADER.size, self.place.salt)
            self._read_footer(self.place)
        elif len(data) >= segments.TRAILER.size and (epoch := u64(data[-segments.TRAILER.size :], 40)) < END:
            self._read_footer(Place(shape.store, id_, epoch, shape.unit, shape.legacy))
        if self.footer is None:
            self.walk()

    def _read_footer(self, place):
        # An open sets the length of an unfinished segment by way of one byte more.
        if len(self.data) > self.most + 1:
            return
        found = segments.trailer(self.data, place)
        if found is None or (found == NEWER and self.kind != OURS):
            return
        if found == NEWER:
            raise Refused(found)
        self.trailer = found
        runs = segments.run_table(self.data, found, place)
        prefers_scan = self.kind != OURS or ((found.lost or self.suspect) and not segments.table_holds(self.data, found, place))
        if runs is None or (prefers_scan and self._frames_replace_table(found)):
            self.bad_footer = found.seal
            return
        if prefers_scan:
            self._stamp = self.stamp()
        self.footer, self.place = (found, runs), place

    def _frames_replace_table(self, trailer) -> bool:
        """Whether a scan reaches the trailer's position with every record applied."""
        found = self.walk()
        if found is None:
            return False
        has_gap = any(gap.unidentified or gap.unapplied for gap in found.gaps)
        return found.checkpoint is not None and not has_gap and found.position >= trailer.position

    def walk(self):
        """The walk through it; None if no byte of this segment is there."""
        if self._walk is None:
            header = self.header if self.kind == OURS else None
            try:
                data = self.data[: self.most]
                self._walk = (walk.walk(data, self.id, self.kind, header, self.shape, self.floor, self.recent),)
            except walk.Unparsed:
                raise Refused("unparsed") from None
        return self._walk[0]

    def scan(self):
        """The walk, unless the footer is used instead."""
        return self.walk() if self.footer is None else None

    def manifest(self):
        """The log manifest that was read with its final state, or else the one that its scan found."""
        return self._manifest or (self.scan() and self.scan().manifest)

    def stamp(self):
        """The stamp of the open that wrote it, from either copy."""
        manifest = self.manifest()
        return manifest.stamp if manifest else self._stamp or log_manifest.Stamp()

    def known_header(self):
        """The header, its own or put together from the trailer or the checkpoint."""
        if self.kind == OURS:
            return self.header
        if self.footer is not None:
            cut = max(0, self.trailer.position - self.trailer.entries)
            return segments.Header(self.id, self.place.epoch, 0, cut, 0, REWRITTEN)
        found = self.walk()
        return found.header if found is not None and found.checkpoint is not None else None

    def state(self):
        """Every group as the footer has it; None unless it is sealed and the state holds."""
        if self.footer is None:
            return None
        if self._state is None:
            self._state = (segments.sealed_state(self.data, self.footer[0], self.place),)
        return self._state[0]

    def dictionary_tag(self) -> int:
        """The highest dictionary tag of the footer's runs, or else of the scanned batches."""
        if self.footer is not None:
            tags = [row[8] for row in segments.RUN.iter_unpack(segments.parts(self.data, self.footer[0])[1])]
        else:
            read = [f.header.at for f in (self.walk().frames if self.walk() else []) if f.header.kind != STAND_IN]
            tags = [self.walk().data[at + 10 : at + 12] for at in read]
        return max((int.from_bytes(tag, "little") for tag in tags), default=0)

    def up_to_trailer(self):
        """The same file, in which the trailer's position is a mark."""
        return self.rescanned(self.footer[0].position)

    def rescanned(self, floor=0, recent=None):
        """The same file, to be scanned with a further watermark or with the high-water file's record headers."""
        other = copy(self)
        other.floor, other.recent, other._walk = max(self.floor, floor), recent, None
        return other

    def with_manifest(self):
        """The same sealed file, with the log manifest of the footer's state or, if that is empty, of the state header."""
        raw = segments.parts(self.data, self.trailer)[2]
        other = copy(self) if raw else self.up_to_trailer()
        if not raw:
            other._manifest = other.walk() and other.walk().manifest
        elif crc(self.place.salt, raw) == self.trailer.checks[2]:
            other._manifest = log_manifest.of_state(raw)
        return other

    def with_whole_manifest(self, manifest, omits_entries):
        """The same file, with a log manifest that older segments have completed."""
        other = copy(self)
        other._manifest, other.omits_entries = manifest, omits_entries
        return other

    def without_footer(self):
        """The same file, walked although a trailer and runs are there."""
        other = copy(self)
        other.footer, other.bad_footer = None, self.footer[0].seal
        other.walk()
        return other


def stray(data, shape):
    """The segment whose header a file begins with; 0 for none."""
    kind, number = segments.header(data, 0, shape)
    return number if kind == RECYCLED else 0


def spare(name):
    """Whether a file is named as a prepared segment is."""
    return len(name) == 22 and name.startswith("spare-") and not set(name[6:]) - set("0123456789abcdef")


def segment_number(name):
    """The segment that a file is named for, or None."""
    digits, dot, rest = name.partition(".")
    if dot + rest != ".seg" or len(digits) != 16 or set(digits) - set("0123456789abcdef"):
        return None
    number = int(digits, 16)
    return number if number < END else None
