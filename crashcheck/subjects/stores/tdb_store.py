"""Samba's tdb, the system's library: each put is a transaction."""

import os
import sys
from ctypes import CDLL, Structure, c_char_p, c_size_t, c_void_p, cast, string_at

from pairs import main


class Data(Structure):
    _fields_ = [("start", c_void_p), ("length", c_size_t)]


try:
    tdb = CDLL("libtdb.so.1")
except OSError:
    print("there is no libtdb here: install the package libtdb1", file=sys.stderr)
    sys.exit(4)
tdb.tdb_open.restype, tdb.tdb_fetch.restype = c_void_p, Data


def data(text):
    return Data(cast(c_char_p(text), c_void_p), len(text))


def store(directory):
    def get(key):
        found = tdb.tdb_fetch(db, data(key))
        return found.start and string_at(found.start, found.length)

    def put(key, value):
        failed = tdb.tdb_transaction_start(db) or tdb.tdb_store(db, data(key), data(value), 0) or tdb.tdb_transaction_commit(db)
        assert not failed, "a transaction fails"

    db = c_void_p(tdb.tdb_open(f"{directory}/db".encode(), 0, 0, os.O_RDWR | os.O_CREAT, 0o600))
    assert db, "it does not open"
    try:
        yield get, put
    finally:
        tdb.tdb_close(db)


main(store, "durable")
