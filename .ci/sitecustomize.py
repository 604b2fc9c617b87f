"""Ends the tests' subprocesses sooner. `make` copies this file into each environment of the tests.

The garbage collections at exit take a fifth of a short Django command's time, and a run of CI has
more than a thousand such processes.
"""

import atexit
import gc
import os

if "PYTEST_VERSION" in os.environ:
    atexit.register(gc.freeze)
