"""Lets `manage.py` in another terminal find the demo that runs in this checkout.

The demo holds a lock on its file, so the file of a killed demo is ignored.
"""

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from typing import IO

from config.private_files import PRIVATE_FOLDER, private_folder, write_private


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningDemo:
    """A demo's address, and the variables that name its servers and keys."""

    url: str
    environment: dict[str, str]


@contextmanager
def published(demo: RunningDemo) -> Iterator[None]:
    """Let `find()` return the demo until the block exits."""
    path = private_folder() / f"demo-{os.getpid()}.json"
    write_private(path, json.dumps(asdict(demo)))
    with path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        try:
            yield
        finally:
            path.unlink(missing_ok=True)


def find() -> RunningDemo | None:
    """Return a running demo, or None."""
    for path in sorted(PRIVATE_FOLDER.glob("demo-*.json")):
        with suppress(FileNotFoundError), path.open() as file:
            if _is_locked(file):
                return RunningDemo(**json.load(file))
    return None


def _is_locked(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False
