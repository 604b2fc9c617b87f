"""`read_fence`: wait until already decided transactions are applied, before reading.

Between the decision and the last branch's commit, one database shows a transaction and another does
not. Reads after the fence see all effects of every transaction that was decided before it.
"""

import time
from collections.abc import Iterator
from functools import partial

from django.db import connections

from coordination import conf
from coordination.connections.django_db import database, slow_waits
from coordination.connections.django_db.database import StatementError
from coordination.connections.django_db.introspection import postgresql_aliases
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.kernel import durations
from coordination.kernel.suggestions import unknown_message
from coordination.runtime import clock, deadlines, timeouts
from coordination.transactions.client.aio import in_thread
from coordination.transactions.deciding import records, recovery
from coordination.transactions.deciding.sessions import Obstacle, Sessions
from coordination.transactions.execution.action_runner import as_store_unavailable

PAUSE_MS, PAUSE_MS_MAX = 2, 100
NAMED_MAX = 3

# Only unfinished transactions have `next_at`, which limits the scan. A row without an outcome may
# already be decided: by external registers, or by a pivot that has committed but not voted.
UNAPPLIED = """
SELECT t.gid FROM concord_transaction t
WHERE t.next_at IS NOT NULL AND (%s::text[] IS NULL OR t.gid = ANY(%s::text[]))
    AND (t.outcome IS NOT NULL
        OR t.register <> 'database' AND (t.pending = 0 OR t.protocol = 'paxos')
        OR t.pending = 1 AND EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = t.gid
            AND b.form = 'pivot' AND b.vote IS NULL))
    AND EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = t.gid AND b.actual IS NULL
        AND (%s::text[] IS NULL OR b."using" = ANY(%s::text[])))
ORDER BY t.gid"""


def read_fence(*using: str, wait: durations.Seconds = 10) -> None:
    """Wait until every transaction that was decided before this call is applied.

    Call it before a database transaction's first read, which may fix its snapshot.

    Args:
        using: the aliases of the databases that will be read; by default, all of them.
        wait: the timeout, in seconds.

    Raises InvalidArgument for an unknown alias, OutcomeUnknown (naming the transactions) after
    `wait`, and StoreUnavailable if the coordinator's database, or one that a cross-database
    `atomic()` uses, is down.
    """
    pending: list[str] | None = None
    for pause_s, until in _polls(using, wait):
        if pause_s:
            time.sleep(pause_s)
        if not (pending := deadlines.run(partial(_unapplied, pending, using), until=until)):
            return
    raise _timeout_error(pending or [])


async def aread_fence(*using: str, wait: durations.Seconds = 10) -> None:
    """Async version of `read_fence`. It does not occupy a thread while it waits."""
    pending: list[str] | None = None
    for pause_s, until in _polls(using, wait):
        if pause_s:
            await timeouts.sleep(pause_s)
        if not (pending := await in_thread(partial(_unapplied, pending, using), until=until)):
            return
    raise _timeout_error(pending or [])


def _polls(using: tuple[str, ...], wait: durations.Seconds) -> Iterator[tuple[float, float]]:
    """Check the arguments, then yield the pause before each poll and the poll's deadline."""
    for alias in using:
        if alias not in connections:
            raise InvalidArgument(unknown_message("database", alias, connections), store=alias)
    due = clock.monotonic() + durations.to_ms(wait, what="wait", zero=True) / 1000
    until, pause_ms = due + deadlines.CLEANUP_S, PAUSE_MS
    yield 0, until
    while (remaining_s := due - clock.monotonic()) > 0:
        yield min(pause_ms / 1000, remaining_s), until
        pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)


def _unapplied(gids: list[str] | None, using: tuple[str, ...]) -> list[str]:
    """Return the decided transactions (among `gids`, if given) that have unfinished branches."""
    aliases = list(using) or None
    params = (gids, gids, aliases, aliases)
    coordinator = conf.current().transactions.using
    try:
        found = [row[0] for row in database.rows(coordinator, UNAPPLIED, params)]
    except StatementError as error:
        raise as_store_unavailable(coordinator, "list unapplied transactions", error) from error
    candidates = postgresql_aliases()
    for alias in candidates if len(candidates) > 1 else ():
        if not using or alias in using:
            found += _apply_blocks(alias, gids)
    return list(dict.fromkeys(found))


def _apply_blocks(using: str, gids: list[str] | None) -> list[str]:
    """Finish the commits that one of their own databases has decided. Return those that remain."""
    with Sessions() as sessions:
        try:
            branches = records.prepared(sessions, using)
        except Obstacle as obstacle:
            if not slow_waits.is_watched(using):  # no block is known to use it
                return []
            raise StoreUnavailable(
                f"read_fence() cannot list the unapplied commits: {obstacle}. Pass only the "
                "aliases that you will read.",
                store=using,
            ) from obstacle
        remaining = []
        for branch in branches:
            if gids is None or branch.name.gid in gids:
                progress = recovery.resolve(sessions, branch)
                if not progress.is_undecided and not progress.is_finished(branch.name.seq):
                    remaining.append(branch.name.gid)
    return remaining


def _timeout_error(pending: list[str]) -> OutcomeUnknown:
    names = ", ".join(pending[:NAMED_MAX]) + (", ..." if len(pending) > NAMED_MAX else "")
    return OutcomeUnknown(
        f"Timed out waiting for {len(pending)} decided transactions to be applied: {names}. The "
        "dashboard page of each shows what it waits for."
    )
