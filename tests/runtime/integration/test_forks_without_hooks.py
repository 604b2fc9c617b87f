"""Forks that skip Python's fork hooks, as uWSGI's do by default."""

import secrets
import subprocess
import sys

import pytest

pytestmark = pytest.mark.cases(oldest="all")

# This runs in a new process. Such a fork leaves the child's GIL locked for ever if another thread
# was waiting for it, and the test process has threads from earlier tests.
PROGRAM = """
import ctypes, os, sys
import django

django.setup()
from coordination import lock

lock("warm").info()  # use a connection before the fork, as a server would
children = []
for _ in range(2):
    pid = int(ctypes.PyDLL(None).fork())  # not os.fork, which runs the hooks
    if pid == 0:
        result = "failed"
        try:
            result = "busy" if lock(sys.argv[1], renew=False).acquire(wait=0) is None else "held"
        finally:
            os.write(1, f"{result}\\n".encode())
            os._exit(0)
    children.append(pid)
for pid in children:
    os.waitpid(pid, 0)
"""


def test_two_children_do_not_hold_the_same_lock(process_environment):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, f"test:{secrets.token_hex(4)}"],
        env=process_environment,
        capture_output=True,
        text=True,
        check=True,
    )

    assert sorted(done.stdout.split()) == ["busy", "held"]
