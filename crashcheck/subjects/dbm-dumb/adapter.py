"""dbm.dumb for `crashcheck fuzz --expect kv`: each operation is followed by `sync()`."""

import dbm.dumb
import sys

verb, directory, *operations = sys.argv[1:]


def connect():
    """Makes the store, or recovers it."""
    return dbm.dumb.open(f"{directory}/db")


store = connect()
if verb == "dump":
    for key, value in store.items():
        print(key.decode(), value.decode())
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
    store.sync()
    print("durable-ack", operation, flush=True)
store.close()
