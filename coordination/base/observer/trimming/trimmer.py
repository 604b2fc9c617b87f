"""Trims the event streams of Redis stores up to the cursors that the importers have committed.

Every observer trims every stream. That is idempotent, and a job that only one observer runs could
be assigned to a release that does not have it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coordination.base.observer.event_import.redis_streams import readers_key
from coordination.base.observer.event_import.repository import READ_CURSORS, cursor_name
from coordination.base.observer.idle.rest import ANY_EVENT, Rest
from coordination.base.observer.pipeline import LoopRole, ObserverLoop
from coordination.base.observer.trimming.policy import (
    StreamGroup,
    is_nearly_full,
    memory_limit,
    retention,
)
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.server_info import info_by_server
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.runtime import clock
from coordination.runtime.retry import RetryBackoff

if TYPE_CHECKING:
    from coordination.connections.redis.store import Command, RedisStore

logger = logging.getLogger(__name__)

LUA: Final = LuaFolder(Path(__file__).parent)
MEMORY_CHECK_S: Final = 10.0
"""How often a resting trimmer checks whether memory has run low."""
HIDDEN_LIMIT_S: Final = 600.0
"""How long memory counts as low after a server that hides its limit was full."""

READER_CURSOR: Final = "stream-reader"
"""The `Cursor` row whose `epoch` identifies this database among the readers of a shared Redis."""
_CREATE_READER: Final = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, 0, gen_random_uuid()::text)
ON CONFLICT (name) DO NOTHING
"""


@dataclass(frozen=True, slots=True)
class ImportProgress:
    """How far a database has imported the stores' streams."""

    reader: str
    positions: Mapping[str, int]
    """By cursor name."""


class StoreStreams:
    """The event streams of one Redis store."""

    def __init__(self, store: RedisStore, groups: Sequence[StreamGroup]) -> None:
        self._store = store
        self._groups = groups
        self._trim = store.script(LUA.source("trim"))
        self._backoff = RetryBackoff()
        self._full_at = -math.inf
        self._was_memory_low = False

    def cursor_names(self) -> list[str]:
        """Return the names of the `Cursor` rows of the imported streams."""
        return [
            cursor_name(group.object_type, self._store.alias, shard)
            for group in self._groups
            if group.object_type
            for shard in range(len(group.keys))
        ]

    def trim(self, progress: ImportProgress) -> bool:
        """Trim every stream. Return False if work is left, because of young entries or an error."""
        if self._backoff.is_active:
            return False
        try:
            self._was_memory_low = self._is_memory_low()
            replies = self._trim.many(list(self._calls(progress)))
        except CoordinationError as error:
            replies = [error]
        if errors := [reply for reply in replies if isinstance(reply, CoordinationError)]:
            self._backoff.begin()
            logger.warning("cannot trim the events of store %s: %s", self._store.alias, errors[0])
            return False
        self._backoff.reset()
        return not any(replies)

    def has_memory_run_low(self) -> bool:
        """Return whether memory has run low since the last trim. Raises CoordinationError."""
        return not self._was_memory_low and self._is_memory_low()

    def _calls(self, progress: ImportProgress) -> Iterator[tuple[Command, Command]]:
        alias = self._store.alias
        for group in self._groups:
            tail, grace_ms, silence_ms = retention(group, is_memory_low=self._was_memory_low)
            reader = f"{progress.reader} {alias}" if group.object_type else ""
            limits = (tail, group.ticks_per_ms, group.retry_ms, grace_ms, silence_ms)
            for shard, key in enumerate(group.keys):
                position = progress.positions.get(cursor_name(group.object_type, alias, shard), 0)
                yield (key, readers_key(key)), (reader, group.id_of(position), *limits)

    def _is_memory_low(self) -> bool:
        servers = info_by_server(self._store).values()
        if not all(map(memory_limit, servers)) and self._is_full():
            self._full_at = clock.monotonic()
        was_full = clock.monotonic() - self._full_at < HIDDEN_LIMIT_S
        return was_full or any(map(is_nearly_full, servers))

    def _is_full(self) -> bool:
        """Return whether a primary rejects a write for lack of memory. The write stores nothing."""
        tags = self._store.hash_tag_per_primary()
        try:
            self._store.pipeline([("SET", f"concord:{{{tag}}}:absent", "", "XX") for tag in tags])
        except StoreUnavailable as error:
            if "OOM" not in str(error):
                raise
            return True
        return False


class StreamTrimmer:
    """Trims the streams of `stores` up to the cursors in the database `using`."""

    def __init__(self, using: str, stores: Sequence[StoreStreams]) -> None:
        self._using = using
        self._stores = stores
        self._is_done = False

    def make_loop(self) -> ObserverLoop:
        """Return the loop that runs this trimmer."""
        return ObserverLoop(
            "stream trimmer", LoopRole.AUDITOR, self.step, rest=self.rest, wakes_on=(ANY_EVENT,)
        )

    def step(self) -> int:
        """Trim every reachable store once, and return 0. Raises the errors of `database.run`."""
        progress = self._read_progress()
        finished = [store.trim(progress) for store in self._stores]
        self._is_done = all(finished)
        return 0

    def rest(self) -> Rest | None:
        """Return a rest that lasts until the next event or until memory runs low."""
        if not self._is_done:
            return None
        return Rest(is_unchanged=self._is_unchanged, recheck_s=MEMORY_CHECK_S)

    def _is_unchanged(self, _now: datetime) -> bool:
        return not any(store.has_memory_run_low() for store in self._stores)

    def _read_progress(self) -> ImportProgress:
        names = [name for store in self._stores for name in store.cursor_names()]
        *_, cursors = database.run(
            self._using,
            Statement(_CREATE_READER, (READER_CURSOR,)),
            Statement(READ_CURSORS, ([READER_CURSOR, *names],)),
        )
        reader = next(epoch for name, _, epoch in cursors.rows if name == READER_CURSOR)
        return ImportProgress(reader, {name: position for name, position, _ in cursors.rows})
