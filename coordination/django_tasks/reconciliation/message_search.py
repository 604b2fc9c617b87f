"""Finds out what has become of the messages of one task queue."""

from collections.abc import Set
from dataclasses import dataclass, field

from django.db import Error as DjangoError

from coordination.connections.django_db.introspection import writable_aliases
from coordination.django_tasks.backend_options import PREFIX
from coordination.queues.api import Queue
from coordination.queues.core.types import ScannedMessage
from coordination.queues.outbox.relay import has_outbox
from coordination.queues.outbox.tables import OutboxMessage
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.queues.stores.protocol import UnlistedStore


@dataclass(slots=True)
class Whereabouts:
    """The result of a search. A message that is in neither field may still be delivered."""

    gone: set[str]
    found: dict[str, list[ScannedMessage]] = field(default_factory=dict)
    """The messages by the name of the queue that holds them."""


class MessageSearch:
    """Searches a queue, its dead letters, the outboxes, and after a move the other task queues."""

    def __init__(self, queue: Queue, using: str) -> None:
        """`using` is the database of the results, whose outbox most tasks use."""
        self._using = using
        self._queue = queue
        self._missed: Set[str] = set()
        self._not_dead: Set[str] = set()

    def find(self, waiting: Set[str], *, cancelled: Set[str], replaced: Set[str]) -> Whereabouts:
        """Search for messages by id. All must have been published, or be in an outbox.

        `replaced` has the messages from before a retry, which are usually dead letters.
        """
        store = self._queue.store
        ids = {*waiting, *cancelled, *replaced}
        if isinstance(store, UnlistedStore):
            return self._browse(self._departed(store, ids), waiting, replaced)
        own = [self._queue.name, *self._dead_letter_queues()]
        result = Whereabouts(gone=ids)
        self._scan(own, result)
        if result.gone:
            # A message can move from an outbox or another queue to one that was already scanned.
            result.gone -= self._in_outboxes()
            others = [name for name in self._move_targets() if name not in own]
            self._scan([*others, *own], result)
        return result

    def _departed(self, store: UnlistedStore, ids: set[str]) -> set[str]:
        """Return the messages that this search and the last one have both missed in the queue.

        One miss proves nothing: the message may be in transit, or its task may have just finished.
        """
        ids = ids - self._in_outboxes()
        declared = self._queue.declared
        missed = store.departed(declared, sorted(ids))
        if missed != ids and store.seems_empty(declared):
            missed = ids
        departed = missed & self._missed
        self._missed = missed
        return departed

    def _browse(self, departed: set[str], waiting: Set[str], replaced: Set[str]) -> Whereabouts:
        """Read the dead letters only if need be, because that withholds them from a redrive."""
        wanted = (departed & {*waiting, *replaced}) | (set(replaced) - self._not_dead)
        result = Whereabouts(gone=set(wanted))
        self._scan(self._dead_letter_queues(), result)
        dead = wanted - result.gone
        self._not_dead = replaced - dead
        result.gone = departed - dead
        return result

    def _dead_letter_queues(self) -> list[str]:
        name = self._queue.declared.dead_letter
        return [] if name is None else [name]

    def _move_targets(self) -> list[str]:
        totals = self._queue.stats().totals
        if totals is None or not totals.moved_out:
            return []
        return [name for name in self._queue.store.names() if name.startswith(PREFIX)]

    def _scan(self, names: list[str], result: Whereabouts) -> None:
        store = self._queue.store
        for name in names:
            if not result.gone:
                return
            queue = get_declaration(store, name, {})
            is_unlisted = isinstance(store, UnlistedStore)
            for message in (
                store.scan(queue) if is_unlisted else store.locate(queue, {*result.gone})
            ):
                if message.id in result.gone:
                    result.gone.remove(message.id)
                    result.found.setdefault(name, []).append(message)

    def _in_outboxes(self) -> set[str]:
        ids: set[str] = set()
        for using in writable_aliases():
            rows = OutboxMessage.objects.using(using).filter(queue=self._queue.name)
            try:
                if has_outbox(using):
                    ids.update(rows.values_list("message", flat=True))
            except DjangoError:
                if using == self._using:
                    raise
                # Another database may be down for good, and its relay reports that.
        return ids
