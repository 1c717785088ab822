"""SQLite for `crashcheck fuzz --expect kv`: under `synchronous=EXTRA` a commit is durable when it returns."""

import sqlite3
import sys

verb, directory, *operations = sys.argv[1:]


def connect():
    """Makes the store, or recovers it."""
    database = sqlite3.connect(f"{directory}/db")
    database.executescript("PRAGMA synchronous=EXTRA; CREATE TABLE IF NOT EXISTS map (key PRIMARY KEY, value)")
    return database


store = connect()
if verb == "dump":
    for pair in store.execute("SELECT * FROM map"):
        print(*pair)
for operation in operations:
    if operation == "reopen":
        store.close()
        store = connect()
        continue
    print("durable-begin", operation, flush=True)
    what, key, *value = operation.split()
    if what == "set":
        store.execute("REPLACE INTO map VALUES (?, ?)", [key, *value])
    else:
        store.execute("DELETE FROM map WHERE key = ?", [key])
    store.commit()
    print("durable-ack", operation, flush=True)
store.close()
