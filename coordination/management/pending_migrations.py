"""Makes a background process wait if it starts before `migrate` has ended.

On the previous release's schema, its handlers would fail and its health checks would raise alarms.
"""

import logging
import math
from typing import Final

from django.db import connections

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.health.doctor.database import known_migrations
from coordination.kernel.settings.values import DATABASE
from coordination.runtime import clock
from coordination.runtime.shutdown import POLL_S, stop_on_signal

logger = logging.getLogger(__name__)

WAIT_S: Final = {
    **dict.fromkeys(("consume", "observe", "run-tasks", "worker"), math.inf),
    # `migrate` may itself be waiting for a transaction that only a sweeper can finish.
    "sweep": 60.0,
}
"""How long each subcommand waits."""
QUERY_S: Final = 2.0

_APPLIED: Final = "SELECT name FROM django_migrations WHERE app = 'coordination'"


def wait_for_migrations(subcommand: str) -> bool:
    """Wait for the coordinator's and the stores' databases. Return False after a stop signal."""
    if subcommand not in WAIT_S:
        return True
    known = known_migrations()
    if not known:
        return True
    last = known[-1]
    give_up_at = clock.monotonic() + WAIT_S[subcommand]
    for using in _databases():
        if not _is_outdated(using, last):
            continue
        with stop_on_signal() as stop:
            logger.warning(
                "waiting for Concord's migrations: run manage.py migrate --database=%s", using
            )
            while clock.monotonic() < give_up_at and _is_outdated(using, last, if_unknown=True):
                if stop.wait(POLL_S):
                    return False
    return True


def _databases() -> list[str]:
    settings = conf.current()
    of_stores = {store.using for store in settings.stores.values() if store.backend == DATABASE}
    return sorted({settings.transactions.using, *of_stores}.intersection(connections))


def _is_outdated(using: str, last: str, *, if_unknown: bool = False) -> bool:
    """Return whether the database has some of Concord's migrations, but not the last one."""
    connection = connections[using]
    if connection.settings_dict["ENGINE"] == "django.db.backends.dummy":
        return False
    if connection.in_atomic_block:  # A failed query would break the transaction of a test.
        return False
    try:
        with custom_deadline(connection, QUERY_S), connection.cursor() as cursor:
            cursor.execute(_APPLIED)
            applied = {name for (name,) in cursor.fetchall()}
    except DATABASE_ERRORS:
        return if_unknown  # Each process reports an outage, and outlasts it.
    finally:
        connection.close()
    return bool(applied) and last not in applied
