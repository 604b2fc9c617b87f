"""What processes tell of their copies of a cache, kept for a while in its Redis.

Keys, beside those of the values::

    reports       hash  process → its last report, JSON
    answers:<id>  list  which version each process has of one key, JSON
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from typing import Any, Final

from coordination import clock
from coordination.caches.stores.redis import RedisValues
from coordination.caches.telling import question

SILENT_S: Final = 60
"""A process that said nothing for so long is no longer counted."""
DEADLINE_MS: Final = 500
"""Who reports is the one who listens: it has no time to wait."""
ANSWERS_S: Final = 10


class Reports:
    """Of one cache. Every verb raises StoreUnavailable or OutcomeUnknown."""

    def __init__(self, values: RedisValues) -> None:
        """Nothing is sent."""
        self.values = values
        self._store = values.store
        self._key = f"{values.prefix}reports"

    def tell(self, process: str, report: Mapping[str, Any]) -> None:
        """Replace what this process said last."""
        self._store.pipeline(
            [("HSET", self._key, process, json.dumps(report)), ("EXPIRE", self._key, 2 * SILENT_S)],
            deadline_ms=DEADLINE_MS,
        )

    def read(self) -> dict[str, dict[str, Any]]:
        """The last report of each process that is not silent; others are forgotten."""
        clock, found = self._store.pipeline([("TIME",), ("HGETALL", self._key)])
        since_us = (int(clock[0]) - SILENT_S) * 1_000_000
        pairs = zip(found[::2], found[1::2], strict=True)
        reports = {process.decode(): json.loads(text) for process, text in pairs}
        silent = [process for process, said in reports.items() if said["at_us"] < since_us]
        if silent:
            self._store.call("HDEL", self._key, *silent)
        return {process: said for process, said in reports.items() if process not in silent}

    def ask(self, key: bytes, *, within_s: float) -> tuple[int, list[dict[str, Any]]]:
        """Ask every process that listens which version of a key it has.

        Returns how many were asked, and what came of them within this time.
        """
        id_ = secrets.token_hex(8)
        # Any server of a cluster publishes, and counts only its own listeners: this finds theirs.
        self._store.call("EXISTS", self.values.channel)
        asked = int(self._store.call("PUBLISH", self.values.channel, question(id_, key)))
        answers: list[dict[str, Any]] = []
        end = clock.monotonic() + within_s
        while len(answers) < asked and (left_s := end - clock.monotonic()) > 0:
            found = self._store.blocking(
                "BLPOP", self._answers(id_), f"{left_s:.3f}", block_ms=int(left_s * 1000)
            )
            if found is not None:
                answers.append(json.loads(found[1]))
        return asked, answers

    def answer(self, id_: str, said: Mapping[str, Any]) -> None:
        """Tell whoever asked."""
        key = self._answers(id_)
        self._store.pipeline(
            [("RPUSH", key, json.dumps(said)), ("EXPIRE", key, ANSWERS_S)], deadline_ms=DEADLINE_MS
        )

    def _answers(self, id_: str) -> str:
        return f"{self.values.prefix}answers:{id_}"
