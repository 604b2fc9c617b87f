"""Memory through which a parent and its child pass values without waiting for each other."""

import mmap
import os
import pickle
import struct
import zlib
from typing import Any, Final

SLOT_BYTES: Final = 8_192
_HEADER: Final = struct.Struct("II")
"""The length and the checksum of the pickled value."""


class SharedSlot:
    """Holds the value that one process has last written, even after that process was killed."""

    def __init__(self, memory: mmap.mmap, start: int) -> None:
        self._memory = memory
        self._start = start

    def write(self, value: object) -> None:
        """Replace the value. It must be smaller than `SLOT_BYTES`."""
        data = pickle.dumps(value)
        record = _HEADER.pack(len(data), zlib.crc32(data)) + data
        if len(record) > SLOT_BYTES:
            raise ValueError(f"A slot holds {SLOT_BYTES} bytes, but the value has {len(record)}.")
        self._memory[self._start : self._start + len(record)] = record

    def read(self) -> Any:
        """Return the value, or None if there is none or it is being written."""
        record = self._memory[self._start : self._start + SLOT_BYTES]
        length, checksum = _HEADER.unpack_from(record)
        data = record[_HEADER.size : _HEADER.size + length]
        if not data or zlib.crc32(data) != checksum:
            return None
        return pickle.loads(data)  # noqa: S301 - only this worker can reach the file

    def clear(self) -> None:
        """Remove the value."""
        _HEADER.pack_into(self._memory, self._start, 0, 0)


class SharedSlots:
    """The slots in a temporary file that both processes have open."""

    def __init__(self, descriptor: int) -> None:
        os.ftruncate(descriptor, 3 * SLOT_BYTES)
        self._memory = mmap.mmap(descriptor, 3 * SLOT_BYTES)
        self.report = SharedSlot(self._memory, 0)
        """From the child: `HandlerAttempt.report`."""
        self.interruption = SharedSlot(self._memory, SLOT_BYTES)
        """From the parent: the error that the child should raise."""
        self.is_uncommitted = SharedSlot(self._memory, 2 * SLOT_BYTES)
        """From the child: `HandlerAttempt.is_uncommitted`."""

    def close(self) -> None:
        """Unmap the file."""
        self._memory.close()
