"""ZODB's FileStorage: each put is a transaction."""

from contextlib import closing

import ZODB

from pairs import main


def store(directory):
    def get(key):
        with db.transaction() as connection:
            return connection.root().get(key)

    def put(key, value):
        with db.transaction() as connection:
            connection.root()[key] = value

    with closing(ZODB.DB(f"{directory}/Data.fs")) as db:
        yield get, put


main(store, "durable")
