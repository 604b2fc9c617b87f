"""Stores in Redis each process's report of how stale its local copies of cached values were.

This module can also ask the processes which version of a key they have.

Keys, under the cache's prefix::

    reports       hash  process → its latest report, JSON
    answers:<id>  list  each process's reply to a query about one key, JSON
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from typing import Any, Final

from coordination.caches.core.pubsub_messages import encode_copy_query
from coordination.caches.stores.redis.store import RedisValueStore
from coordination.runtime import clock

REPORT_TTL_S: Final = 60
"""Seconds after which a process's report on the staleness of its cache reads is deleted."""
DEADLINE_MS: Final = 500
"""The timeout for the Redis calls that send a staleness report or a reply to a query.

It is short because the listener thread makes these calls, and handles no change notifications while
it waits.
"""
REPLIES_TTL_S: Final = 10


class ReportStore:
    """Stores in Redis each process's report of how stale its reads of one cache were.

    Every method can raise StoreUnavailable or OutcomeUnknown.
    """

    def __init__(self, values: RedisValueStore) -> None:
        self.values = values
        self._store = values.store
        self._key = f"{values.prefix}reports"

    def save(self, process: str, report: Mapping[str, Any]) -> None:
        """Save a process's cache staleness statistics, replacing its previous report."""
        self._store.pipeline(
            [
                ("HSET", self._key, process, json.dumps(report)),
                ("EXPIRE", self._key, 2 * REPORT_TTL_S),
            ],
            deadline_ms=DEADLINE_MS,
        )

    def read(self) -> dict[str, dict[str, Any]]:
        """Return the latest report of each process, and delete expired reports."""
        clock, found = self._store.pipeline([("TIME",), ("HGETALL", self._key)])
        since_us = (int(clock[0]) - REPORT_TTL_S) * 1_000_000
        pairs = zip(found[::2], found[1::2], strict=True)
        reports = {process.decode(): json.loads(text) for process, text in pairs}
        expired = [process for process, report in reports.items() if report["at_us"] < since_us]
        if expired:
            self._store.call("HDEL", self._key, *expired)
        return {process: report for process, report in reports.items() if process not in expired}

    def query_copies(self, key: bytes, *, within_s: float) -> tuple[int, list[dict[str, Any]]]:
        """Ask every subscribed process which version of a key it has.

        Returns the number of subscribers and the replies that arrived within `within_s`.
        """
        id_ = secrets.token_hex(8)
        # In a cluster, PUBLISH counts only one node's subscribers. This routes to the right node
        # first.
        self._store.call("EXISTS", self.values.channel)
        subscribers = int(
            self._store.call("PUBLISH", self.values.channel, encode_copy_query(id_, key))
        )
        replies: list[dict[str, Any]] = []
        deadline = clock.monotonic() + within_s
        while len(replies) < subscribers and (left_s := deadline - clock.monotonic()) > 0:
            found = self._store.blocking(
                "BLPOP", self._replies_key(id_), f"{left_s:.3f}", block_ms=int(left_s * 1000)
            )
            if found is not None:
                replies.append(json.loads(found[1]))
        return subscribers, replies

    def answer_query(self, id_: str, reply: Mapping[str, Any]) -> None:
        """Send this process's reply to the `query_copies` call whose query has this id."""
        key = self._replies_key(id_)
        self._store.pipeline(
            [("RPUSH", key, json.dumps(reply)), ("EXPIRE", key, REPLIES_TTL_S)],
            deadline_ms=DEADLINE_MS,
        )

    def _replies_key(self, id_: str) -> str:
        return f"{self.values.prefix}answers:{id_}"
