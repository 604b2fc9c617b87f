"""Writing results over an outage: a failover must cost tasks neither attempts nor a second run."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Final, TypeVar

from django.db import InterfaceError, OperationalError, connections

from coordination import clock
from coordination.connections.deadlines import bounded
from coordination.connections.orm_isolation import retry_read_committed
from coordination.connections.renewing import return_pooled_connections

T = TypeVar("T")

logger = logging.getLogger(__name__)

PATIENCE_S: Final = 30.0
AGAIN_S: Final = 0.5
AWAY = (OperationalError, InterfaceError)
"""What Django raises of a database that does not answer, or has no time for this now."""


def persistently(write: Callable[[], T], *, using: str) -> T:
    """`write()`, again and again for PATIENCE_S while the database is away; then raises that."""
    until, told = clock.monotonic() + PATIENCE_S, False
    while True:
        try:
            with bounded(using):
                written = retry_read_committed(write, using=using)
        except AWAY as error:
            connections[using].close()
            if clock.monotonic() > until:
                raise
            if not told:
                logger.warning("results of tasks wait for database %r: %s", using, error)
            told = True
            threading.Event().wait(AGAIN_S)
        else:
            return_pooled_connections()  # the task may run for long and need none
            return written
