"""libmdbx in its default mode, MDBX_SYNC_DURABLE: each put is a transaction."""

import mdbx

from pairs import main


def store(directory):
    with mdbx.Env(directory) as db:
        yield db.get, db.__setitem__


main(store, "durable")
