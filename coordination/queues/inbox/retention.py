"""The thread with which an atomic consumer keeps the inbox bounded. It needs no sweeper."""

import logging
import math
import threading
from collections import deque
from collections.abc import Iterable
from contextlib import AbstractContextManager
from itertools import islice, takewhile
from typing import Final
from uuid import UUID

from django.db import connections

from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import BATCH_SIZE
from coordination.runtime import clock
from coordination.runtime.shutdown import background_thread

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 5.0
PRUNE_EVERY_S: Final = 60.0
PRUNE_BATCHES: Final = 20
"""The batches that a pass may delete beyond as many records as were just acked."""


class InboxRetention:
    """Shortens the records of acked messages, and deletes expired records."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._acked: deque[tuple[float, UUID]] = deque()
        self._stop = threading.Event()
        self._prune_at = 0.0

    def running(self) -> AbstractContextManager[None]:
        """Maintain the inbox in a thread during the block, and once more at its end."""
        return background_thread(self._run, name="concord-inbox", stop=self._stop)

    def add(self, keys: Iterable[UUID]) -> None:
        """Note the records of messages whose acks the store has confirmed."""
        now = clock.monotonic()
        self._acked.extend([(now, key) for key in keys])

    def step(self, *, acked_before: float = math.inf) -> None:
        """Shorten the records that were noted before that time, and prune if that is due."""
        batches = 0
        while keys := self._next_batch(acked_before):
            repository.shorten(keys, using=self._using)
            for _ in keys:
                self._acked.popleft()
            batches += 1
        if batches or clock.monotonic() >= self._prune_at:
            self._prune_at = clock.monotonic() + PRUNE_EVERY_S
            for _ in range(batches + PRUNE_BATCHES):
                if repository.prune(self._using) < BATCH_SIZE:
                    break

    def _next_batch(self, acked_before: float) -> list[UUID]:
        first = list(islice(self._acked.copy(), BATCH_SIZE))
        return [key for _, key in takewhile(lambda each: each[0] < acked_before, first)]

    def _run(self) -> None:
        is_last = False
        while not is_last:
            is_last = self._stop.wait(INTERVAL_S)
            try:
                # RabbitMQ receives an ack a little later than the call that confirms it returns.
                self.step(acked_before=math.inf if is_last else clock.monotonic() - INTERVAL_S)
            except Exception as error:  # noqa: BLE001 - the records are only kept for longer
                logger.warning("Could not prune the inbox of %r: %s", self._using, error)
            finally:
                connections.close_all()
