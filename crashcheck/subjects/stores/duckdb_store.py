"""DuckDB: each put is a transaction."""

import duckdb

from pairs import main


def store(directory):
    def get(key):
        return dict(db.execute("FROM pairs").fetchall()).get(key)

    with duckdb.connect(f"{directory}/db", config={"threads": 1}) as db:
        db.execute("CREATE TABLE IF NOT EXISTS pairs (key BLOB PRIMARY KEY, value BLOB)")
        yield get, lambda *pair: db.execute("INSERT OR REPLACE INTO pairs VALUES (?, ?)", pair)


main(store, "durable")
