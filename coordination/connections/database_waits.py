"""The one loop that waits for a database."""

import logging
import math
import threading
from collections.abc import Callable
from itertools import count
from typing import Final

from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.runtime import clock

logger = logging.getLogger(__name__)


PAUSE_S: Final = 0.5
LOG_EVERY: Final = 120


def _is_curable(error: Exception) -> bool:
    return isinstance(error, DATABASE_ERRORS) and is_transient(error)


def outlast_outage[T](
    call: Callable[[], T],
    *,
    waiter: str,
    stop: threading.Event | None = None,
    timeout_s: float = math.inf,
    on_failure: Callable[[Exception], object] = lambda _: None,
    may_repeat: Callable[[Exception], bool] = _is_curable,
    mask: Callable[[Exception], object] = str,
) -> T:
    """Return `call()`, which is repeated after each database error that time can cure.

    Any other error is raised at once. So is the last one, after `timeout_s` or once `stop` is set.

    Args:
        waiter: the subject of the warning, such as "The task shop.send".
        on_failure: runs before each pause, and may raise an exception to end the wait.
        may_repeat: replaces the rule that says which errors time can cure.
        mask: returns what the warning shows of an error.
    """
    give_up_at = clock.monotonic() + timeout_s
    stop = stop or threading.Event()
    for failures in count():
        try:
            return call()
        except Exception as error:
            if not may_repeat(error) or stop.is_set() or clock.monotonic() > give_up_at:
                raise
            on_failure(error)
            if failures % LOG_EVERY == 0:
                logger.warning("%s waits for the database: %s", waiter, mask(error))
            if stop.wait(PAUSE_S):
                raise
    raise AssertionError("count() has ended")
