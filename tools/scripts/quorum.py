#!/usr/bin/env python3
"""quorum.py create|write|check DIR: a counter on three nodes, a process each. A value is acknowledged when two have it."""

import collections
import itertools
import os
import pathlib
import sys

role, root = sys.argv[1], pathlib.Path(sys.argv[2])
nodes = [root / name for name in "123"]


def store(node, value):
    """Replaces the value of a node, durably."""
    with open(node / "value.new", "w") as file:
        print(value, file=file, flush=True)
        os.fsync(file)
    os.rename(node / "value.new", node / "value")
    directory = os.open(node, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def values():
    """What the nodes have, ascending."""
    return sorted(int((node / "value").read_text()) for node in nodes)


def start(node, answers):
    """Starts a node; gives the pipe for its requests."""
    requests, pipe = os.pipe()
    if os.fork() == 0:
        os.close(pipe)
        for line in open(requests, "rb"):
            store(node, int(line))
            os.write(answers, line)
        sys.exit()
    return pipe


if role == "create":
    for node in nodes:
        node.mkdir()
        store(node, 0)
elif role == "write":
    answers, pipe = os.pipe()
    peers, answers, stored = [start(node, pipe) for node in nodes], open(answers), collections.Counter()
    for value in itertools.count(values()[-1] + 1):
        for peer in peers:
            os.write(peer, b"%d\n" % value)
        while stored[value] < 2:
            stored[int(answers.readline())] += 1
        os.write(1, b"durable-ack %d\n" % value)
else:
    promised = max(map(int, open(os.environ["CRASHCHECK_ACKS"])), default=0)
    if values()[1] < promised:
        sys.exit(f"{promised} was acknowledged, and the nodes have {values()}")
