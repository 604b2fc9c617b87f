"""Signals a child when its parent exits, even after `kill -9` and while the child holds the GIL."""

import signal
import subprocess
import sys
from typing import Final

_PROGRAM: Final = """
import os, signal, sys
signal.signal(signal.SIGTERM, signal.SIG_IGN)
sys.stdin.read()
os.kill(*map(int, sys.argv[1:]))
"""


class ChildGuard:
    """A small process that waits for the end of a pipe, which only this process keeps open."""

    def __init__(self, target: int, number: signal.Signals) -> None:
        """Guard `target`, which is a pid, or minus the id of a process group."""
        self._process = subprocess.Popen(  # noqa: S603 - a constant program
            [sys.executable, "-I", "-S", "-c", _PROGRAM, str(target), str(number.value)],
            stdin=subprocess.PIPE,
            stderr=subprocess.DEVNULL,  # the target may have exited already
            start_new_session=True,
        )

    def dismiss(self) -> None:
        """End the guard without signalling its target."""
        with self._process:
            self._process.kill()
            self._process.wait()
