"""Records the queue messages published during a test that uses `coordination.testing`."""

from collections.abc import Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary

from coordination import conf
from coordination.connections import per_test_namespace
from coordination.queues.core.types import Declaration, OutgoingMessage, PublishResult
from coordination.queues.stores.protocol import QueueStore


class LoggedPublication(NamedTuple):
    """One published message."""

    store: str
    queue: str
    message: OutgoingMessage
    op: str | None
    """The op id of the publish call if the store is a database, and otherwise None.

    A rollback can undo a publish to a database. The test helpers detect that by looking up the op
    id.
    """


_logs: WeakKeyDictionary[per_test_namespace.Namespace, list[LoggedPublication]] = (
    WeakKeyDictionary()
)


def publish(
    store: QueueStore,
    queue: Declaration,
    batch: Sequence[OutgoingMessage],
    *,
    op: str,
    result_ttl_ms: int,
    digest: str = "",
    deadline_ms: int | None = None,
) -> list[PublishResult]:
    """Call `store.publish`. During a test that uses `coordination.testing`, also log the messages
    for the test's assertions.
    """
    isolated = per_test_namespace.current is not None
    if isolated:
        # Keep the op id's saved result longer: it shows the test that the call was not rolled back.
        result_ttl_ms = max(result_ttl_ms, conf.current().op_id_ttl_ms)
    results = store.publish(
        queue, batch, op=op, result_ttl_ms=result_ttl_ms, digest=digest, deadline_ms=deadline_ms
    )
    if isolated:
        # A duplicate gets the id of the first message with its dedup id.
        new = [each for each, result in zip(batch, results, strict=True) if result.id == each.id]
        record(store.alias, queue.name, new, op=op if store.database else None)
    return results


def record(
    store: str, queue: str, batch: Sequence[OutgoingMessage], *, op: str | None = None
) -> None:
    """Add messages to the current test's log of published messages. Do nothing outside tests that
    use `coordination.testing`.
    """
    if per_test_namespace.current is not None:
        entries_of(per_test_namespace.current).extend(
            LoggedPublication(store, queue, each, op) for each in batch
        )


def entries_of(test: per_test_namespace.Namespace) -> list[LoggedPublication]:
    """Return the messages that were published during one test, oldest first."""
    return _logs.setdefault(test, [])
