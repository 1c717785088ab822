"""RocksDB through rocksdict, with `WriteOptions.sync`."""

from contextlib import closing

import rocksdict

from pairs import main


def store(directory):
    options = rocksdict.WriteOptions()
    options.sync = True
    with closing(rocksdict.Rdict(directory)) as db:
        yield db.get, lambda key, value: db.put(key, value, options)


main(store, "durable")
