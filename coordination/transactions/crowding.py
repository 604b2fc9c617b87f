"""Whether so much waits for workers that asking them once more is no use.

While they are away the sweeper would ask for the same branches every few seconds. That fills the
memory of the broker, and when they are back they go through all of it, in the order in which it was
sent: until then whatever begins anew finds no worker before its deadline. What is not asked now is,
once fewer wait.
"""

import threading
from dataclasses import dataclass, field

from coordination import clock, runtime
from coordination.workers.backlog import backlog

WAITING_MAX = 100
"""Messages in a queue: a second's work for few workers."""
LOOK_S = 1.0
"""For how long an answer of the broker holds."""


@dataclass(slots=True, weakref_slot=True)
class Crowding:
    """What this process knows of the queues of workers."""

    _looked: dict[str, tuple[float, bool]] = field(default_factory=dict)
    """By queue: until when it holds, and whether it is long."""
    _mutex: threading.Lock = field(default_factory=threading.Lock)

    def replace_mutex(self) -> None:
        """Use a new lock: the old one may be held by a thread of the parent, or block gevent."""
        self._mutex = threading.Lock()

    def is_long(self, queue: str) -> bool:
        """Whether more wait in it than `WAITING_MAX`; not where the broker does not tell."""
        runtime.check_fork()
        with self._mutex:
            until, long = self._looked.get(queue, (0.0, False))
            if clock.monotonic() >= until:
                waiting = backlog([queue]) or {}
                long = waiting.get(queue, 0) > WAITING_MAX
                self._looked[queue] = clock.monotonic() + LOOK_S, long
            return long


process_crowding = Crowding()
runtime.register(reset=process_crowding.replace_mutex)
