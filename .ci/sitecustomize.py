"""Ends the tests' subprocesses sooner. `make` copies this file into each environment of the tests.

The garbage collections at exit take a fifth of a short Django command's time, and a run of CI has
hundreds of such commands. Scripts are left alone, because tests use them to check a process's exit.
"""

import atexit
import gc
import os
import sys

COMMANDS = (
    "manage.py",
    "-m celery",
    "-m django",
    "-m pytest",
    "-m tests.support.docs",
    "-m tests.support.setups",
)

if "PYTEST_VERSION" in os.environ and " ".join(sys.orig_argv[1:3]).startswith(COMMANDS):
    atexit.register(gc.freeze)
