"""Waits on the socket of a PostgreSQL connection until a deadline."""

import select
from collections.abc import Collection, Generator
from typing import Any

import psycopg
from psycopg.waiting import Ready, Wait

from coordination.connections import psycopg_patches
from coordination.connections.django_db import slow_waits
from coordination.runtime import clock, deadlines

NO_TIME_LEFT = "the call's deadline has passed"


class StatementTimeout(psycopg.OperationalError):
    """The server did not respond in time, and the connection was closed."""


def poll_until(
    poll: select.poll, deadline: float, aliases: Collection[str] = ()
) -> list[tuple[int, int]]:
    """Return the ready sockets, or an empty list once the monotonic time `deadline` has passed.

    `aliases` are the databases for which `slow_waits` learns of a long wait.
    """
    started = clock.monotonic()
    deadline = max(deadline, started + deadlines.least_wait_s())
    while aliases and deadline - clock.monotonic() > slow_waits.SLOW_S:
        if ready := poll.poll(slow_waits.SLOW_S * 1000):
            return ready
        for alias in aliases:
            slow_waits.report(alias, started)
    # If a signal handler or another greenlet runs past the timeout, poll() returns nothing without
    # looking at the sockets again.
    return poll.poll(max(0.0, deadline - clock.monotonic()) * 1000) or poll.poll(0)


def wait_until(
    raw: psycopg.Connection[Any],
    deadline: float,
    generator: Generator[Wait, Ready, Any],
    *_: Any,
    reports: bool = True,
    **__: Any,
) -> Any:
    """Run psycopg's I/O generator as `Connection.wait` does, but only until `deadline`.

    `deadline` is in monotonic seconds. When it passes, close the connection and raise
    StatementTimeout. With `reports`, `slow_waits` learns of a long wait.
    """
    aliases = [psycopg_patches.alias_of(raw)] if reports else []
    try:
        awaited = next(generator)
        while True:
            awaited = generator.send(ready_by(raw, awaited, deadline, aliases))
    except StopIteration as stop:
        return stop.value


def ready_by(
    raw: psycopg.Connection[Any], awaited: Wait, deadline: float, aliases: Collection[str] = ()
) -> Ready:
    """Wait until the socket is ready. At `deadline`, close it and raise StatementTimeout."""
    poll = select.poll()
    reads, writes = awaited & Wait.R, awaited & Wait.W
    poll.register(
        raw.pgconn.socket, (select.POLLIN if reads else 0) | (select.POLLOUT if writes else 0)
    )
    try:
        polled = poll_until(poll, deadline, aliases)
    except BaseException:
        # The reply is still to come, and would be mistaken for that of the next statement.
        raw.pgconn.finish()
        raise
    if not polled:
        raw.pgconn.finish()
        raise StatementTimeout("the database sent no answer within the deadline")
    ((_, events),) = polled
    readable = events & ~select.POLLOUT
    if readable and events & select.POLLOUT:
        return Ready.RW
    return Ready.R if readable else Ready.W
