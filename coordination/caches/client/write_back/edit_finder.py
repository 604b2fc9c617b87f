"""Finds the fields that a `set()` changes, for a cache whose values are dicts of a row's fields."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from coordination.caches.client.serialization import Codec
from coordination.caches.client.write_back import caller_reads
from coordination.caches.client.write_back.source_adapter import SourceAdapter
from coordination.caches.core.field_changes import Edit, differing_fields
from coordination.caches.core.types import LocalCopy, StoredValue

ReadCached = Callable[[Sequence[bytes]], Sequence[StoredValue | None]]


class EditFinder:
    """Compares a written value with the caller's read, or without one, with the cached value."""

    def __init__(self, source_adapter: SourceAdapter, codec: Codec) -> None:
        self._source_adapter = source_adapter
        self._codec = codec

    def record_read(self, key: bytes, copy: LocalCopy | None) -> None:
        """Remember the result of the caller's read. None is a miss."""
        if copy is None or copy.payload is None:
            caller_reads.discard(self, key)
        elif self._source_adapter.has_fields:
            caller_reads.remember(self, key, copy.payload, copy.number)

    def record_write(self, key: bytes, payload: bytes, number: int) -> None:
        """Make a written value the one that the caller's next `set()` is compared with."""
        if caller_reads.find(self, key) is not None:
            _, serialized = self._codec.decode(payload, key)
            assert serialized is not None
            caller_reads.advance(self, key, serialized, number)

    def find(self, payloads: Mapping[bytes, bytes], read_cached: ReadCached) -> dict[bytes, Edit]:
        """Return each key's changed fields, or nothing if the source takes only whole values."""
        if not self._source_adapter.has_fields:
            return {}
        bases = {}
        for key in payloads:
            if (read := caller_reads.find(self, key)) is not None:
                bases[key] = self._codec.copy(read.serialized), read.number
        unread = [key for key in payloads if key not in bases]
        for key, stored in zip(unread, read_cached(unread) if unread else (), strict=True):
            if stored is not None:
                with suppress(Exception):  # `set()` replaces a value that cannot be read
                    bases[key] = self._codec.value(stored.payload, key), stored.version.number
        edits = {}
        for key, payload in payloads.items():
            base, number = bases.get(key, (None, None))
            edits[key] = Edit(differing_fields(self._codec.value(payload, key), base), number)
        return edits
