"""Holds the function that passes a consumer's stalls to health.

`Queue.run()` starts a consumer without any caller in a higher layer, where the heartbeats are. That
layer therefore registers its function here when the app is ready.
"""

from collections.abc import Callable, Sequence
from threading import Event

from coordination.queues.core.stall_rules import QueueStall

ReadStalls = Callable[[], Sequence[QueueStall]]
Reporter = Callable[[str, ReadStalls, Event], None]
"""Reports the stalls of the queue with this key, until there are none or the event is set."""

_reporters: list[Reporter] = []


def register(reporter: Reporter) -> None:
    """Make `reporter` the function that `report` calls."""
    _reporters[:] = [reporter]


def report(queue: str, read: ReadStalls, stop: Event) -> None:
    """Call the registered reporter, if there is one."""
    for reporter in _reporters:
        reporter(queue, read, stop)
