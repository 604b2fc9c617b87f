"""Delete old transaction outcomes from external stores (ZooKeeper, PostgreSQL, a Paxos quorum).

Outcomes are grouped by day, and a day is deleted once no transaction of that day remains. Projects
must not share Paxos acceptors, because this would delete the other project's outcomes too.
"""

from datetime import UTC, datetime

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.consensus.api import forget_before
from coordination.transactions.core.types import QUORUM_REGISTER, ROW_REGISTER

DAY_S = 86_400
MARGIN_DAYS = 2
"""Extra days for which outcomes are kept in external stores.

Outcomes are stored by day. A transaction picks its day before its rows are inserted, so that day
can be earlier than the creation time in its row.
"""
OLDEST = "SELECT created_at FROM concord_transaction ORDER BY created_at LIMIT 1"
NOW = "SELECT clock_timestamp()"


def prune_registers() -> int:
    """Delete the outcomes of old transactions from the stores outside the coordinator's database.

    Those stores are the one that TRANSACTIONS["REGISTER"] names, and the Paxos quorum. Always
    return 0, which tells the retention loop that the pass is complete. Raises the errors of
    `forget_before` and `database.run`.
    """
    settings = conf.current()
    stores = {settings.transactions.register} - {ROW_REGISTER}
    if settings.consensus.acceptors:
        stores.add(QUORUM_REGISTER)
    if stores:
        period = _oldest_needed_day(settings.transactions.using, settings.transactions.retention_ms)
        for alias in sorted(stores):
            forget_before(period, using=alias)
    return 0


def _oldest_needed_day(using: str, retention_ms: int) -> int:
    """Return the first day (counted from 1970) whose stored outcomes may still be needed."""
    rows, now = database.run(using, Statement(OLDEST), Statement(NOW))
    horizon = period_of(now.rows[0][0]) - retention_ms // (DAY_S * 1000)
    oldest = min(horizon, period_of(rows.rows[0][0])) if rows.rows else horizon
    return max(0, oldest - MARGIN_DAYS)


def period_of(at: datetime) -> int:
    """Return the number of the day that contains `at`, counted from 1970."""
    return int(at.astimezone(UTC).timestamp() // DAY_S)
