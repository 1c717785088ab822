"""Keys and values in a log of lines, each with a checksum."""

import json
import os
import zlib

# Make this False to see a finding.
SYNC = True


def sync_directory(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


class Store:
    def __init__(self, directory):
        self.file = open(f"{directory}/log", "a+b")
        sync_directory(directory)
        self.file.seek(0)
        self.pairs, end = {}, 0
        for line in self.file:
            if line[:9] != b"%08x " % zlib.crc32(line[9:]):
                break
            self.pairs.update(json.loads(line[9:]))
            end += len(line)
        # What follows is taken for a torn tail. This log cannot tell that from damage.
        self.file.truncate(end)
        os.fsync(self.file)

    def put(self, key, value):
        line = json.dumps({key: value}).encode() + b"\n"
        self.file.write(b"%08x %s" % (zlib.crc32(line), line))
        self.file.flush()
        if SYNC:
            os.fdatasync(self.file)
        self.pairs[key] = value

    def items(self):
        return self.pairs

    def close(self):
        self.file.close()
