"""A reader that waits until what was decided before it is applied, and so sees all of it.

Between the decision and the last branch's commit one database shows a transaction and another does
not yet. Whoever reads both after the fence sees every transaction whole that was decided before it.
"""

import time
from datetime import timedelta

from django.db import connections

from coordination import clock, conf
from coordination.connections import database
from coordination.connections.database import Statement
from coordination.exceptions import InvalidArgument, OutcomeUnknown
from coordination.kernel import durations
from coordination.kernel.nearest import unknown_message
from coordination.transactions.threads import in_thread

PAUSE_MS, PAUSE_MS_MAX = 2, 100
NAMED_MAX = 3

# What has not ended has a turn, so this reads no more than that. What is undecided here may have
# been decided elsewhere: by registers, or by the commit of a pivot that has not told of it.
OPEN = """
SELECT t.gid FROM concord_transaction t
WHERE t.next_at IS NOT NULL AND (%s::text[] IS NULL OR t.gid = ANY(%s::text[]))
    AND (t.outcome IS NOT NULL
        OR t.register <> 'database' AND (t.pending = 0 OR t.protocol = 'paxos')
        OR t.pending = 1 AND EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = t.gid
            AND b.form = 'pivot' AND b.vote IS NULL))
    AND EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = t.gid AND b.actual IS NULL
        AND (%s::text[] IS NULL OR b."using" = ANY(%s::text[])))
ORDER BY t.gid"""


def read_fence(*using: str, wait: float | timedelta = 10) -> None:
    """Wait until every transaction that was decided before this call is applied.

    Call it before the reads, and outside of a transaction that has read already: that goes on
    seeing what was there when it began to.

    Args:
        using: the aliases of the databases that are going to be read; by default everywhere.
        wait: seconds.

    Raises InvalidArgument for an alias that there is not, OutcomeUnknown when something is not
    applied after `wait`, naming it; StoreUnavailable without the coordinator's database.
    """
    for alias in using:
        if alias not in connections:
            raise InvalidArgument(unknown_message("database", alias, connections), store=alias)
    due = clock.monotonic() + durations.to_ms(wait, what="wait", zero=True) / 1000
    aliases, pause_ms = list(using) or None, PAUSE_MS
    left = _open(None, aliases)
    while left:
        left_s = due - clock.monotonic()
        if left_s <= 0:
            raise _late(left)
        time.sleep(min(pause_ms / 1000, left_s))
        pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)
        left = _open(left, aliases)


async def aread_fence(*using: str, wait: float | timedelta = 10) -> None:
    """Async twin of `read_fence`."""
    await in_thread(lambda: read_fence(*using, wait=wait))


def _open(gids: list[str] | None, aliases: list[str] | None) -> list[str]:
    """The transactions, of `gids` if given, that are decided and not applied there."""
    statement = Statement(OPEN, (gids, gids, aliases, aliases))
    return [row[0] for row in database.run(conf.current().transactions.using, statement)[0].rows]


def _late(left: list[str]) -> OutcomeUnknown:
    names = ", ".join(left[:NAMED_MAX]) + (", ..." if len(left) > NAMED_MAX else "")
    return OutcomeUnknown(
        f"{len(left)} transactions were decided before and are not applied yet: {names}. The page "
        "of each says what it waits for."
    )
