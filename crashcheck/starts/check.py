#!/usr/bin/env python3
"""Runs in each crash state. Exit code 0 is a pass; else the last line of standard error is the reason."""

import os
import pathlib
import sys

from store import Store
from workload import PUTS

acknowledged = len(pathlib.Path(os.environ["CRASHCHECK_ACKS"]).read_text().splitlines())
if acknowledged == 0:
    # Nothing was promised yet. Take this out to ask that a store opens whose creation was cut short.
    sys.exit()

store = Store(os.environ["CRASHCHECK_DIR"])
# The put that was under way may be there, or not.
if store.items() not in (dict(PUTS[:acknowledged]), dict(PUTS[: acknowledged + 1])):
    sys.exit("the store does not hold what was acknowledged")
store.put("after", "the crash")
store.close()
