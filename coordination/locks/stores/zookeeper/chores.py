"""What has to be done behind a call: again and again until it is done, in one thread a store."""

import logging
import sys
import threading
from collections.abc import Callable

from coordination import clock, runtime
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)

AGAIN_S = 0.5
"""How soon something is tried again that failed."""
IDLE_S = 5.0
"""How long the thread outlives its last chore."""

Chore = Callable[[], float | None]
"""Does it; returns None when it is done, or in how many seconds it wants to be called again."""


class Chores:
    """Chores by key, and when they are due. A chore of a key that is there already is the same."""

    def __init__(self) -> None:
        self.start_afresh()
        runtime.register(pause=self._pause)

    def start_afresh(self) -> None:
        """Forget all, also the thread: in a forked child there is none."""
        # As in `Watch`: a condition that a signal interrupts stays locked.
        # Reentrant: garbage is collected anywhere, and may give a grant back.
        self._mutex = threading.RLock()
        self._changed = threading.Condition(self._mutex)
        self._due: dict[object, tuple[float, Chore]] = {}
        self._thread: threading.Thread | None = None

    def _pause(self) -> None:
        if not runtime.keeps_sessions():  # the session ends, and its chores with it
            with self._mutex:
                self._due.clear()
                self._changed.notify()

    def clear(self) -> None:
        """Forget what was to be done."""
        with self._mutex:
            self._due.clear()

    def soon(self, key: object, chore: Chore, *, delay_s: float = 0.0) -> None:
        """Do it in a while, unless it is to be done already, or the interpreter ends."""
        if sys.is_finalizing():
            return
        with self._mutex:
            if key in self._due:
                return
            self._due[key] = (clock.monotonic() + delay_s, chore)
            if self._thread is None:
                self._thread = runtime.start_thread(self._run, "concord-chores")
            self._changed.notify()

    def _run(self) -> None:
        while (chore := self._next()) is not None:
            self._do(*chore)

    def _next(self) -> tuple[object, Chore] | None:
        """What is due now; None when there has been nothing for a while."""
        with self._mutex:
            while True:
                now = clock.monotonic()
                key = min(list(self._due), key=lambda each: self._due[each][0], default=None)
                if key is not None and self._due[key][0] <= now:
                    return key, self._due.pop(key)[1]
                if key is None and runtime.pausing():
                    self._thread = None
                    return None
                left_s = IDLE_S if key is None else self._due[key][0] - now
                if not self._changed.wait(left_s) and not self._due:
                    self._thread = None
                    return None

    def _do(self, key: object, chore: Chore) -> None:
        try:
            again_s = chore()
        except CoordinationError as error:
            logger.info("%s: tried again soon: %s", key, error)
            again_s = AGAIN_S
        except Exception:
            logger.exception("%s was given up.", key)
            return
        if again_s is not None:
            self.soon(key, chore, delay_s=again_s)
