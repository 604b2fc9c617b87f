"""Reads the events that update open dashboard pages live.

They come from a Redis stream, or from the event log in the database when there is no stream.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from coordination import conf, registry
from coordination.observing.feed import stream_key

from ..counters import queries as counter_queries
from ..event_log import queries as event_queries
from ..limits import CATCH_UP_EVENTS, STREAM_BATCH, STREAM_BLOCK_S
from ..locks import queries as lock_queries
from ..transactions import queries as transaction_queries
from .items import ROW_CLASSES, FeedItem, ObjectRow
from .thread_pool import run_query

logger = logging.getLogger(__name__)

_ROW_QUERIES: Final[Mapping[str, Callable[[list[str]], Mapping[str, ObjectRow]]]] = {
    "transaction": transaction_queries.get_rows,
    "lock": lock_queries.get_rows,
    "counter": counter_queries.get_rows,
}


class FeedStream:
    """Reads the events for live page updates from a Redis stream, over a dedicated connection."""

    def __init__(self) -> None:
        settings = conf.current()
        alias = settings.transactions.mailbox
        self._key = stream_key(settings.node)
        self._connection = registry.aconnection(alias) if alias is not None else None

    @property
    def exists(self) -> bool:
        """Whether the project has a Redis store for the feed."""
        return self._connection is not None

    async def read(self, seq: int) -> Sequence[FeedItem]:
        """Return the items after `seq`, waiting up to `STREAM_BLOCK_S`. The result may be empty.

        Raises:
            StoreUnavailable: Redis cannot be reached.
            OutcomeUnknown: Redis did not respond in time.
        """
        connection = self._connection
        if connection is None:
            return ()
        block_ms = int(STREAM_BLOCK_S * 1000)
        command = ("XREAD", "COUNT", STREAM_BATCH, "BLOCK", block_ms, "STREAMS", self._key)
        reply: Any = await connection.blocking(*command, f"{seq}-0", block_ms=block_ms)
        entries = reply[0][1] if reply else ()
        return [_item(json.loads(fields[1])) for _id, fields in entries]

    async def aclose(self) -> None:
        """Close the Redis connection."""
        if self._connection is not None:
            await self._connection.aclose()


def _item(message: dict[str, Any]) -> FeedItem:
    item = FeedItem.from_message(message)
    if item.row is None and message.get("row") and message["object"] in ROW_CLASSES:
        logger.warning(
            "Cannot parse the record in the feed event %s of %s", item.event.kind, item.event.name
        )
    return item


async def items_from_event_log(seq: int, *, epoch: str) -> list[FeedItem]:
    """Return the feed items after `seq`, read from the event log."""
    return await run_query(_rebuild_items, seq, epoch)


def _rebuild_items(seq: int, epoch: str) -> list[FeedItem]:
    """Rebuild the feed messages after sequence number `seq` from the event log.

    Each event is paired with the current record of its object, which may be newer than the event.
    """
    events = event_queries.events_after(seq, limit=CATCH_UP_EVENTS)
    rows = {
        (kind, name): row
        for kind, query in _ROW_QUERIES.items()
        for name, row in query(sorted({e.name for e in events if e.object == kind})).items()
    }
    return [
        FeedItem(epoch=epoch, event=event, row=rows.get((event.object, event.name)))
        for event in events
    ]


async def position() -> event_queries.ObserverPosition:
    """Return the current feed position, read from the database."""
    return await run_query(event_queries.feed_position)
