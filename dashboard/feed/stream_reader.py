"""Reads the events that update open dashboard pages live.

They come from a Redis stream, or from the event log in the database when there is no stream.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Sequence
from typing import Any

from coordination import conf, registry
from coordination.base.observer.feed import stream_key

from ..database import query_timeout
from ..event_log import queries as event_queries
from ..event_log.rows import EventRow
from ..limits import CATCH_UP_EVENTS, STREAM_BATCH, STREAM_BLOCK_S
from .items import ROW_CLASSES, FeedItem
from .thread_pool import run_query

logger = logging.getLogger(__name__)


class FeedStream:
    """Reads the events for live page updates from a Redis stream, in a thread of its own."""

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
        reply: Any = await connection.call(*command, f"{seq}-0", block_ms=block_ms)
        entries = reply[0][1] if reply else ()
        return [_item(json.loads(fields[1])) for _id, fields in entries]

    async def aclose(self) -> None:
        """Let the thread end."""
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
    """Return the feed items after `seq`, read from the event log. They carry no records."""
    events = await run_query("stream", _events_after, seq)
    return [FeedItem(epoch=epoch, event=event, row=None) for event in events]


def _events_after(seq: int) -> list[EventRow]:
    with query_timeout():
        return event_queries.events_after(seq, limit=CATCH_UP_EVENTS)


async def position() -> event_queries.ObserverPosition:
    """Return the current feed position, read from the database."""
    return await run_query("stream", event_queries.feed_position)
