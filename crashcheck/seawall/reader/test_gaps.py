"""Scans past destroyed frames, on the golden stores with and without the longer repeated headers."""

import unittest

import answer
import files
import gaps
from facts import Segment
from store import Look
from test_reader import GOLDEN, STORE, A, B, flipped, golden

HISTORY = GOLDEN.with_name("golden-history")
TRAILER = 112


def damaged(root, number, *ranges):
    """Returns a golden store with these byte ranges of a segment zeroed, and its trailer too, so that it is scanned."""
    store, name = golden(root), f"{number:016x}.seg"
    data = bytearray(store[name])
    for start, end in (*ranges, (len(data) - TRAILER, len(data))):
        data[start:end] = bytes(end - start)
    return {**store, name: bytes(data)}


def scan(store, number):
    shape, _ = files.identity(store["IDENTITY"])
    return Segment(number, store[f"{number:016x}.seg"], shape).walk()


class History(unittest.TestCase):
    def test_history_does_not_change_the_contents(self):
        for name in ("golden", "golden-records"):
            old, new = (golden(GOLDEN.with_name(name + suffix)) for suffix in ("", "-history"))
            self.assertEqual(answer.store(new, True), answer.store(old, True))
            self.assertIn("lost [] repaired []", answer.store(new, True))

    def test_frames_repeat_more_than_their_predecessor(self):
        for root, counts in [(GOLDEN, [0, 1, 1, 1, 1]), (HISTORY, [0, 1, 2, 3, 4])]:
            self.assertEqual([len(frame.echo) for frame in scan(golden(root), 3).frames], counts)

    def test_either_slot_supplies_the_high_water_headers(self):
        self.assertIsNone(gaps.recent_headers(golden()["HIGHWATER"], STORE))
        data = golden(HISTORY)["HIGHWATER"]
        last, items = gaps.recent_headers(data, STORE)
        self.assertEqual((last, [item.group for item in items]), (14, [B, A]))
        one = flipped(data, 75 * 8)
        self.assertEqual(gaps.recent_headers(one, STORE), (last, items))
        self.assertIsNone(gaps.recent_headers(flipped(one, (4096 + 75) * 8), STORE))


class Gaps(unittest.TestCase):
    def test_a_commit_and_a_truncation_are_recovered_from_their_headers(self):
        look = Look(damaged(HISTORY, 3, (6144, 7168)))
        self.assertEqual(look.lost, [])
        self.assertIn((3, "headers"), look.repaired)
        (gap,) = scan(damaged(HISTORY, 3, (6144, 7168)), 3).gaps
        self.assertEqual((gap.positions, gap.unidentified), (range(9, 11), []))

    def test_without_history_the_same_damage_stops_the_groups(self):
        found = scan(damaged(GOLDEN, 3, (6144, 7168)), 3)
        self.assertEqual(found.gaps[0].unidentified, [range(9, 10)])
        self.assertEqual(found.stopped, {(A, 1): 9, (B, 2): 9})

    def test_only_the_high_water_file_identifies_the_last_frame(self):
        for root, lost in [(HISTORY, ("entries", A, 3, 3, 3)), (GOLDEN, ("unnamed", 14, 14))]:
            self.assertEqual(Look(damaged(root, 5, (9728, 10240))).lost, [lost])

    def test_application_records_are_not_recovered_from_their_headers(self):
        look = Look(damaged(GOLDEN.with_name("golden-records-history"), 3, (5120, 9728)))
        self.assertEqual(look.lost, [("event", A), ("entries", A, 1, 1, 2)])

    def test_a_vote_is_not_recovered_from_its_header(self):
        found = scan(damaged(HISTORY, 2, (9728, 14336)), 2)
        self.assertEqual(gaps.losses(found), [("vote", A)])

    def test_every_bit_of_the_headers_is_corrected(self):
        store, name, at = damaged(HISTORY, 3), f"{3:016x}.seg", 6656
        head = scan(store, 3).frames[2].header
        for bit in range(at * 8, (at + 104 + head.directory + head.echo) * 8):
            found = scan({**store, name: flipped(store[name], bit)}, 3)
            self.assertEqual((found.corrected, found.gaps, found.position), ([at], [], 12), bit)

    def test_no_gap_lies_above_the_watermark(self):
        found = scan(damaged(HISTORY, 3, (11776, 12288)), 3)
        self.assertEqual((found.gaps, found.position), ([], 11))
