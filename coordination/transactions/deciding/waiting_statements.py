"""Keeps a statement from waiting forever behind an abandoned commit, inside a block or not.

A slow statement makes `healing` check its database. It is cancelled in two cases:

- It waits for a commit that is past its time limit and cannot be finished. It then fails.
- The check gets no connection, and there is a sign of an abandoned commit. The statement's session
  then does the check, and the statement is repeated unless its transaction had earlier ones.

A caller that dies frees a connection. If a new block gets that one, it finishes the commit when it
begins, and cancels nothing.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

import django.db
from django.db import connections

from coordination.connections import psycopg_patches, sqlstates
from coordination.connections.database_errors import sqlstate_of
from coordination.connections.django_db import held_session, patches, slow_waits
from coordination.connections.django_db.cancelling import CancelRequest, waited_for_row
from coordination.connections.django_db.connection_state import WatchedStatement
from coordination.connections.django_db.errors import DatabaseUnavailable
from coordination.kernel import sql_write_detection
from coordination.runtime import clock
from coordination.transactions.deciding import healing
from coordination.transactions.deciding.healing import Healer, HealingCheck, StuckCommit
from coordination.transactions.deciding.sessions import Obstacle, Sessions

CHECK_EVERY_S = 0.8
REPEAT_AFTER_S = 1.5
REPEAT_FACTOR = 2
"""Each repeat may run longer, so that a slow statement ends, or reaches the project's timeout."""
STANDSTILL_S = 10.0
"""How long a pooler's queue must stand still to be such a sign, for a repeatable statement."""
LONG_STANDSTILL_S = 60.0
"""The same for a statement that cannot be repeated, and therefore fails."""
NEIGHBORS_MAX = 2
OWN_SESSION_AFTER_S = 1.9
OWN_SESSION_EVERY_S = 0.2
FALSE_ALARM_PAUSE_S = 10.0
CANCEL_EVERY_S = 1.0
"""A pooler ignores the cancellation of a statement that is still in its queue."""
QUERY_TEXT_MIN = 1000
"""PostgreSQL shows at least this many bytes of a query, at its default settings."""


@dataclass(slots=True)
class _RunningStatement:
    cursor: Any
    sql: object
    is_first: bool
    """Whether cancelling it undoes no other statement."""
    repeat_after_s: float = REPEAT_AFTER_S

    @property
    def is_repeatable(self) -> bool:
        return self.is_first and sql_write_detection.is_single(self.text)

    @property
    def text(self) -> str:
        return self.sql if isinstance(self.sql, str) else psycopg_patches.sent_query(self.cursor)


def watch(aliases: Collection[str]) -> None:
    """Look after the statements of these databases from now on."""
    patches.around_each_statement(_execute)
    patches.after_each_error(_after_error)
    slow_waits.watch(aliases, _on_slow_wait)


def stuck_error(using: str, gid: str, obstacle: Obstacle) -> DatabaseUnavailable:
    """Return the error for a wait in the database `using` that recovery cannot end."""
    return DatabaseUnavailable(
        f"A statement in database {using!r} waited for commit {gid}, which cannot be finished, "
        f"because {obstacle}. The statement was not applied. Retry once {obstacle.alias!r} works.",
        store=obstacle.alias,
        reason=str(obstacle),
    )


def must_use_own_sessions(healer: Healer, raw: Any, waited_s: float) -> bool:
    """Return whether a waiter must give up its transaction, and if so, assume that it does."""
    now = clock.monotonic()
    if raw is None or waited_s < OWN_SESSION_AFTER_S or now < healer.next_own_session_at:
        return False
    if not healer.latest.lacks_connection(is_behind_pooler=held_session.seems_pooled(raw)):
        return False
    healer.next_own_session_at = now + OWN_SESSION_EVERY_S
    return True


def heal_on_own_sessions(connection: Any, own: Collection[Any]) -> DatabaseUnavailable:
    """Check a database on the waiter's `own` sessions, close them, and return its error."""
    check = HealingCheck(Sessions(own, makes_room=True))
    try:
        check.run(connection.alias)
    finally:
        _close(own)  # or later statements would run without the transaction's earlier ones
    if not check.progress:
        healing.of(connection.alias).next_own_session_at = clock.monotonic() + FALSE_ALARM_PAUSE_S
    return _gave_up_error(connection.alias, check)


# While the statement waits


def _on_slow_wait(using: str, raw: Any, started: float) -> None:
    healer = healing.of(using)
    healer.request(every_s=CHECK_EVERY_S)
    session = None if raw is None else patches.session_of(connections[using])
    if session is None or psycopg_patches.unwrap(session) is not raw:
        return
    state = patches.state_of(connections[using])
    if state.cancellation is not None and state.cancellation.age_s < CANCEL_EVERY_S:
        return
    check = healer.finished
    for stuck in check.stuck.values() if check.started_at >= started else ():
        if _is_waiter(stuck, raw, state.statement):
            state.cancellation = CancelRequest(raw, stuck_error(using, stuck.gid, stuck.obstacle))
            return
    if state.statement is not None and _must_give_up(state.statement, healer, raw, started):
        state.cancellation = CancelRequest(raw, None)


