"""A process tells every second or two that it is there, and what it does."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from threading import Event
from typing import Final

from coordination import clock
from coordination.exceptions import CoordinationError
from coordination.identity import identity
from coordination.pauses import Pause
from coordination.stopping import wait_for_word
from coordination.workers.roster import roster
from coordination.workers.types import Kind, Report

logger = logging.getLogger(__name__)

EVERY_S: Final = 2.0
AGAIN_S: Final = 10.0
"""After a failure it is silent for so long: a dead Redis must not hold up those who work."""


class Presence:
    """Of this process, under one name."""

    def __init__(self, name: str, report: Callable[[], Report]) -> None:
        """Nothing is sent."""
        self._name = name
        self._report = report
        self._pause = Pause(AGAIN_S, AGAIN_S)

    def beat(self) -> None:
        """Tell how it stands. Never raises for a dead Redis, and takes at most a quarter second."""
        if self._pause.lasts or (kept := roster()) is None:
            return
        try:
            kept.tell(self._name, self._report())
        except CoordinationError as error:
            self._pause.begin()
            logger.info("nobody was told that %s works: %s", self._name, error)
        except Exception:
            self._pause.begin()
            logger.exception("The heartbeat of %s failed; retrying.", self._name)

    def leave(self) -> None:
        """Tell that it ends as it should."""
        if (kept := roster()) is None:
            return
        try:
            kept.leave(self._name)
        except CoordinationError as error:
            logger.info("nobody was told that %s ended: %s", self._name, error)


def tell_until(told: Event, kind: Kind) -> None:
    """Wait until it is set, and let others know meanwhile that this process is there."""
    began_at = clock.monotonic()

    def report() -> Report:
        up_ms = round((clock.monotonic() - began_at) * 1000)
        return Report(kind=kind, host=host(), pid=os.getpid(), up_ms=up_ms)

    presence = Presence(f"{kind}@{identity()}", report)
    presence.beat()
    wait_for_word(told, presence.beat)
    presence.leave()


def host() -> str:
    """Where this process runs."""
    return identity().partition(":")[0]
