"""One thread a process that beats for every membership: it renews leases and hears of changes."""

import atexit
import logging
import threading
from typing import Protocol
from weakref import WeakSet

from coordination import runtime
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable

logger = logging.getLogger(__name__)

BEAT_S = 0.3
"""How often: others learn of a change within this time."""
END_S = 0.5
"""How long the end of the process may wait for its members to leave."""


class Beating(Protocol):
    """What the thread looks after."""

    @property
    def source(self) -> object:
        """Its store: if that does not answer one, it does not answer the others."""

    def beat(self) -> None:
        """Renew the lease and hear what is new. Raises CoordinationError."""

    def leave(self) -> None:
        """Give the lease back. Raises CoordinationError."""

    def tell(self) -> None:
        """Call those who want to know of changes."""


class Beats:
    """The memberships of this process."""

    def __init__(self) -> None:
        self._start_afresh()
        runtime.register(
            after_fork=self._start_afresh,
            after_patch=self._replace_mutex,
            resume=self._resume,
            holds_leases=self._has_members,
        )

    def _has_members(self) -> bool:
        return bool(self._kept)

    def _replace_mutex(self) -> None:
        self._mutex = threading.Lock()

    def _resume(self) -> None:
        for each in list(self._followed):
            self.follow(each)

    def _start_afresh(self) -> None:
        self._replace_mutex()
        self._followed: WeakSet[Beating] = WeakSet()
        self._kept: set[Beating] = set()
        """Members: they take part although nobody may have their membership any more."""
        self._silent: WeakSet[Beating] = WeakSet()
        """Those whose store did not answer last time; it is told once."""
        self._thread: threading.Thread | None = None

    def follow(self, each: Beating) -> None:
        """Beat for it as long as somebody has it."""
        runtime.check_fork()
        with self._mutex:
            self._followed.add(each)
            if self._thread is None:
                self._thread = runtime.start_thread(self._run, "concord-beats")

    def keep(self, each: Beating) -> None:
        """Beat for it as long as the process lives."""
        self.follow(each)
        with self._mutex:
            self._kept.add(each)
        # The last to be registered is the first to be called: before the connections are closed.
        atexit.unregister(self.end)
        atexit.register(self.end)

    def let_go(self, each: Beating) -> None:
        """It has left: beat for it only as long as somebody has it."""
        with self._mutex:
            self._kept.discard(each)

    def end(self) -> None:
        """Let all members of this process leave, so that others need not wait for their leases."""
        runtime.check_fork()
        if self._kept:
            thread = threading.Thread(target=self._leave, name="concord-beats-end", daemon=True)
            thread.start()
            thread.join(END_S)

    def _leave(self) -> None:
        for each in list(self._kept):
            try:
                each.leave()
            except CoordinationError as error:
                logger.info("%r did not leave: its lease runs out: %s", each, error)

    def _run(self) -> None:
        pause = threading.Event()
        while self._turn():
            pause.wait(BEAT_S)

    def _turn(self) -> bool:
        """Beat once for each; False when there is none."""
        with self._mutex:
            followed = list(self._followed)
            if not followed or runtime.pausing():
                self._thread = None
                return False
        # A store that does not answer is waited for once: leases in others go on meanwhile.
        away: set[object] = set()
        for each in followed:
            if each.source not in away and not self._is_answered(each):
                away.add(each.source)
            each.tell()
        return True

    def _is_answered(self, each: Beating) -> bool:
        """Beat for one; False where its store does not answer."""
        try:
            each.beat()
        except CoordinationError as error:
            if each not in self._silent:
                logger.warning("%r: nothing is heard of it: %s", each, error)
            self._silent.add(each)
            return not isinstance(error, StoreUnavailable | OutcomeUnknown)
        except Exception:
            logger.exception("%r: nothing is heard of it.", each)
        else:
            self._silent.discard(each)
        return True


process_beats = Beats()
