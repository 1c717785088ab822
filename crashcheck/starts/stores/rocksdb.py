"""Keys and values in RocksDB."""

import rocksdict

# Make this False to see a finding.
SYNC = True


class Store:
    def __init__(self, directory):
        self.db = rocksdict.Rdict(directory, rocksdict.Options())
        options = rocksdict.WriteOptions()
        options.sync = SYNC
        self.db.set_write_options(options)

    def put(self, key, value):
        self.db[key] = value

    def items(self):
        return dict(self.db.items())

    def close(self):
        self.db.close()
