"""The one loop that waits for a database."""

import logging
import math
import threading
from collections.abc import Callable
from itertools import count
from typing import Final, TypeVar

from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.runtime import clock

logger = logging.getLogger(__name__)

T = TypeVar("T")

PAUSE_S: Final = 0.5
LOG_EVERY: Final = 120


def outlast_outage(
    call: Callable[[], T],
    *,
    waiter: str,
    stop: threading.Event | None = None,
    timeout_s: float = math.inf,
    on_failure: Callable[[Exception], object] = lambda _: None,
) -> T:
    """Return `call()`, which is repeated after each database error that time can cure.

    Any other error is raised at once. So is the last one, after `timeout_s` or once `stop` is set.

    Args:
        waiter: the subject of the warning, such as "The task shop.send".
        on_failure: runs before each pause, and may raise an exception to end the wait.
    """
    give_up_at = clock.monotonic() + timeout_s
    for failures in count():
        try:
            return call()
        except DATABASE_ERRORS as error:
            if not is_transient(error) or clock.monotonic() > give_up_at:
                raise
            on_failure(error)
            if failures % LOG_EVERY == 0:
                logger.warning("%s waits for the database: %s", waiter, error)
            if (stop or threading.Event()).wait(PAUSE_S):
                raise
    raise AssertionError("count() has ended")
