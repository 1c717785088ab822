"""UnQLite: each put is a transaction."""

from unqlite import UnQLite

from pairs import main


def store(directory):
    def put(key, value):
        with db.transaction():
            db[key] = value

    with UnQLite(f"{directory}/db") as db:
        yield lambda key: db[key] if key in db else None, put


main(store, "durable")
