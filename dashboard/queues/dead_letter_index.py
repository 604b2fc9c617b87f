"""Lists a dead-letter queue from its store, and keeps the list in memory between requests.

The observer's records would not do: they are pruned, and miss what happened while no observer ran.
Errors are masked before they are grouped or searched, so that no result depends on a secret.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, lru_cache
from itertools import islice
from typing import Final, NamedTuple

from django.utils.crypto import salted_hmac
from django.utils.translation import get_language

from coordination import conf
from coordination.base.admin.windows import RowWindow
from coordination.django_tasks.message_tasks import (
    MessageTask,
    find_tasks,
    results_database,
    task_in_body,
)
from coordination.kernel.timestamps import to_us
from coordination.queues import selection
from coordination.queues.core.types import Capability, PeekedMessage, QueueStats, ScannedMessage
from coordination.queues.operations import QueueRef
from coordination.queues.stores.message_encryption import MessageDecryptor
from coordination.runtime.clock import monotonic

from .error_patterns import error_pattern
from .message_content import masked_error, masked_message

_QUEUES_KEPT: Final = 4
_BODY_SEARCHES_KEPT: Final = 16
_REUSE_S: Final = 60
"""How long a list is trusted without a full scan, while the queue's statistics agree with it."""


class ErrorGroup(NamedTuple):
    """The errors that share a pattern. The `id` reveals nothing of it, so a URL may contain it."""

    id: str
    pattern: str


class DeadLetter(NamedTuple):
    """A waiting message with its error, decrypted and masked. These tuples sort by arrival."""

    position: int
    message: ScannedMessage
    error: str
    group: ErrorGroup
    task: MessageTask | None = None
    """Looked up only for the dead letters that a page lists."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterIndex:
    """The messages that wait in a dead-letter queue."""

    holder: QueueRef
    letters: Mapping[int, DeadLetter]
    """By sequence number, oldest first."""
    window: RowWindow | None
    """Set if only this many of the newest messages were read."""
    stats: QueueStats
    scanned_s: float
    settings: object
    _body_searches: dict[str, set[tuple[str, int]]] = field(default_factory=dict)

    @property
    def unlisted(self) -> int:
        """The number of messages that were left out, because the queue is too long."""
        if self.window is not None:
            return 0
        return max(0, self.stats.ready + self.stats.delayed - len(self.letters))

    def with_named(self, ids: Sequence[str]) -> Iterable[DeadLetter]:
        """Return the dead letters, oldest first, with any outside the window that `ids` names."""
        if self.window is None or not ids:
            return self.letters.values()
        queue = self.holder.queue
        named = _describe(self.holder, self.stats, queue.store.locate(queue.declared, ids), {})
        return sorted({**named, **self.letters}.values())

    def with_tasks(self, letters: Sequence[DeadLetter]) -> Sequence[DeadLetter]:
        """Return these dead letters with their tasks. Raises CoordinationError."""
        if results_database(self.holder.store) is None:
            return letters
        from coordination.django_tasks.backend_options import PREFIX  # needs the framework

        messages = [letter.message for letter in letters]
        tasks = find_tasks(self.holder.store, [message.id for message in messages])
        without_result = [
            (message.seq, message.id)
            for message in messages
            if message.id not in tasks and message.source.startswith(PREFIX)
        ]
        if without_result:
            queue = self.holder.queue
            for stored in queue.store.read(queue.declared, without_result):
                if task := task_in_body(stored.body):
                    tasks[stored.id] = task
        return [letter._replace(task=tasks.get(letter.message.id)) for letter in letters]

    def with_content(self, text: str) -> set[tuple[str, int]]:
        """Return the messages whose masked body or headers contain the casefolded `text`.

        Each has its id and `published_us`, because another program may use an id twice.
        """
        if (found := self._body_searches.get(text)) is None:
            queue = self.holder.queue
            keys = [(seq, each.message.id) for seq, each in self.letters.items()]
            found = {
                (each.id, to_us(each.published_at))
                for each in queue.store.read(queue.declared, keys)
                # Masking is the slow part, so it is left to the messages that may match.
                if text in _content(each) and text in _content(masked_message(each))
            }
            if len(self._body_searches) < _BODY_SEARCHES_KEPT:
                self._body_searches[text] = found
        return found


_encode: Final = json.JSONEncoder(ensure_ascii=False, default=str).encode


def _content(message: PeekedMessage) -> str:
    return _encode([message.body, message.headers]).casefold()


class _Slot:
    """Holds one queue's index. Concurrent requests share one scan."""

    def __init__(self) -> None:
        self.mutex = threading.Lock()
        self.index: DeadLetterIndex | None = None


