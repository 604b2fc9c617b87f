"""Retries saving a Django task's result while the database is unavailable.

A short outage, such as a failover, then neither fails the task nor makes it run again.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from functools import partial
from typing import Final

from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.database_waits import outlast_outage
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import reconnect_after, return_pooled_connections
from coordination.connections.django_db.orm_isolation import retry_read_committed

RETRY_TIMEOUT_S: Final = 30.0


def retry_during_outage[T](write: Callable[[], T], *, using: str) -> T:
    """Call `write()`, which uses the ORM, and retry it while the database is unavailable.

    After `RETRY_TIMEOUT_S`, the database error is re-raised. An error that a retry cannot cure,
    such as a value that cannot be stored, is raised at once.
    """

    def attempt() -> T:
        try:
            with statement_deadline(using):
                return retry_read_committed(write, using=using)
        except DATABASE_ERRORS as error:
            reconnect_after(error, using=using)
            raise

    result = persist(attempt, using=using, timeout_s=RETRY_TIMEOUT_S)
    return_pooled_connections()  # the task may run for a long time without a connection
    return result


def persist[T](
    write: Callable[[], T],
    *,
    using: str,
    stop: threading.Event | None = None,
    timeout_s: float = math.inf,
) -> T:
    """Call `write()` through `outlast_outage`, with a new session after each outage."""
    return outlast_outage(
        write,
        waiter=f"Saving the state of tasks in {using!r}",
        stop=stop,
        timeout_s=timeout_s,
        on_failure=partial(reconnect_after, using=using),
    )
