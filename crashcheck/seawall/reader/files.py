"""The two small files that are written twice: the identity and the high-water file.

I own which copy counts and what to say if none does.
"""

from collections import namedtuple

import envelopes
from coding import END, crc, fields, u32

LENGTH = 8192
SECOND = 4096
IDENTITY = fields("8sIIIIIIIIQQ16sI")
HIGHWATER = fields("8s16sQQQQI")
assert IDENTITY.size == 76 and HIGHWATER.size == 60
VERSION = 1
SMALLEST, LARGEST = 16 << 10, 1 << 30

# What never changes about a store.
Shape = namedtuple("Shape", "unit size cluster node store halvings legacy dictionary", defaults=[0, False, None])
MAGIC, LEGACY_MAGIC = b"SEAWALL\x01", b"SEAWALL\0"
EXACT_PAYLOADS, LEGACY_CHECKSUMS, APPLICATION_RECORDS = 1, 2, 4

NEWER, FEATURES, FOREIGN, DAMAGED = "newer", "features", "foreign", "damaged"


def identity_copy(copy):
    """The shape that a copy of 4,096 bytes gives, or why it gives none."""
    known = copy[:8] in (MAGIC, LEGACY_MAGIC)
    if not _verifies(copy):
        return DAMAGED if known else FOREIGN
    if u32(copy, 8) != VERSION or not known:
        return NEWER
    _, _, _, _, _, refuse, unit, size, halvings, cluster, node, store, _ = IDENTITY.unpack_from(copy)
    if refuse & ~(EXACT_PAYLOADS | LEGACY_CHECKSUMS | APPLICATION_RECORDS | envelopes.COMPRESSED_ENTRIES):
        return FEATURES
    if unit not in (512, 4096) or size % 4096 or size > LARGEST or size >> halvings < SMALLEST:
        return DAMAGED
    legacy = copy[:8] == LEGACY_MAGIC or bool(refuse & LEGACY_CHECKSUMS)
    return Shape(unit, size, cluster, node, store, halvings, legacy, envelopes.dictionary(copy))


def _verifies(copy):
    length = u32(copy, 12)
    fits = copy.startswith(b"SEAWALL") and IDENTITY.size <= length <= len(copy)
    return fits and crc(0, copy[: length - 4]) == u32(copy, length - 4)


def _rewritten(copy, magic, refuse):
    body = magic + copy[8:24] + refuse.to_bytes(4, "little") + copy[28 : u32(copy, 12) - 4]
    return (body + crc(0, body).to_bytes(4, "little")).ljust(SECOND, b"\0")


def _intact_halves(copy, legacy):
    """For each half of the file, the contents that need no repair, given a good copy. A torn upgrade is one."""
    refuse = u32(copy, 24)
    if not legacy:
        return [[_rewritten(copy, MAGIC, refuse)]] * 2
    original = _rewritten(copy, LEGACY_MAGIC, refuse & ~LEGACY_CHECKSUMS)
    upgraded = [_rewritten(copy, magic, refuse | LEGACY_CHECKSUMS) for magic in (LEGACY_MAGIC, MAGIC)]
    splits = range(u32(copy, 12) + 1)
    return [[a[:n] + b[n:] for a, b in ((original, new), (new, original)) for n in splits] for new in upgraded]


def _claims_later_format(first, second):
    """Whether both copies claim the same later format, and no single flipped bit explains that."""
    if not first.startswith(b"SEAWALL") or first[:12] != second[:12] or max(first[7], u32(first, 8)) <= VERSION:
        return False
    flips = ((at, first[at] ^ 1 << bit) for at in range(7, 12) for bit in range(8))
    return not any(_verifies(first[:at] + bytes([byte]) + first[at + 1 :]) for at, byte in flips)


def lengths(shape):
    """What a whole segment may measure."""
    shorter = [-(-(shape.size >> n) // 4096) * 4096 for n in range(1, shape.halvings + 1)]
    longer = [shape.size * n for n in (2, 4) if shape.halvings and shape.size * n <= LARGEST]
    return [shape.size, *shorter, *longer]


def _age(found: tuple) -> tuple:
    """Orders valid copies by what has been added to them."""
    part, copy = found
    if not isinstance(copy, Shape):
        return ()
    return copy.dictionary is not None, u32(part, 24) | LEGACY_CHECKSUMS * copy.legacy


def identity(data):
    """What the file says, and whether it must be written again."""
    padded = data[:LENGTH].ljust(LENGTH, b"\0")
    parts = [padded[:SECOND], padded[SECOND:]]
    copies = [identity_copy(part) for part in parts]
    for part, copy in sorted(zip(parts, copies), key=_age, reverse=True):
        if isinstance(copy, Shape):
            intact = all(half in forms for half, forms in zip(parts, _intact_halves(part, copy.legacy)))
            return copy, len(data) < LENGTH or not intact
    if _claims_later_format(*parts):
        return NEWER, False
    for answer in (NEWER, FEATURES):
        if answer in copies:
            return answer, False
    return (FOREIGN if copies == [FOREIGN, FOREIGN] else DAMAGED), False


def highwater(data, store):
    """The highest (epoch, segment, position, event) of the slots that hold; None if neither does."""
    return max((slot for at in (0, SECOND) if (slot := _slot(data, at, store))), default=None)


def _slot(data, at, store):
    raw = data[at : at + HIGHWATER.size]
    if len(raw) < HIGHWATER.size:
        return None
    magic, owner, *found, check = HIGHWATER.unpack(raw)
    if magic != b"SEAWHIGH" or owner != store or crc(0, raw[:-4]) != check:
        return None
    return None if max(found) >= END else tuple(found)
