"""Remembers the values that a request, task or thread has read from write-back caches.

`set()` compares its value with the caller's read, and not with Redis: by then Redis may have no
value, or one with another writer's change, which the comparison would undo.
"""

import asyncio
import weakref
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple

from django.core.signals import request_finished, request_started

from coordination.caches.core.field_changes import READ_MS
from coordination.runtime import clock

READS_MAX = 10_000


class Read(NamedTuple):
    """A value as its caller knows it."""

    serialized: bytes
    number: int
    """The value's sequence number."""
    expires: float
    """When `set()` stops using this read, in monotonic seconds."""


class CallerReads:
    """The latest read of each key by one caller. A key is a pair of a cache and a name."""

    def __init__(self, outer: CallerReads | None = None) -> None:
        self.reads: OrderedDict[tuple[object, bytes], Read] = OrderedDict()
        self.outer = outer
        """The reads to return to after a request, such as those of a test that sent it."""
        self.task: weakref.ref[asyncio.Task[Any]] | None = None


_current: ContextVar[CallerReads | None] = ContextVar("concord_cache_reads", default=None)


def remember(cache: object, key: bytes, serialized: bytes, number: int) -> None:
    """Record that the caller has read a value."""
    reads, now = _own().reads, clock.monotonic()
    reads.pop((cache, key), None)
    reads[cache, key] = Read(serialized, number, now + READ_MS / 1000)
    if len(reads) > READS_MAX:
        reads.popitem(last=False)


def advance(cache: object, key: bytes, serialized: bytes, number: int) -> None:
    """Replace the caller's read, if there is one, with the value that the caller has written."""
    if (read := find(cache, key)) is not None:
        _own().reads[cache, key] = Read(serialized, number, read.expires)


def find(cache: object, key: bytes) -> Read | None:
    """Return the caller's latest read of a key, unless it is too old."""
    caller = _current.get()
    read = None if caller is None else caller.reads.get((cache, key))
    return read if read is not None and clock.monotonic() < read.expires else None


def discard(cache: object, key: bytes) -> None:
    """Record that the caller has found no value."""
    if (caller := _current.get()) is not None:
        caller.reads.pop((cache, key), None)


def clear() -> None:
    """Drop the caller's reads, because its request or task has ended."""
    if (caller := _current.get()) is not None:
        _current.set(CallerReads(caller.outer))


def claim_for_task() -> None:
    """Give the current asyncio task its own copy of the reads that it has inherited.

    Call this before a switch to another thread, which then records its reads for this task.
    """
    task, inherited = asyncio.current_task(), _own()
    if task is None or (inherited.task is not None and inherited.task() is task):
        return
    caller = CallerReads(inherited.outer)
    caller.reads = inherited.reads.copy()
    caller.task = weakref.ref(task)
    _current.set(caller)


@contextmanager
def unrecorded() -> Iterator[None]:
    """Do not record the reads of the block, whose caller does not get their values."""
    token = _current.set(CallerReads())
    try:
        yield
    finally:
        _current.reset(token)


def _own() -> CallerReads:
    if (caller := _current.get()) is None:
        _current.set(caller := CallerReads())
    return caller


def _begin_request(**_: object) -> None:
    outer = _current.get()
    if outer is not None:
        outer.outer = None  # A request that never finished must not leave a growing chain.
    _current.set(CallerReads(outer))


def _end_request(**_: object) -> None:
    if (caller := _current.get()) is not None:
        _current.set(caller.outer)


request_started.connect(_begin_request, dispatch_uid=__name__)
request_finished.connect(_end_request, dispatch_uid=__name__)
