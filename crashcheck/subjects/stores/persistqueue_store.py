"""persist-queue's queue in files, as a log of puts. Without `task_done` no item leaves the disk."""

from persistqueue import Queue

from pairs import main


def store(directory):
    def get(key):
        seen.update(queue.get_nowait() for _ in range(queue.qsize()))
        return seen.get(key)

    queue, seen = Queue(directory, tempdir=directory), {}
    yield get, lambda *pair: queue.put(pair)


main(store, "whole")
