"""Retries saving a Django task's result while the database is unavailable.

A short outage, such as a failover, then neither fails the task nor makes it run again.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Final, TypeVar

from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import reconnect_after, return_pooled_connections
from coordination.connections.django_db.orm_isolation import retry_read_committed
from coordination.runtime import clock

T = TypeVar("T")

logger = logging.getLogger(__name__)

RETRY_TIMEOUT_S: Final = 30.0
RETRY_INTERVAL_S: Final = 0.5


def retry_during_outage(write: Callable[[], T], *, using: str) -> T:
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

    result = retry(attempt, using=using)
    return_pooled_connections()  # the task may run for a long time without a connection
    return result


def retry(write: Callable[[], T], *, using: str) -> T:
    """Call `write()`, and retry it after transient errors for at most `RETRY_TIMEOUT_S`."""
    deadline = clock.monotonic() + RETRY_TIMEOUT_S
    is_logged = False
    while True:
        try:
            return write()
        except DATABASE_ERRORS as error:
            if not is_transient(error) or clock.monotonic() > deadline:
                raise
            if not is_logged:
                logger.warning(
                    "Cannot save task results to database %r; retrying: %s", using, error
                )
            is_logged = True
            threading.Event().wait(RETRY_INTERVAL_S)
