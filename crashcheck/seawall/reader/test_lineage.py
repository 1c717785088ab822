"""Stamps, log manifests and the rules that use them, mostly on the golden store with such parts added."""

import struct
import unittest

import files
import lineage
import log_manifest
import segments
from coding import crc, u32
from entries import Entry, Name
from facts import Segment
from gaps import REWRITTEN
from log_manifest import Extent, Lineage, LogManifest, Span, Stamp, Timeline
from records import COMMAND, VOTE, state
from store import START, Look
from test_gaps import HISTORY, damaged
from test_reader import GOLDEN, STORE, A, B, flipped, golden

SHAPE = files.identity(golden()["IDENTITY"])[0]
# Timeline IDs: of segments 2 and 3 (epoch 2), of segment 5 (epoch 3), and of an abandoned past.
OLD, NEW, OTHER = 21, 31, 99
# The offsets of 8-byte fields in a segment header.
CUT, RECOVERED_TO = 80, 96
B_IS_MISSING = ("entries", B, 1, 2, None)


def name(number):
    return f"{number:016x}.seg"


def segment(store, number):
    return Segment(number, store[name(number)], SHAPE)


def varints(*numbers):
    out = bytearray()
    for number in numbers:
        while number > 0x7F:
            out.append(number & 0x7F | 0x80)
            number >>= 7
        out.append(number)
    return bytes(out)


def sized(data):
    return varints(len(data)) + data


def sealed(data, seed):
    return data + struct.pack("<I", crc(seed, data))


def patched(data, at, part):
    return data[:at] + part + data[at + len(part) :]


def stamp(timeline, seed, flags=0):
    return sealed(struct.pack("<QB", timeline, flags), seed)


def item(span, kind=COMMAND):
    return varints(kind, span.group, span.incarnation, span.first, span.term) + sized(span.leader) + varints(span.end - span.first)


def body(first_epoch=1, first_segment=0, timelines=((2, OLD, 12),), extents=((2, 3, 2),), entries=None, retained=b""):
    """Encodes a manifest. The defaults describe the golden store, and name only the live entry of group A."""
    entries = item(Span(A, 1, 2, b"leader-4", 2, 3)) if entries is None else entries
    out = stamp(NEW, 0) + varints(first_epoch, first_segment, len(timelines))
    out += b"".join(varints(epoch) + struct.pack("<Q", id_) + varints(end) for epoch, id_, end in timelines)
    out += varints(len(extents)) + b"".join(varints(*extent) for extent in extents)
    return out + sized(entries) + sized(retained)


def state_with(manifest):
    newest = segment(golden(), 5)
    plain = segments.parts(newest.data, newest.trailer)[2]
    return varints(plain[0] + 1, A) + log_manifest.ROW + sized(manifest) + plain[1:]


def sealed_at(store, number, position):
    """Returns the store with another POSITION in a trailer."""
    old = segment(store, number)
    start = len(old.data) - segments.TRAILER.size
    trailer = sealed(patched(old.data[start:-4], 56, struct.pack("<Q", position)), old.place.salt)
    return {**store, name(number): old.data[:start] + trailer}


