"""Keys and values in LMDB."""

import os

import lmdb

# Make this False to see a finding.
SYNC = True


def sync_directory(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


class Store:
    def __init__(self, directory):
        self.db = lmdb.open(directory, sync=SYNC)
        # LMDB leaves the names of its files to its user.
        sync_directory(directory)

    def put(self, key, value):
        with self.db.begin(write=True) as transaction:
            transaction.put(key.encode(), value.encode())

    def items(self):
        with self.db.begin() as transaction:
            return {key.decode(): value.decode() for key, value in transaction.cursor()}

    def close(self):
        self.db.close()
