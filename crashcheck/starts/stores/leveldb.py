"""Keys and values in LevelDB."""

import os

import plyvel

# Make this False to see a finding.
SYNC = True


def sync_directory(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


class Store:
    def __init__(self, directory):
        self.db = plyvel.DB(directory, create_if_missing=True)
        # An open ends with a rename of CURRENT, which LevelDB does not sync.
        sync_directory(directory)

    def put(self, key, value):
        self.db.put(key.encode(), value.encode(), sync=SYNC)

    def items(self):
        return {key.decode(): value.decode() for key, value in self.db}

    def close(self):
        self.db.close()
