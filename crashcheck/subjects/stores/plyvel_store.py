"""LevelDB, with `sync=True`."""

import plyvel

from pairs import main


def store(directory):
    with plyvel.DB(directory, create_if_missing=True) as db:
        yield db.get, lambda key, value: db.put(key, value, sync=True)


main(store, "durable")
