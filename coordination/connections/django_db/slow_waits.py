"""Reports that a thread has waited long for PostgreSQL, on any kind of connection.

The waiting thread makes the reports itself, so an idle process does nothing.
"""

from collections.abc import Callable, Generator, Iterable
from typing import Any

from psycopg.pq import TransactionStatus

from coordination.connections import psycopg_patches
from coordination.runtime import clock

SLOW_S = 0.5

Listener = Callable[[str, Any, float], None]
"""Receives the alias, psycopg's connection if it may be cancelled, and the start of the wait."""

_listeners: dict[str, Listener] = {}


def watch(aliases: Iterable[str], listener: Listener) -> None:
    """Call `listener` repeatedly during each slow wait for one of these databases."""
    psycopg_patches.wrap_waits(reporting)
    _listeners.update(dict.fromkeys(aliases, listener))


def is_watched(alias: str | None) -> bool:
    """Return whether the database has a listener."""
    return alias in _listeners


def report(alias: str, started: float, raw: Any = None) -> None:
    """Report a wait that began at the monotonic time `started`, if it is slow by now."""
    if clock.monotonic() - started >= SLOW_S and (listener := _listeners.get(alias)):
        listener(alias, raw, started)


def reporting(raw: Any, generator: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
    """Wrap psycopg's I/O generator, which is resumed every 0.1 s even without a reply."""
    started = clock.monotonic()
    try:
        awaited = next(generator)
        while True:
            ready = yield awaited
            if not ready and raw.pgconn.transaction_status == TransactionStatus.ACTIVE:
                report(psycopg_patches.alias_of(raw), started, raw)
            awaited = generator.send(ready)
    except StopIteration as stop:
        return stop.value
