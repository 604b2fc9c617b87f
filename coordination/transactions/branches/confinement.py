"""A body writes to its own database alone, and sees the others as everybody does.

What it wrote to another one would be committed by itself, whatever came of the transaction, or wait
for rows that another branch keeps locked until the decision: that is a no at once.

Where its caller or other branches have transactions open in this thread it is lent connections of
its own. On theirs it would see what is not committed, and could spoil or end it.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final, NoReturn

from django.core.cache import caches
from django.core.cache.backends.db import BaseDatabaseCache
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections import blocks, tenants
from coordination.connections.deadlines import abandoned, recall
from coordination.connections.renewing import without_pool
from coordination.kernel import sql
from coordination.transactions.context import Context
from coordination.transactions.participants import Participant
from coordination.transactions.types import Form, Work

_SPARE: Final = "concord_spare"
"""Attribute of a connection: one to the same database that nobody has used yet."""


def run(participant: Participant, work: Work, context: Context) -> None:
    """Run the body. Raises what it raises, and VotedNo for what it may not do elsewhere."""
    if participant.elsewhere:
        context.call(participant.body, work.args)
        return
    # Behind the pivot a no could only be tried again, for ever.
    free = list(connections) if work.form is Form.FORWARD else participant.autonomous
    own = connections[work.using]
    watch = _Watch(context, own.alias)
    used: list[tuple[BaseDatabaseWrapper, BaseDatabaseWrapper]] = []
    try:
        for other in _others(own):
            lent = _lend(other) if other.in_atomic_block else other
            if other.alias not in free:
                watch.begin(lent)
            used.append((other, lent))
        call(context, participant.body, work.args, own, *(lent for _, lent in used))
    finally:
        watch.over = True  # first of all: a signal may interrupt the rest
        for other, lent in used:
            if other.alias not in free:
                watch.end(lent)
            if lent is not other:
                _take_back(other, lent)


def call(
    context: Context, code: Callable[..., Any], args: Mapping[str, Any], *used: BaseDatabaseWrapper
) -> None:
    """Run a participant's code; what it begins on a connection and does not end is a no."""
    depths = [len(connection.atomic_blocks) for connection in used]
    try:
        context.call(code, args)
    except BaseException:
        for connection in used:
            recall(connection)
        raise
    finally:
        unread = [connection.alias for connection in used if abandoned(connection)]
        each = zip(used, depths, strict=True)
        found = [connection.alias for connection, depth in each if blocks.leave(connection, depth)]
    if unread:
        context.vote_no(f"it began copy() or stream() on {unread[0]!r} and never ended it")
    if found:
        context.vote_no(f"it entered atomic() of {found[0]!r} and never left it")


def _lend(other: BaseDatabaseWrapper) -> BaseDatabaseWrapper:
    """Put another connection in the place of this one for this thread; it opens when used."""
    # To make one takes some thirty microseconds, and hardly any body uses it.
    spare = getattr(other, _SPARE, None) or without_pool(other.alias)
    if other.alias in tenants.aliases():
        spare.set_tenant(other.tenant, other.include_public_schema)  # type: ignore[attr-defined,union-attr]
    connections[other.alias] = spare
    return spare


def _take_back(other: BaseDatabaseWrapper, lent: BaseDatabaseWrapper) -> None:
    connections[other.alias] = other
    if lent.connection is None:
        setattr(other, _SPARE, lent)  # as good as new
    else:
        setattr(other, _SPARE, None)
        lent.close()


def _others(own: BaseDatabaseWrapper) -> Iterator[BaseDatabaseWrapper]:
    for alias in connections:
        if alias == own.alias:
            continue
        try:
            connection = connections[alias]
        except ImproperlyConfigured:  # its driver is not installed, so no body can use it
            continue
        if connection is not own:  # a test may give two aliases one connection
            yield connection


class _Watch:
    """Refuses what is done on other connections, for as long as a body runs."""

    def __init__(self, context: Context, using: str) -> None:
        self._context = context
        self._using = using
        self.over = False

    def begin(self, connection: BaseDatabaseWrapper) -> None:
        connection.execute_wrappers.append(self._execute)
        connection.on_commit = partial(self._on_commit, connection)  # type: ignore[method-assign]

    def end(self, connection: BaseDatabaseWrapper) -> None:
        connection.execute_wrappers.remove(self._execute)
        # Not by `__dict__`: once that was asked for, all attributes of the connection are slower.
        del connection.on_commit

    def _execute(self, execute: Any, text: Any, params: Any, many: bool, context: Any) -> Any:
        plain = _plain(text)
        if not self.over and sql.writes(plain) and not _is_of_a_cache(plain):
            self._refuse_write(context["connection"].alias)
        return execute(text, params, many, context)

    def _on_commit(self, connection: BaseDatabaseWrapper, hook: Any, robust: bool = False) -> None:
        if not (self.over or connection.in_atomic_block):
            self._context.vote_no(
                f"its body used transaction.on_commit() on {connection.alias!r}, where no "
                "transaction is open, so it would run at once; use ctx.after_commit()"
            )
        type(connection).on_commit(connection, hook, robust)

    def _refuse_write(self, alias: str) -> NoReturn:
        self._context.vote_no(
            f"its body writes to {alias!r}, or locks rows there, but only its work in "
            f"{self._using!r} is part of the transaction: enlist a participant of {alias!r} for "
            f"it, or declare autonomous=[{alias!r}] if it may stay whatever the outcome is"
        )


def _is_of_a_cache(text: str) -> bool:
    """Whether Django's cache in a table sends it: even reading there removes what has expired."""
    used = caches.all(initialized_only=True)
    tables = (one._table for one in used if isinstance(one, BaseDatabaseCache))  # type: ignore[attr-defined]
    return any(table in text for table in tables)


def _plain(text: Any) -> str:
    """What a cursor was given as text: psycopg takes its own compositions, and bytes, too."""
    if isinstance(text, bytes):
        return text.decode(errors="replace")
    return text if isinstance(text, str) else str(text.as_string(None))
