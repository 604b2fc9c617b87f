"""Retries saving a Django task's result while the database is unavailable.

A short outage, such as a failover, then neither fails the task nor makes it run again.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Final, TypeVar

from django.db import InterfaceError, OperationalError, connections

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import return_pooled_connections
from coordination.connections.django_db.orm_isolation import retry_read_committed
from coordination.runtime import clock

T = TypeVar("T")

logger = logging.getLogger(__name__)

RETRY_TIMEOUT_S: Final = 30.0
RETRY_INTERVAL_S: Final = 0.5
DATABASE_OUTAGES = (OperationalError, InterfaceError)
"""The errors that Django raises when a database is unreachable or overloaded."""


def retry_during_outage(write: Callable[[], T], *, using: str) -> T:
    """Call `write()`, which uses the ORM, and retry it while the database is unavailable.

    After `RETRY_TIMEOUT_S`, the database error is re-raised.
    """

    def attempt() -> T:
        try:
            with statement_deadline(using):
                return retry_read_committed(write, using=using)
        except DATABASE_OUTAGES:
            connections[using].close()
            raise

    result = retry(attempt, DATABASE_OUTAGES, using=using)
    return_pooled_connections()  # the task may run for a long time without a connection
    return result


def retry(write: Callable[[], T], outages: tuple[type[Exception], ...], *, using: str) -> T:
    """Call `write()` until it raises none of `outages`, but for at most `RETRY_TIMEOUT_S`."""
    deadline, is_logged = clock.monotonic() + RETRY_TIMEOUT_S, False
    while True:
        try:
            return write()
        except outages as error:
            if clock.monotonic() > deadline:
                raise
            if not is_logged:
                logger.warning(
                    "Cannot save task results to database %r; retrying: %s", using, error
                )
            is_logged = True
            threading.Event().wait(RETRY_INTERVAL_S)