@lru_cache(maxsize=_QUEUES_KEPT)
def _slot(_holder: QueueRef, _window: RowWindow | None, _language: str | None) -> _Slot:
    return _Slot()


def read_index(holder: QueueRef, window: RowWindow, *, exact: bool = False) -> DeadLetterIndex:
    """Return the current index of a dead-letter queue. Raises CoordinationError.

    Without totals, only the length shows a change, so with `exact` such a store is scanned again.
    """
    # Outside the mutex, so that requests do not queue up behind a store that is down.
    stats = holder.queue.stats()
    partial = window if _leaves_out(window, holder, stats) else None
    slot = _slot(holder, partial, get_language())
    with slot.mutex:
        old = None if exact and not stats.totals else slot.index
        slot.index = _refresh(holder, stats, partial, old)
        return slot.index


def _leaves_out(window: RowWindow, holder: QueueRef, stats: QueueStats) -> bool:
    if window.rows is None or Capability.PEEK not in holder.queue.store.capabilities:
        return False
    return window.rows < min(stats.ready + stats.delayed, selection.SCAN_MAX)


def _refresh(
    holder: QueueRef, stats: QueueStats, window: RowWindow | None, old: DeadLetterIndex | None
) -> DeadLetterIndex:
    if old is not None and old.settings is not conf.current():
        old = None
    known = old.letters if old else {}
    letters = None
    scanned_s = monotonic()
    if (
        old
        and scanned_s - old.scanned_s < _REUSE_S
        and _departures(old.stats) == _departures(stats)
    ):
        if (old.stats.held, old.stats.totals) == (stats.held, stats.totals):
            return old
        if window is None and stats.totals and old.stats.held < stats.held <= selection.SCAN_MAX:
            arrived = _scan(holder, None, after_seq=max(known, default=0))
            grown = {**known, **_describe(holder, stats, arrived, {})}
            # On PostgreSQL, a message can commit after one with a higher number.
            if len(grown) >= stats.ready + stats.delayed:
                letters = grown
                scanned_s = old.scanned_s
    return DeadLetterIndex(
        holder=holder,
        letters=letters or _describe(holder, stats, _scan(holder, window), known),
        window=window,
        stats=stats,
        scanned_s=scanned_s,
        settings=conf.current(),
    )


def _departures(stats: QueueStats) -> object:
    """Return a value that changes when a message leaves the queue, is reserved or is returned."""
    totals = stats.totals
    return totals and (
        stats.in_flight,
        totals.delivered + totals.expired + totals.purged + totals.moved_out,
    )


def _scan(
    holder: QueueRef, window: RowWindow | None, *, after_seq: int = 0
) -> Iterable[ScannedMessage]:
    queue = holder.queue
    if window is not None and window.rows is not None:
        return queue.store.newest(queue.declared, limit=window.rows)
    return islice(queue.store.scan(queue.declared, after_seq=after_seq), selection.SCAN_MAX)


def _describe(
    holder: QueueRef,
    stats: QueueStats,
    messages: Iterable[ScannedMessage],
    known: Mapping[int, DeadLetter],
) -> dict[int, DeadLetter]:
    describe = _error_reader(holder)
    letters = []
    for each in messages:
        if (old := known.get(each.seq)) and old.message == each:
            letters.append(old)
        elif not each.in_flight:
            # RabbitMQ, which keeps no totals, has no order of arrival either.
            position = each.seq if stats.totals else each.published_us << 56 | each.seq
            letters.append(DeadLetter(position, each, *describe(each.error)))
    return {each.message.seq: each for each in sorted(letters)}


def _error_reader(holder: QueueRef) -> Callable[[str], tuple[str, ErrorGroup]]:
    """Return a function that gives the text to show for a stored error, and its group."""
    decryptor = MessageDecryptor(holder.queue.store, holder.name)

    @cache
    def group(pattern: str) -> ErrorGroup:
        digest = salted_hmac("concord.error-group", pattern, algorithm="sha256").hexdigest()
        return ErrorGroup(digest[:12], pattern)

    @lru_cache(maxsize=1024)
    def describe(clear: str) -> tuple[str, ErrorGroup]:
        error = masked_error(clear)
        return error, group(error_pattern(error))

    return lambda stored: describe(decryptor.error(stored))
