"""Delays a fork until other threads have finished importing Concord's modules.

Stores load on first use, in any thread. A child that was forked meanwhile would inherit the locks
of the unfinished modules, and wait for them forever.
"""

import importlib
import time
from typing import Final

from coordination.runtime import clock, hooks

TIMEOUT_S: Final = 10.0


def _wait_for_imports() -> None:
    # Python lists a module here while it is being imported, and so while its libraries are.
    importing = importlib._bootstrap._module_locks  # type: ignore[attr-defined]
    until = clock.monotonic() + TIMEOUT_S
    while any(name.startswith("coordination.") for name in list(importing)):
        if clock.monotonic() > until:
            return
        time.sleep(0.002)


def install() -> None:
    """Make every fork wait for imports."""
    hooks.register(before_fork=_wait_for_imports)
