"""boltons' `atomic_save`: a file for each key. `overwrite_part` lets it go on after a crash."""

from pathlib import Path

from boltons.fileutils import atomic_save

from pairs import main


def store(directory):
    def get(key):
        path = Path(directory, key.decode())
        return path.read_bytes() if path.exists() else None

    def put(key, value):
        with atomic_save(f"{directory}/{key.decode()}", overwrite_part=True) as file:
            file.write(value)

    yield get, put


main(store, "whole")