def with_footer(store, number, runs=None, final_state=None):
    """Returns the store with another run table or state in a footer."""
    old = segment(store, number)
    table, old_runs, old_state = segments.parts(old.data, old.trailer)
    runs = b"".join(segments.RUN.pack(*row) for row in runs) if runs else old_runs
    final_state = final_state or old_state
    salt = old.place.salt
    sizes = (old.trailer.cut, old.trailer.entries, len(runs) // segments.RUN.size, len(final_state))
    fields = struct.pack("<7I", *sizes, crc(salt, table), crc(salt, runs), crc(salt, final_state))
    trailer = sealed(patched(old.data[-segments.TRAILER.size : -4], 76, fields), salt)
    return {**store, name(number): old.data[: old.trailer.cut] + table + runs + final_state + trailer}


def with_header(store, number, offset, value):
    data = patched(store[name(number)], offset, struct.pack("<Q", value))
    return {**store, name(number): patched(data, 0, sealed(data[: segments.HEADER.size - 4], 0))}


def with_stamp(store, number, timeline):
    old = segment(store, number)
    return {**store, name(number): patched(old.data, segments.HEADER.size, stamp(timeline, old.place.salt))}


def with_high_water_stamp(store, timeline):
    data = store["HIGHWATER"]
    end = files.HIGHWATER.size
    headers = u32(data, end + 8)
    return {**store, "HIGHWATER": patched(data, end + (headers and headers + 16), stamp(timeline, u32(data, end - 4)))}


def with_manifest(store=None, **fields):
    """Also stamps the older segments that have no stamp yet."""
    store = store or golden()
    for number in (2, 3):
        store = store if segment(store, number).stamp().timeline else with_stamp(store, number, OLD)
    return with_footer(store, 5, final_state=state_with(body(**fields)))


def without(store, *names):
    return {path: data for path, data in store.items() if path not in names}


class Decoding(unittest.TestCase):
    def test_a_manifest_decodes_and_leaves_the_groups_unchanged(self):
        live, kept = Span(A, 1, 2, b"four", 2, 4), Span(B, 2, 1, b"", 3, 300)
        encoded = state_with(body(entries=item(live), retained=item(kept)) + b"a later field")
        expected = LogManifest(Stamp(NEW), Lineage(1, 0, {2: Timeline(OLD, 12)}, [Extent(2, 3, 2)]), [live], [kept])
        self.assertEqual(log_manifest.of_state(encoded), expected)
        self.assertEqual([expected.entry(A, index) for index in range(1, 5)], [None, live, live, None])
        self.assertEqual(state(encoded)[A].vote, (3, 2, 77, b"node four"))

    def test_packed_entries_replace_an_empty_list(self):
        block = varints(A, 1, 10, 2, 10, 1, 0) + sized(b"") + varints(5, 1, 1) + sized(b"ab")
        expected = [Span(A, 1, 1, b"", 10, 20), Span(A, 1, 2, b"ab", 20, 25)]
        self.assertEqual(log_manifest.of_state(state_with(body(entries=b"") + sized(block))).entries, expected)
        self.assertEqual(log_manifest.of_state(state_with(body(entries=b"") + sized(block[:-1]))).entries, [])

    def test_a_malformed_manifest_counts_as_none(self):
        span = Span(A, 1, 2, b"", 2, 3)
        cases = {
            "corrupt stamp": flipped(body(), 3),
            "epoch too large": body(first_epoch=2**63),
            "segment 0": body(extents=[(0, 3, 2)]),
            "reversed extent": body(extents=[(3, 2, 2)]),
            "overlapping extents": body(extents=[(2, 3, 2), (3, 4, 2)]),
            "extent without a timeline": body(extents=[(2, 3, 1)]),
            "overlapping entries": body(entries=item(span) * 2),
            "control record": body(retained=item(span, VOTE)),
            **{f"only {length} bytes": body()[:length] for length in range(len(body()))},
        }
        for case, manifest in cases.items():
            self.assertIsNone(log_manifest.of_state(state_with(manifest)), case)

    def test_every_bit_of_a_stamp_is_checked(self):
        raw = stamp(OLD, 7, flags=1)
        self.assertEqual(log_manifest.stamp_at(raw, 0, 7), Stamp(OLD, True))
        for bit in range(8 * len(raw)):
            self.assertIsNone(log_manifest.stamp_at(flipped(raw, bit), 0, 7))

    def test_the_high_water_stamp_follows_the_slot_or_its_headers(self):
        for store in (golden(), golden(HISTORY)):
            self.assertEqual(log_manifest.high_water_stamp(store["HIGHWATER"], STORE), Stamp())
            self.assertEqual(Look(with_high_water_stamp(store, NEW)).high_stamp, Stamp(NEW))

    def test_the_golden_stores_with_a_manifest(self):
        roots = sorted(GOLDEN.parent.glob("golden*-manifest*"))
        if not roots:
            self.skipTest("there is no such store")
        for root in roots:
            look = Look(golden(root))
            self.assertEqual((look.lost, look.repaired), ([], []), root)
            self.assertNotEqual(look.high_stamp, Stamp(), root)
            self.assertEqual(look.segments[-1].stamp(), look.high_stamp, root)
        self.assertTrue(any(Look(golden(root)).manifest for root in roots))


class Pasts(unittest.TestCase):
    def test_which_segments_are_used_and_reported(self):
        foreign = [("file", name(3)), B_IS_MISSING]
        other = with_stamp(golden(), 3, OTHER)
        only_two = [(2, 2, 2)]
        scanned = damaged(GOLDEN, 3)
        cases = {
            "an earlier release": (with_footer(golden(), 5, final_state=state_with(body())), foreign),
            "the listed timeline": (with_manifest(with_stamp(golden(), 3, OLD)), []),
            "another timeline": (with_manifest(other), foreign),
            "another timeline, no manifest": (other, []),
            "sealed at the log's end, no manifest": (sealed_at(golden(), 3, 14), []),
            "sealed beyond the log's end, no manifest": (sealed_at(golden(), 3, 15), foreign),
            "another epoch": (with_manifest(timelines=[(1, 5, 12), (2, OLD, 12)], extents=[*only_two, (3, 3, 1)]), foreign),
            "sealed beyond the end": (with_manifest(timelines=[(2, OLD, 11)]), foreign),
            "sealed beyond an old end": (with_manifest(first_epoch=3, timelines=[(2, OLD, 11)]), foreign),
            "sealed beyond an old end, no ID": (with_manifest(first_epoch=3, timelines=[(2, 0, 11)]), []),
            "scanned beyond the end": (with_manifest(scanned, timelines=[(2, OLD, 6)]), [B_IS_MISSING]),
            "unlisted and sealed": (with_manifest(extents=only_two), []),
            "unlisted and unsealed": (with_manifest(scanned, extents=only_two), [B_IS_MISSING]),
            "unlisted and foreign": (with_manifest(other, extents=only_two), foreign),
            "older than the lineage": (with_manifest(scanned, first_epoch=3, first_segment=4, timelines=[], extents=[]), []),
            "own high-water file": (with_high_water_stamp(with_manifest(), NEW), []),
            "foreign high-water file": (with_high_water_stamp(with_manifest(), OTHER), [("file", "HIGHWATER")]),
        }
        for case, (store, lost) in cases.items():
            with self.subTest(case):
                self.assertEqual(Look(store).lost, lost)

    def test_an_excluded_foreign_segment_is_reported_only_if_entries_are_missing(self):
        manifest = log_manifest.of_state(state_with(body(timelines=[], extents=[])))
        older = [segment(golden(), 3)]
        self.assertEqual(lineage.foreign_segments(older, manifest, lacks_entries=False), [])
        self.assertEqual(lineage.foreign_segments(older, manifest, lacks_entries=True), [3])

    def test_a_high_water_file_of_another_segment(self):
        newest = Look(with_manifest()).segments[-1]
        cases = [(2, 3, OLD, False), (2, 3, OTHER, True), (1, 1, OTHER, False), (3, 4, OLD, True), (4, 6, OTHER, False)]
        for epoch, number, timeline, is_foreign in cases:
            self.assertEqual(lineage.is_high_water_foreign(epoch, number, timeline, newest), is_foreign, (epoch, timeline))

    def test_foreign_high_water_headers_identify_nothing(self):
        start = segment(golden(HISTORY), 5).walk().frames[-1].header.at
        store = with_stamp(damaged(HISTORY, 5, (start, len(golden(HISTORY)[name(5)]))), 5, NEW)
        for timeline in (NEW, OTHER):
            (gap,) = Look(with_high_water_stamp(store, timeline)).segments[-1].scan().gaps
            self.assertEqual(bool(gap.unidentified), timeline == OTHER)

    def test_a_rewritten_successor_gives_the_cut_only_without_a_timeline(self):
        store = with_header(damaged(GOLDEN, 2), 3, CUT, 2)
        rewritten = with_header(store, 3, RECOVERED_TO, REWRITTEN)
        self.assertEqual(Look(with_manifest(store)).lost, [("entries", A, 2, 2, None)])
        self.assertEqual(Look(rewritten).lost, [("entries", A, 2, 2, None)])
        self.assertEqual(Look(with_manifest(rewritten)).lost, [])


class ReplacedEntries(unittest.TestCase):
    def test_the_manifest_drops_entries_of_another_leader(self):
        own = Span(A, 1, 2, b"leader-4", 2, 3)
        self.assertEqual(Look(with_manifest(entries=item(own))).lost, [])
        for other in (own._replace(leader=b"leader-5"), own._replace(term=3), own._replace(incarnation=9)):
            self.assertEqual(Look(with_manifest(entries=item(other))).lost, [("entries", A, 2, 2, None)])

    def test_the_rest_of_the_run_is_dropped_too(self):
        entries = {index: Entry(Name(COMMAND, 1, 1, b""), 2 if index < 4 else 3, None) for index in range(1, 5)}
        lineage.drop_replaced({A: entries}, LogManifest(Stamp(), Lineage(1, 0), [Span(A, 1, 2, b"", 2, 3)], []))
        self.assertEqual(list(entries), [1, 4])

    def test_a_change_of_leader_across_missing_records(self):
        def run(index, term, leader):
            return (B, 2, index, term, 1, 0, COMMAND, len(leader), b"", 0, leader)

        def losses(store, first, gone):
            store = with_footer(with_footer(store, 2, runs=[first]), 3, runs=[run(2, 1, b"y")])
            return [loss for loss in Look(with_header(store, 3, CUT, 6 + gone)).lost if loss[1] == B]

        self.assertEqual(losses(golden(), run(1, 1, b"x"), gone=2), [("entries", B, 1, 1, None)])
        self.assertEqual(losses(golden(), run(1, 1, b"x"), gone=1), [])
        self.assertEqual(losses(golden(), run(1, 1, b"y"), gone=2), [])
        self.assertEqual(losses(golden(), run(1, 0, b"x"), gone=2), [])
        self.assertEqual(losses(with_manifest(entries=item(Span(B, 2, 1, b"x", 1, 2))), run(1, 1, b"x"), gone=2), [])
        # The entry of group A is missing, so one that the manifest omits is stale.
        self.assertEqual(losses(with_manifest(), run(1, 1, b"x"), gone=2), [("entries", B, 1, 1, None)])

    def test_a_committed_entry_is_not_in_doubt(self):
        for index, is_stale in [(2, False), (3, True)]:
            store = with_footer(golden(), 3, runs=[(A, 1, index, 3, 1, 0, COMMAND, 1, b"", 0, b"x")])
            store = with_footer(store, 5, runs=[(A, 1, index + 1, 3, 1, 0, COMMAND, 1, b"", 0, b"y")])
            lost = Look(with_header(store, 5, CUT, 14)).lost
            self.assertEqual(("entries", A, 2, index, None) in lost, is_stale, index)


class LostStarts(unittest.TestCase):
    def test_a_segment_without_a_header_is_scanned_or_read_through_its_footer(self):
        store = golden()
        corrupt = [("entries", B, 2, 2, 1)]
        for length, repair, lost in [(512, "header", []), (5120, START, []), (5632, START, corrupt)]:
            look = Look({**store, name(3): patched(store[name(3)], 0, bytes(length))})
            self.assertEqual((look.lost, look.repaired), (lost, [(3, repair)]))
            self.assertEqual(look.entry(B, 2), None if lost else b"\xab" * 700)

    def test_a_stray_header_counts_without_the_high_water_file(self):
        store = without(damaged(GOLDEN, 3), "HIGHWATER", name(5))
        self.assertEqual(Look(store).lost, [])
        self.assertEqual(Look({**store, f"spare-{9:016x}": golden()[name(5)]}).lost, [("file", name(5))])

    def test_the_cut_of_an_unfinished_segment_is_a_watermark(self):
        store = without(golden(), "HIGHWATER", name(3))
        store[name(5)] = store[name(5)][: SHAPE.unit].ljust(SHAPE.size, b"\0")
        self.assertEqual(Look(store).lost, [("unnamed", 7, 12)])
