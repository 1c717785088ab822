"""Keys and values in RocksDB."""

import os

import rocksdict

# Make this False to see a finding.
SYNC = True


class Store:
    def __init__(self, directory):
        self.db = rocksdict.Rdict(directory, rocksdict.Options())
        # rocksdict 0.3.29 does not sync this file of its own, and does not open if a crash has damaged it.
        with open(f"{directory}/rocksdict-config.json", "rb") as file:
            os.fsync(file)
        options = rocksdict.WriteOptions()
        options.sync = SYNC
        self.db.set_write_options(options)

    def put(self, key, value):
        self.db[key] = value

    def items(self):
        return dict(self.db.items())

    def close(self):
        self.db.close()
