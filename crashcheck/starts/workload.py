#!/usr/bin/env python3
"""workload.py DIR: what is recorded. Make it do what your program does."""

import sys

from store import Store

# Values of several sectors, and a key that is set twice.
PUTS = [("a", "1" * 700), ("b", "2" * 20), ("a", "3" * 1500)]

if __name__ == "__main__":
    store = Store(sys.argv[1])
    if store.items():
        sys.exit(f"the checker expects a new store: remove what {sys.argv[1]} holds")
    for key, value in PUTS:
        store.put(key, value)
        # The promise: from here on no crash may undo this put.
        print(f"durable-ack put {key}", flush=True)
    store.close()
