"""Keys and values in SQLite."""

import sqlite3

# Make this False to see a finding.
SYNC = True


class Store:
    def __init__(self, directory):
        self.db = sqlite3.connect(f"{directory}/app.db", isolation_level=None)
        self.db.execute("PRAGMA journal_mode = WAL")
        self.db.execute(f"PRAGMA synchronous = {'FULL' if SYNC else 'NORMAL'}")
        self.db.execute("CREATE TABLE IF NOT EXISTS pairs (key PRIMARY KEY, value) WITHOUT ROWID")

    def put(self, key, value):
        self.db.execute("REPLACE INTO pairs VALUES (?, ?)", (key, value))

    def items(self):
        return dict(self.db.execute("SELECT key, value FROM pairs"))

    def close(self):
        self.db.close()
