"""sqlitedict for `crashcheck fuzz --expect kv`: each operation is followed by `commit()`."""

import sys

from sqlitedict import SqliteDict

verb, directory, *operations = sys.argv[1:]


def connect():
    """Makes the store, or recovers it."""
    return SqliteDict(f"{directory}/db")


store = connect()
if verb == "dump":
    for pair in store.items():
        print(*pair)
for operation in operations:
    if operation == "reopen":
        store.close()
        store = connect()
        continue
    print("durable-begin", operation, flush=True)
    what, key, *value = operation.split()
    if what == "set":
        store[key] = value[0]
    else:
        del store[key]
    store.commit()
    print("durable-ack", operation, flush=True)
store.close()
