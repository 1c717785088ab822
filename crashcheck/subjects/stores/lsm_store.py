"""SQLite's LSM engine, with `SAFETY_FULL`: each put is a transaction."""

import lsm

from pairs import main


def store(directory):
    with lsm.LSM(f"{directory}/db", safety=lsm.SAFETY_FULL, multiple_processes=False) as db:
        yield lambda key: db[key] if key in db else None, db.insert


main(store, "durable")
