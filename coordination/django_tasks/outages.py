"""Keeps a worker's write going for as long as its database is unavailable."""

import logging
import threading
from collections.abc import Callable
from typing import TypeVar

from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.django_tasks.database_retry import RETRY_INTERVAL_S

T = TypeVar("T")

logger = logging.getLogger(__name__)


def outlast_outage(write: Callable[[], T], *, using: str, stop: threading.Event) -> T:
    """Call `write()`, and repeat it after every transient database error until `stop` is set."""
    is_logged = False
    while True:
        try:
            return write()
        except DATABASE_ERRORS as error:
            if not is_transient(error) or stop.wait(RETRY_INTERVAL_S):
                raise
            reconnect_after(error, using=using)
            if not is_logged:
                logger.warning(
                    "Waiting for database %r to save the state of tasks: %s", using, error
                )
            is_logged = True
