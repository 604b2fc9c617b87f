"""Copies the output of several processes to standard output, one whole line at a time."""

import os
import selectors
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import IO, Final

OWN_NAME: Final = "concord"
LINE_BYTES_MAX: Final = 1 << 20
"""Output without a line break is written when it reaches this size."""
_READ_BYTES: Final = 1 << 16


@dataclass(slots=True)
class _ChildOutput:
    name: str
    pipe: IO[bytes]
    incomplete_line: bytes = b""


class LogRelay:
    """Copies the output of child processes to standard output, line by line.

    Each line starts with the name of its process, unless `prefix` is false.
    """

    def __init__(self, names: Iterable[str], *, prefix: bool) -> None:
        self._width = max(map(len, [OWN_NAME, *names]))
        self._prefix = prefix
        self._selector = selectors.DefaultSelector()

    def log(self, text: str) -> None:
        """Print a message from the supervisor itself, as opposed to a child process."""
        self._write(OWN_NAME, [text.encode()])

    def follow(self, name: str, pipe: IO[bytes]) -> None:
        """Start copying a child process's output from `pipe`. The pipe is closed when it ends."""
        self._selector.register(pipe, selectors.EVENT_READ, _ChildOutput(name, pipe))

    def relay(self, wait_s: float) -> None:
        """Wait up to `wait_s` seconds for output from the child processes, and print complete
        lines.
        """
        for key, _ in self._selector.select(wait_s):
            source = key.data
            data = os.read(key.fd, _READ_BYTES)
            *lines, source.incomplete_line = (source.incomplete_line + data).split(b"\n")
            self._write(source.name, lines)
            if not data:
                self._unfollow(source)
            elif len(source.incomplete_line) >= LINE_BYTES_MAX:
                self._flush(source)

    def close(self) -> None:
        """Relay the last output and close every pipe."""
        self.relay(0)
        for key in list(self._selector.get_map().values()):
            self._unfollow(key.data)
        self._selector.close()

    def close_inherited(self) -> None:
        """Close a forked child's copies of the pipes, and leave the parent's selector as it is."""
        for key in self._selector.get_map().values():
            key.data.pipe.close()
        self._selector.close()

    def _unfollow(self, source: _ChildOutput) -> None:
        self._flush(source)
        self._selector.unregister(source.pipe)
        source.pipe.close()

    def _flush(self, source: _ChildOutput) -> None:
        if source.incomplete_line:
            self._write(source.name, [source.incomplete_line])
            source.incomplete_line = b""

    def _write(self, name: str, lines: list[bytes]) -> None:
        label = f"{name:<{self._width}} | ".encode() if self._prefix else b""
        # A closed terminal or a full disk must not stop the processes.
        with suppress(OSError):
            sys.stdout.buffer.write(b"".join(label + line + b"\n" for line in lines))
            sys.stdout.buffer.flush()
