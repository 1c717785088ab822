"""TinyDB for `crashcheck fuzz --expect kv`. It promises nothing of crashes, but calls fsync after each write."""

import sys

from tinydb import TinyDB, where

verb, directory, *operations = sys.argv[1:]


def connect():
    """Makes the store, or recovers it."""
    return TinyDB(f"{directory}/db.json")


store = connect()
if verb == "dump":
    for document in store.all():
        print(document["key"], document["value"])
for operation in operations:
    if operation == "reopen":
        store.close()
        store = connect()
        continue
    print("durable-begin", operation, flush=True)
    what, key, *value = operation.split()
    if what == "set":
        store.upsert({"key": key, "value": value[0]}, where("key") == key)
    else:
        store.remove(where("key") == key)
    print("durable-ack", operation, flush=True)
store.close()
