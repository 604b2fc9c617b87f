"""Replaces the command line that `ps` shows, so that it names each forked role."""

import ctypes
import os
from collections.abc import Sequence
from pathlib import Path


def set_title(command: Sequence[str]) -> None:
    """Show `command` for this process, or as much of its end as fits. Needs Linux's /proc."""
    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    start, end, environment_start, environment_end = map(int, fields[45:49])
    if not 0 < start < end:
        return  # some sandboxes hide the addresses
    title = os.fsencode(" ".join(command))
    size = end - start
    if len(title) >= size and end == environment_start:
        # Linux lets a title run on into the environment, which `putenv` first copies elsewhere.
        for name, value in os.environb.items():
            os.putenv(name, value)
        size = min(len(title) + 1, environment_end - start)
    # Pad with spaces: with more than one NUL, tools would read the title as a single argument.
    ctypes.memmove(start, title[1 - size :].ljust(size - 1) + b"\0", size)
