"""Named points in the code at which a test can pause, kill or fail a process.

Failpoints are off unless ``CONCORD_FAILPOINTS_DIR`` names a directory. With that variable set, the
app starts only if ``COORDINATION["FAILPOINTS"]`` is True. The directory holds these files:

- ``<name>.hit``: written by ``hit``, with one line for each pid that reached the point.
- ``<name>.arm``: written by the test, as JSON: ``{"action": ..., "pid": n, "ms": n, "signal": 9}``.
- ``<name>.fired``: the ``.arm`` file after it was used. A process renames that file just before it
  performs the action, so only one process performs it.

The actions are ``kill`` (this process), ``kill-parent``, ``kill-pid`` (with ``pid``), ``pause``
(with ``ms``) and ``raise`` (``FailpointRaised``).
"""

import json
import os
import re
import signal
import threading
import time
from pathlib import Path

ENVIRONMENT = "CONCORD_FAILPOINTS_DIR"
_NAME = re.compile(r"[a-z0-9][a-z0-9_.-]{0,99}")

_directory: str | None = os.environ.get(ENVIRONMENT) or None
_recorded: set[tuple[int, str]] = set()


class FailpointRaised(RuntimeError):
    """Raised by a failpoint that is armed with the action ``raise``."""


def hit(name: str) -> None:
    """Mark a place in the code (a failpoint) where a test can inject a crash, pause or error.

    If failpoints are enabled, record that `name` was reached, and perform the action that a test
    has set for it, if any.
    """
    if _directory is None:
        return
    _reach(_directory, name)


def enabled() -> bool:
    """Return whether failpoints are enabled in this process."""
    return _directory is not None


def _reach(directory: str, name: str) -> None:
    if _NAME.fullmatch(name) is None:
        raise ValueError(
            f"{name!r} is not a failpoint name: it must match the pattern {_NAME.pattern}"
        )
    path = f"{directory}/{name}"
    pid = os.getpid()
    if (pid, name) not in _recorded:
        _recorded.add((pid, name))
        _append(f"{path}.hit", f"{pid}\n")
    # Claim the arm file by renaming it first, so that only one process reads it.
    claimed = Path(f"{path}.claimed-{pid}-{threading.get_ident()}")
    try:
        Path(f"{path}.arm").rename(claimed)
    except FileNotFoundError:
        return
    instruction = json.loads(claimed.read_bytes())
    claimed.rename(f"{path}.fired")
    _perform(name, instruction)


def _append(path: str, line: str) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666)
    try:
        os.write(descriptor, line.encode())
    finally:
        os.close(descriptor)


def _perform(name: str, instruction: dict[str, object]) -> None:
    match instruction:
        case {"action": "kill"}:
            os.kill(os.getpid(), _signal(instruction))
        case {"action": "kill-parent"}:
            os.kill(os.getppid(), _signal(instruction))
        case {"action": "kill-pid", "pid": int(pid)} if pid > 1:
            os.kill(pid, _signal(instruction))
        case {"action": "pause", "ms": int(ms)}:
            time.sleep(ms / 1000)
        case {"action": "raise"}:
            raise FailpointRaised(name)
        case _:
            raise ValueError(f"failpoint {name} is armed with an invalid action: {instruction!r}")


def _signal(instruction: dict[str, object]) -> signal.Signals:
    number = instruction.get("signal", signal.SIGKILL)
    return signal.Signals(int(str(number)))
