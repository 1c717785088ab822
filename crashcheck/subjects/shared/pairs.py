"""Workload and checker for a store of keys and values: `STORE prepare DIR`, `STORE run DIR`, `STORE check`.

A store is a generator: it opens the library in a directory, yields `get` and `put`, and closes it. Keys and values
are bytes. `pairs.js` is the same for Node.js; docs/crashcheck/tested-systems.md says what is asked.
"""

import contextlib
import sys

from ask import serve

# What an earlier run left. Then a new key, a value that grows past a page, and one that shrinks.
OLD = [(b"a", b"1" * 700), (b"b", b"2" * 700)]
NEW = [(b"c", b"3" * 700), (b"b", b"4" * 5000), (b"c", b"5" * 20)]
VERSIONS = [dict(OLD + NEW[:count]) for count in range(len(NEW) + 1)]


def main(store, asked):
    """Does what the arguments say; `asked` is "durable" or "whole"."""
    is_durable = {"durable": True, "whole": False}[asked]
    opened = contextlib.contextmanager(store)

    def check(directory, acks):
        allowed = VERSIONS[len(acks) :][:2] if is_durable else VERSIONS
        with opened(directory) as (get, put):
            for key in VERSIONS[-1]:
                value = get(key)
                what = "is gone" if value is None else "has a wrong value"
                assert any(value == version.get(key) for version in allowed), f"{key.decode()} {what}"
            put(b"d", b"6")
            assert get(b"d") == b"6", "it takes no put after the crash"

    verb = sys.argv[1]
    if verb == "check":
        serve(check)
        return
    with opened(sys.argv[2]) as (_, put):
        for key, value in {"prepare": OLD, "run": NEW}[verb]:
            put(key, value)
            if is_durable:
                print("durable-ack put", key.decode(), flush=True)
