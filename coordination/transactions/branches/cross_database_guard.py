"""Restrict a participant's writes to its own database, and isolate its reads of other databases.

A write to another database makes the branch vote no at once. Such a write would commit even if the
transaction aborts, or would wait for rows that another branch keeps locked until the decision.

If the caller or another branch has a transaction open on another database in this thread, the
participant reads that database through a separate connection. On the shared connection, the
participant would see uncommitted data, and could break or end the open transaction.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NoReturn

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import conf
from coordination.connections.django_db import atomic_blocks, patches
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.deadlines import (
    cancel_running_statement,
    close_if_streaming,
)
from coordination.connections.django_db.stray_writes import cache_tables, sql_text
from coordination.kernel import sql_write_detection
from coordination.runtime import deadlines
from coordination.transactions.core import results
from coordination.transactions.core.types import BranchWork, Form, Mode
from coordination.transactions.participants import cancellation, commit_hooks
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import Participant


def run(participant: Participant, work: BranchWork, context: Context) -> None:
    """Run the participant's function, allowing it to write only to its branch's database.

    Raises VotedNo if the function writes to another database that is not listed in the
    participant's `autonomous` option. The function's own exceptions propagate.

    Writes are not restricted for a participant with `external_store`, or for a saga step that runs
    after the saga has committed and so can no longer vote no.
    """
    if participant.external_store:
        context.call(participant.body, work.require_args())
        return
    is_unguarded = work.form is Form.FORWARD and work.mode is not Mode.XA
    writable = list(connections) if is_unguarded else participant.autonomous
    own = connections[work.using]
    guard = _WriteGuard(context, work)
    used: list[tuple[BaseDatabaseWrapper, BaseDatabaseWrapper]] = []
    try:
        for other in _other_connections(own):
            substitute = atomic_blocks.swap_in_spare(other) if other.in_atomic_block else other
            if other.alias not in writable:
                guard.install(substitute)
            used.append((other, substitute))
        value = call(
            participant,
            context,
            participant.body,
            work.require_args(),
            own,
            *(substitute for _, substitute in used),
        )
    finally:
        guard.finished = True  # set this first, because a signal may interrupt the rest
        for other, substitute in used:
            if other.alias not in writable:
                guard.uninstall(substitute)
            if substitute is not other:
                atomic_blocks.swap_back(other, substitute)
    if value is not None and participant.route is None:
        bytes_max = conf.current().transactions.arguments_bytes_max
        context._returned = results.encode(value, bytes_max=bytes_max)
    if work.form is not Form.FORWARD:
        cancellation.check()


def call(
    participant: Participant,
    context: Context,
    code: Callable[..., Any],
    args: Mapping[str, Any],
    *used: BaseDatabaseWrapper,
) -> Any:
    """Run a participant's code, and check that it cleaned up the database connections in `used`.

    The branch votes no if the code never exited an `atomic()` block, or left a psycopg `copy()` or
    `stream()` unfinished.
    """
    depths = [len(connection.atomic_blocks) for connection in used]
    try:
        if participant.route is None:
            value = deadlines.run_project_code(partial(context.call, code, args))
        else:  # Concord's own code for a queue or counter
            value = context.call(code, args)
    except BaseException:
        for connection in used:
            cancel_running_statement(connection)
        raise
    finally:
        unread = [connection.alias for connection in used if close_if_streaming(connection)]
        with_depths = zip(used, depths, strict=True)
        unclosed = [
            connection.alias
            for connection, depth in with_depths
            if atomic_blocks.roll_back_to_depth(connection, depth)
        ]
    if unread:
        context._reject(
            f"the participant started copy() or stream() on {unread[0]!r} and never finished it"
        )
    if unclosed:
        context._reject(f"the participant entered atomic() of {unclosed[0]!r} and never left it")
    return value


def _other_connections(own: BaseDatabaseWrapper) -> Iterator[BaseDatabaseWrapper]:
    for alias in connections:
        if alias == own.alias:
            continue
        try:
            connection = connections[alias]
        except ImproperlyConfigured:  # its driver is not installed, so no body can use it
            continue
        if connection is not own:  # a test may give two aliases one connection
            yield connection


class _WriteGuard:
    """Rejects a participant's writes to other databases, and delays its on_commit hooks there."""

    def __init__(self, context: Context, work: BranchWork) -> None:
        self._context = context
        self._work = work
        self._using = work.using
        self.finished = False

    def install(self, connection: BaseDatabaseWrapper) -> None:
        patches.before_each_driver_call(_check_driver_call)
        connection.execute_wrappers.append(self._execute)
        patches.state_of(connection).write_guard = self

    def uninstall(self, connection: BaseDatabaseWrapper) -> None:
        connection.execute_wrappers.remove(self._execute)
        patches.state_of(connection).write_guard = None

    def _execute(self, execute: Any, text: Any, params: Any, many: bool, context: Any) -> Any:
        self.check(context["connection"], text)
        return execute(text, params, many, context)

    def check(self, connection: BaseDatabaseWrapper, text: object) -> None:
        """Vote no if the statement writes or locks rows."""
        sql = sql_text(text, connection)
        if (
            not self.finished
            # A step after the pivot cannot vote no; rejecting its write would retry it forever.
            and self._work.form is not Form.FORWARD
            and sql_write_detection.writes(sql, connection.vendor)
            and not _is_cache_query(sql, connection.vendor)
        ):
            self._reject_write(connection.alias)

    def on_commit(
        self, proceed: Proceed, connection: BaseDatabaseWrapper, func: Any, robust: bool = False
    ) -> None:
        """Keep Django from running the hook at once, while the transaction may still abort."""
        if self.finished or connection.in_atomic_block:
            proceed(func, robust)
            return
        hooks = commit_hooks.of(self._work.gid)
        if hooks is None:
            self._context._reject(
                f"the participant used transaction.on_commit() on {connection.alias!r}, where no "
                "transaction is open, so the callback would run at once; use ctx.after_commit()"
            )
        own = connections[self._using]
        if self._work.mode is Mode.XA:
            own.on_commit(func, robust)
        else:  # the step's own commit comes before the decision
            own.on_commit(lambda: hooks.append(self._work.seq, (set(), func, robust)))

    def _reject_write(self, alias: str) -> NoReturn:
        self._context._reject(
            f"the participant writes to {alias!r}, or locks rows there, but only its work in "
            f"{self._using!r} is part of the transaction: enlist a participant for {alias!r}, or "
            f"declare autonomous=[{alias!r}] if the write may persist whatever the outcome"
        )


def _check_driver_call(connection: Any, sql: object) -> None:
    state = patches.existing_state(connection)
    guard = None if state is None else state.write_guard
    if not isinstance(guard, _WriteGuard):
        return
    if sql_write_detection.changed_tables(sql_text(sql, connection), connection.vendor):
        guard.check(connection, sql)


def _is_cache_query(sql: str, vendor: str) -> bool:
    tables = sql_write_detection.changed_tables(sql, vendor)
    return bool(tables) and tables <= cache_tables()
