"""Keys and values in a JSON file that is replaced by a rename."""

import json
import os
import pathlib

# Make this False to see a finding.
SYNC = True


def sync_directory(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


class Store:
    def __init__(self, directory):
        self.path = pathlib.Path(directory, "config.json")

    def put(self, key, value):
        new = self.path.with_suffix(".new")
        with new.open("w") as file:
            json.dump({**self.items(), key: value}, file)
            file.flush()
            if SYNC:
                os.fsync(file)
        new.replace(self.path)
        sync_directory(self.path.parent)

    def items(self):
        return json.loads(self.path.read_text()) if self.path.exists() else {}

    def close(self):
        pass
