"""Records the `reserve` and `settle` calls that reach a real queue store."""

from collections.abc import Sequence
from typing import Any

import pytest

from coordination.queues.api import Delivery, Queue
from coordination.queues.core.types import Declaration, ReservedMessage, ReserveResult, Settlement


class QueueCallLog:
    """The batches that this process has reserved and settled on a queue's store."""

    def __init__(self, q: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
        self.reserved: list[list[ReservedMessage]] = []
        self.settled: list[Sequence[Settlement]] = []
        self._reserve, self._settle = q.store.reserve, q.store.settle
        monkeypatch.setattr(q.store, "reserve", self._record_reserve)
        monkeypatch.setattr(q.store, "settle", self._record_settle)

    def held(self) -> list[ReservedMessage]:
        """Return the messages that are reserved and not settled."""
        reserved = [each for batch in list(self.reserved) for each in batch]
        settled = {each.receipt for batch in list(self.settled) for each in batch}
        return [each for each in reserved if each.receipt not in settled]

    def is_inside_batch(self, message: Delivery) -> bool:
        """Return whether the message's batch has messages both before and after it."""
        inner = (each for batch in self.reserved[-2:] for each in batch[1:-1])
        return any(each.receipt == message.receipt for each in inner)

    def _record_reserve(self, queue: Declaration, **options: Any) -> ReserveResult:
        result = self._reserve(queue, **options)
        if result.messages:
            self.reserved.append(result.messages)
        return result

    def _record_settle(
        self, queue: Declaration, batch: Sequence[Settlement], **options: Any
    ) -> list[bool]:
        result = self._settle(queue, batch, **options)
        self.settled.append(batch)
        return result
