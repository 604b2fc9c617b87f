"""Hands a message over at its receipt if its task's own `Strategy` bypasses the worker's gate.

celery-batches has one. Such a message would otherwise vanish without a claim. Its ack would be no
sign of that, because an early ack also precedes the claim of an ordinary task in release 0.8.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from coordination.celery_outbox.worker import requests
from coordination.celery_outbox.worker.outage import Availability
from coordination.celery_outbox.worker.recorder import DatabaseRecorder
from coordination.celery_outbox.worker.repository import ClaimedMessages


class OwnStrategies:
    """A worker's tasks with their own `Strategy`. One that calls Celery's keeps its guarantees."""

    def __init__(
        self,
        *,
        recorder_of: Callable[[str], DatabaseRecorder],
        note_unrecorded: Callable[[str], None],
    ) -> None:
        self._recorder_of = recorder_of
        self._note_unrecorded = note_unrecorded
        self._passes_gate: dict[str, bool] = {}
        self._unsaved: dict[str, deque[str]] = defaultdict(deque)

    def run(self, handle: Callable[[], Any], headers: Mapping[str, Any]) -> Any:
        """Let a `Strategy` handle a message, and hand that over unless it will be claimed."""
        name, row = headers["task"], requests.row_of(headers)
        self._passes_gate.setdefault(name, False)
        result = handle()
        if row is not None and not self._passes_gate[name]:
            recorder = self._recorder_of(row.using)
            if recorder.availability is not Availability.READY:
                self._note_unrecorded(row.using)
            if recorder.availability is not Availability.UNUSABLE:
                self._unsaved[row.using].append(row.id)
                recorder.change_soon(partial(self._save, row.using))
        return result

    def note_gated(self, name: str) -> None:
        """Note that a request of this task has reached the gate."""
        self._passes_gate[name] = True

    def passes_gate(self, name: str) -> bool:
        """Return False for a task whose own `Strategy` has not been seen to call Celery's."""
        return self._passes_gate.get(name, True)

    def _save(self, using: str) -> None:
        unsaved = self._unsaved[using]
        ids = list(unsaved.copy())
        ClaimedMessages(using).hand_over(ids)
        for _ in ids:
            unsaved.popleft()
