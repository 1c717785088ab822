"""Decodes compressed entries, with the system's zstd library."""

import ctypes
import functools
import zlib

COMPRESSED_ENTRIES = 8
MAX_DICTIONARY = 4008
MAX_ENTRY = 16 << 20
STORED, ZSTD = 0, 1
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"

# A marker and a zstd dictionary.
Dictionary = tuple[bytes, bytes]


def dictionary(copy: bytes) -> Dictionary | None:
    """Return the dictionary in a valid copy of the identity, if it has one."""
    length, refuse, size = (int.from_bytes(copy[at : at + 4], "little") for at in (12, 24, 72))
    if not refuse & COMPRESSED_ENTRIES or not 1 <= size <= MAX_DICTIONARY or 84 + size + 4 > length:
        return None
    return copy[76:84], copy[84 : 84 + size]


def original(payload: bytes, known: Dictionary | None) -> bytes | None:
    """Return the entry that a verified payload stands for, or None if it is an invalid envelope."""
    if known is None or not payload.startswith(known[0]):
        return payload
    if len(payload) < 13 or payload[8] not in (STORED, ZSTD):
        return None
    body = payload[9:-4]
    entry = body if payload[8] == STORED else _decompress(ZSTD_MAGIC + body, known[1])
    return entry if entry is not None and zlib.crc32(entry) == zlib.crc32(payload) else None


@functools.cache
def _library() -> ctypes.CDLL:
    library = ctypes.CDLL("libzstd.so.1")
    pointer, size = ctypes.c_void_p, ctypes.c_size_t
    for name, result, arguments in (
        ("ZSTD_isError", ctypes.c_uint, [size]),
        ("ZSTD_getFrameContentSize", ctypes.c_ulonglong, [pointer, size]),
        ("ZSTD_findFrameCompressedSize", size, [pointer, size]),
        ("ZSTD_createDCtx", pointer, []),
        ("ZSTD_freeDCtx", size, [pointer]),
        ("ZSTD_decompress_usingDict", size, [pointer, pointer, size, pointer, size, pointer, size]),
    ):
        function = getattr(library, name)
        function.restype, function.argtypes = result, arguments
    return library


def _decompress(padded: bytes, words: bytes) -> bytes | None:
    zstd = _library()
    # An unknown or invalid content size is reported as a number near 2^64.
    length = zstd.ZSTD_getFrameContentSize(padded, len(padded))
    end = zstd.ZSTD_findFrameCompressedSize(padded, len(padded))
    if length > MAX_ENTRY or zstd.ZSTD_isError(end):
        return None
    out = ctypes.create_string_buffer(length)
    context = zstd.ZSTD_createDCtx()
    written = zstd.ZSTD_decompress_usingDict(context, out, length, padded, end, words, len(words))
    zstd.ZSTD_freeDCtx(context)
    return out.raw if written == length else None