def _is_waiter(stuck: StuckCommit, raw: Any, statement: WatchedStatement | None) -> bool:
    if (pid := raw.pgconn.backend_pid) in stuck.pids:
        return pid in stuck.waiters
    if statement is None:
        return False
    sent = psycopg_patches.sent_query(statement.cursor).encode()[:QUERY_TEXT_MIN]
    return any(query.encode()[:QUERY_TEXT_MIN] == sent for query in stuck.waiters.values())


def _must_give_up(statement: WatchedStatement, healer: Healer, raw: Any, started: float) -> bool:
    if not healer.latest.lacks_connection(is_behind_pooler=held_session.seems_pooled(raw)):
        return False
    if not sql_write_detection.may_wait_for_lock(statement.text):
        return False
    waited_s = clock.monotonic() - started
    if not healer.has_suspect and not _is_at_standstill(statement, healer.latest, waited_s):
        _ask_neighbors(psycopg_patches.alias_of(raw))
        return False
    if statement.is_repeatable:
        return waited_s >= statement.repeat_after_s
    return must_use_own_sessions(healer, raw, waited_s)


def _is_at_standstill(statement: WatchedStatement, check: HealingCheck, waited_s: float) -> bool:
    if check.sessions.was_refused:  # a full server has no queue that could move
        return statement.is_repeatable or waited_s >= STANDSTILL_S
    limit_s = STANDSTILL_S if statement.is_repeatable else LONG_STANDSTILL_S
    return min(waited_s, check.queued_s) >= limit_s


def _ask_neighbors(using: str) -> None:
    """Check other databases at this address. Each has its own pool, and sees the whole server."""
    watched = filter(slow_waits.is_watched, connections.settings)
    neighbors = [each for each in watched if each != using and _address(each) == _address(using)]
    for alias in neighbors[:NEIGHBORS_MAX]:
        healing.of(alias).request(every_s=CHECK_EVERY_S / 2)


def _address(alias: str) -> tuple[object, object]:
    options = connections.settings[alias]
    return options["HOST"], options["PORT"]


# After it was cancelled


def _execute(execute: Callable[[], Any], cursor: Any, sql: object, is_many: bool) -> Any:
    connection = cursor.db
    if connection.vendor != "postgresql" or not slow_waits.is_watched(connection.alias):
        return execute()
    state = patches.state_of(connection)
    outer = state.statement
    # A block's database that has yet to join may get savepoints and settings on the way.
    is_first = not is_many and state.waiting is None and held_session.is_idle(connection)
    statement = _RunningStatement(cursor.cursor, sql, is_first)
    while True:
        try:
            state.statement = statement
            state.cancellation = None
            result = execute()
        except django.db.Error as error:
            if not _was_cancelled(state, error):
                raise
            state.statement = None
            _use_own_session(connection, statement, error)
        else:
            if state.cancellation is not None:  # `_on_slow_wait` sets it during `execute()`
                state.cancellation.require_replicated(connection.alias)  # type: ignore[unreachable]
            return result
        finally:
            state.statement = outer
            state.cancellation = None


def _was_cancelled(state: Any, error: Exception) -> bool:
    is_recent = state.cancellation is not None and state.cancellation.age_s < 5 * CANCEL_EVERY_S
    return is_recent and sqlstate_of(error) == sqlstates.QUERY_CANCELED


def _after_error(connection: Any, error: Exception) -> None:
    state = patches.existing_state(connection)
    cancellation = None if state is None else state.cancellation
    if cancellation is not None and cancellation.error is not None and _was_cancelled(state, error):
        raise _noted(connection, cancellation.error) from None
    if sqlstate_of(error) in sqlstates.TIMEOUTS and slow_waits.is_watched(connection.alias):
        # With NOWAIT or a short timeout, no wait would ever become slow.
        healing.of(connection.alias).request(every_s=CHECK_EVERY_S)


def _use_own_session(connection: Any, statement: _RunningStatement, error: Exception) -> None:
    """Check the database in place of a cancelled statement. Return if that can be repeated."""
    if not statement.is_repeatable:
        levels = patches.state_of(connection).levels
        own = [connection] if levels is None else levels.postgresql_connections()
        raise _noted(connection, heal_on_own_sessions(connection, own)) from None
    check = HealingCheck(Sessions([connection], makes_room=True, outwaits_queue=True))
    check.run(connection.alias)
    is_stuck = bool(check.stuck) and waited_for_row(error)
    if is_stuck or not held_session.is_idle(connection):
        _close([connection])
        raise _noted(connection, _gave_up_error(connection.alias, check)) from None
    statement.repeat_after_s *= REPEAT_FACTOR


def _close(own: Collection[Any]) -> None:
    for connection in own:
        held_session.end(connection)
    for connection in own:
        if connection.in_atomic_block or connection.autocommit:  # else Django would reconnect
            connection.close()


def _noted(connection: Any, error: Exception) -> Exception:
    if (member := patches.state_of(connection).member) is not None:
        member.note_error(error)
    return error


def _gave_up_error(using: str, check: HealingCheck) -> DatabaseUnavailable:
    obstacles = [str(each.obstacle) for each in check.progress.values() if each.obstacle]
    finding = f" A commit cannot be finished, because {obstacles[0]}." if obstacles else ""
    return DatabaseUnavailable(
        f"A slow statement in database {using!r} was cancelled and its transaction rolled back, "
        "because no other connection was left to finish an abandoned commit that it might wait "
        f"for.{finding} Retry it. If this recurs, raise max_connections or the pooler's pool size.",
        store=using,
        reason="no connection was left",
    )
