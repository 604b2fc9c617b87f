"""The operations whose cost is measured. An agent loads this module, with the feature off or on."""

from collections.abc import Callable
from functools import partial

from bench.harness.addresses import redis_url
from bench.harness.chunks import Case, CaseFailed
from bench.harness.threaded_case import Operation, ThreadedCase
from bench.rows import row_ids
from coordination import distributed_transaction, optimistic, queue
from coordination.caches import WriteNotifyCache

VALUE = "x" * 1000
CHUNK_S = 0.05


def cases(_feature: str, state: str) -> list[Case]:
    """Return the cases of encryption. `state` is "off" or "on"."""
    operations: dict[str, Callable[[str], Operation]] = {
        "queue on Redis": partial(_queue, "redis"),
        "queue on PostgreSQL": partial(_queue, "database"),
        "cache set": _cache_set,
        "cache get": _cache_get,
        "optimistic update on Redis": partial(_update, "redis"),
        "optimistic update on PostgreSQL": partial(_update, "database"),
        "inline transaction": _transaction,
    }
    return [
        _case(f"{label}, {state}", make(f"bench-{state}")) for label, make in operations.items()
    ]


def _case(label: str, operation: Operation) -> Case:
    return ThreadedCase(label, lambda *_: operation, chunk_s=CHUNK_S)


def _queue(using: str, name: str) -> Operation:
    messages = queue(name, using=using)

    def round_trip() -> None:
        messages.publish(VALUE)
        (message,) = messages.reserve()
        _expect(message.body, VALUE)
        message.ack()

    return round_trip


def _cache_set(name: str) -> Operation:
    cache = WriteNotifyCache(redis_url(2), {"KEY_PREFIX": name})

    def write() -> None:
        cache.set("key", VALUE)

    return write


def _cache_get(name: str) -> Operation:
    cache = WriteNotifyCache(
        redis_url(2), {"KEY_PREFIX": f"{name}-get", "OPTIONS": {"MAX_STALENESS": 0}}
    )
    cache.set("key", VALUE, None)
    return lambda: _expect(cache.get("key"), VALUE)


def _update(using: str, name: str) -> Operation:
    return lambda: optimistic.run(lambda a: a.set(a.value or VALUE), name, using=using)


def _transaction(name: str) -> Operation:
    rows = row_ids()

    def commit() -> None:
        row = next(rows)
        with distributed_transaction(name) as tx:
            for participant in ("bench.inline.a", "bench.inline.b"):
                tx.enlist(participant, row=row, note=VALUE)

    return commit


def _expect(found: object, expected: str) -> None:
    if found != expected:
        raise CaseFailed(f"the operation returned {found!r:.80}")
