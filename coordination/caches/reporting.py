"""Each process tells what its copies of a cache are worth: how many reads, and how old they were.

The thread that listens does it, every few seconds in which something was read. It also asks Redis
for the versions of some copies that were read lately: news that never came are found no other way.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from typing import Any, Final

from coordination import clock
from coordination.caches.near import Near
from coordination.caches.stores.reports import DEADLINE_MS, Reports
from coordination.caches.telling import Change, Question
from coordination.exceptions import CoordinationError
from coordination.identity import identity

logger = logging.getLogger(__name__)

EVERY_S: Final = 2.0
TIMES: Final = 100
"""It is told less often where that takes long: the pause is so many times as long."""
COMPARED_MAX: Final = 32
"""Copies that are compared with Redis each time."""
BOUNDS_MAX: Final = 256
LOOKED_AT: Final = 8
"""Of so many changes one is looked at: there may be many, of keys that nobody has here."""


class Reporter:
    """Of one cache in one process."""

    def __init__(self, near: Near, reports: Reports) -> None:
        """Nothing is sent."""
        self.was_newest: Callable[[bytes, float], bool] = lambda _key, _at: False
        """Whether the copy of a key needed no echo at a moment: an owner has the newest value."""
        self._near = near
        self._reports = reports
        self._process = f"{identity()}:{secrets.token_hex(3)}"
        self._number = 0
        self._told: object = None
        self._since = self._due_at = 0.0
        self._heard = self._compared = 0
        self._lag_us = 0

    def heard(self, change: Change) -> None:
        """Note how long the news of a change took, of one in some."""
        self._heard += 1
        apart = self._near.ages.apart
        if apart is not None and self._heard % LOOKED_AT == 1:
            lag_us = clock.monotonic() * 1e6 + apart.most_us - change.at_us
            self._lag_us = max(self._lag_us, round(lag_us))

    def step(self) -> None:
        """Tell, if it is time and something was read since. An outage is nobody's business here."""
        began_at = clock.monotonic()
        if began_at < self._due_at or self._near.ages.apart is None:
            return
        try:
            self._report(began_at)
        except CoordinationError as error:
            logger.info("the copies of a cache were not reported: %s", error)
        ended_at = clock.monotonic()
        self._due_at = ended_at + max(EVERY_S, (ended_at - began_at) * TIMES)

    def answer(self, asked: Question) -> None:
        """Say which version of a key this process has."""
        near, now = self._near, clock.monotonic()
        held = near.held.get(asked.key)
        said: dict[str, Any] = {"process": self._process, "version": None}
        if held is not None and now < held.expires:
            since = now if self.was_newest(asked.key, now) else max(near.fresh_at, held.since)
            said |= {
                "version": held.number,
                "at_us": held.at_us,
                "bound_us": round((now - since) * 1e6),
                "reads": held.hits,
            }
        try:
            self._reports.answer(asked.id, said)
        except CoordinationError as error:
            logger.info("nobody was told of a copy: %s", error)

    def _report(self, now: float) -> None:
        near, ages = self._near, self._near.ages
        hits, read = near.read_since(self._since)
        told = hits, near.fetched, ages.stale, ages.above, near.gaps
        if told == self._told:
            return
        if self._told is None:
            # It forgets the silent, who would stay where nobody else reads what they told.
            self._reports.read()
        self._compare([key for key, _ in read])
        bounds = (
            0.0 if self.was_newest(key, read_at) else ages.bound_at(read_at)
            for key, read_at in _some(read, BOUNDS_MAX)
        )
        self._number += 1
        report = {
            "number": self._number,
            "at_us": self._clock_us(now),
            "hits": hits,
            "fetched": near.fetched,
            "absent": near.absent,
            "copies": len(near.held),
            "bytes": near.bytes,
            "gaps": near.gaps,
            "heard": self._heard,
            "compared": self._compared,
            "stale": ages.stale,
            "above": ages.above,
            "stale_us": ages.greatest_us,
            "error_us": ages.greatest_error_us or self._error_us,
            "bound_us": round(max((each for each in bounds if each is not None), default=0) * 1e6),
            "lag_us": self._lag_us,
            "witnesses": [each.as_json() for each in ages.witnesses],
        }
        self._reports.tell(self._process, report)
        self._told, self._since, self._lag_us = told, now, 0
        ages.begin()

    def _compare(self, keys: list[bytes]) -> None:
        """Whether Redis has newer versions than copies that were read; what is late is judged."""
        some = _some(keys, COMPARED_MAX)
        if not some:
            return
        versions = self._reports.values.versions(some, deadline_ms=DEADLINE_MS)
        apart = self._near.ages.apart
        if apart is None:
            return
        # An echo vouches for all that was written before: of that, news must have come.
        vouched_us = self._near.fresh_at * 1e6 + apart.least_us
        for key, version in zip(some, versions, strict=True):
            if version is not None and version.at_us < vouched_us:
                self._near.outdate(key, version.number, version.at_us, asked=True)
        self._compared += len(some)

    def _clock_us(self, now: float) -> int:
        apart = self._near.ages.apart
        return 0 if apart is None else round(now * 1e6 + apart.most_us)

    @property
    def _error_us(self) -> int:
        apart = self._near.ages.apart
        return 0 if apart is None else apart.error_us


def _some(every: list[Any], most: int) -> list[Any]:
    """At most so many of them, from all over."""
    return every[:: -(-len(every) // most)] if len(every) > most else every
