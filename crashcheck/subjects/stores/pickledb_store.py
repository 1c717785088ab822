"""pickleDB: each put is saved."""

from pickledb import PickleDB

from pairs import main


def store(directory):
    def put(key, value):
        db.set(key.hex(), value.decode())
        db.save()

    db = PickleDB(f"{directory}/db.json")
    db.load()
    yield lambda key: db.get(key.hex(), "").encode() or None, put


main(store, "whole")
