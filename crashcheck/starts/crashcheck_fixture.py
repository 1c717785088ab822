"""The pytest fixture `crashcheck`. Import it in a test's file, or in conftest.py."""

import shutil
import subprocess

import pytest


@pytest.fixture
def crashcheck():
    """`crashcheck(directory, command, *options)` runs `crashcheck test`. All but a pass fails the test, with the report."""

    def run(directory, command, *options):
        __tracebackhide__ = True
        if not shutil.which("crashcheck"):
            pytest.fail("crashcheck does not start: install it, and put it on the PATH")
        call = ["crashcheck", "test", "--dir", directory, *options, "--", *command]
        done = subprocess.run(call, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False)
        if done.returncode != 0:
            pytest.fail(f"crashcheck ended with {done.returncode}\n{done.stderr}{done.stdout}")

    return run
