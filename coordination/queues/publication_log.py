"""Records what is published during a test that uses `coordination.testing`."""

from collections.abc import Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary

from coordination import conf
from coordination.connections import namespace
from coordination.queues.store import QueueStore
from coordination.queues.types import Declaration, Outgoing, Published


class Entry(NamedTuple):
    """One published message."""

    store: str
    queue: str
    message: Outgoing
    op: str | None
    """Set on a database store, where a rollback can still undo the call with this op id."""


_logs: WeakKeyDictionary[namespace.Namespace, list[Entry]] = WeakKeyDictionary()


def publish(
    store: QueueStore,
    queue: Declaration,
    batch: Sequence[Outgoing],
    *,
    op: str,
    kept_ms: int,
    content: str = "",
    deadline_ms: int | None = None,
) -> list[Published]:
    """Call `store.publish`, and record the messages if a test is isolated."""
    isolated = namespace.current is not None
    if isolated:
        # The stored result of the op id is the proof that the call was not rolled back.
        kept_ms = max(kept_ms, conf.current().op_id_ttl_ms)
    results = store.publish(
        queue, batch, op=op, kept_ms=kept_ms, content=content, deadline_ms=deadline_ms
    )
    if isolated:
        # A duplicate gets the id of the first message with its dedup id.
        new = [each for each, result in zip(batch, results, strict=True) if result.id == each.id]
        record(store.alias, queue.name, new, op=op if store.database else None)
    return results


def record(store: str, queue: str, batch: Sequence[Outgoing], *, op: str | None = None) -> None:
    """Add messages to the log of the isolated test, if there is one."""
    if namespace.current is not None:
        entries_of(namespace.current).extend(Entry(store, queue, each, op) for each in batch)


def entries_of(test: namespace.Namespace) -> list[Entry]:
    """Return the log of one test, oldest message first."""
    return _logs.setdefault(test, [])
