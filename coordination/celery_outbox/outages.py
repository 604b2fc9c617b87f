"""Makes a worker wait for the database, so that an outage delays tasks but loses none."""

import logging
import time
from collections.abc import Callable
from itertools import count
from typing import Final, TypeVar

from coordination.connections.database_errors import DATABASE_ERRORS

logger = logging.getLogger(__name__)

T = TypeVar("T")

PAUSE_S: Final = 0.5
LOG_EVERY: Final = 20


def insist(call: Callable[[], T], *, task: str) -> T:
    """Repeat `call`, which must be idempotent, until the database has answered."""
    for failures in count():
        try:
            return call()
        except DATABASE_ERRORS as error:
            if failures % LOG_EVERY == 0:
                logger.warning("The Celery task %s waits for the database: %s", task, error)
            time.sleep(PAUSE_S)
    raise AssertionError("count() has ended")
