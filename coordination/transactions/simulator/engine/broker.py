"""A simulated Celery broker, which can be down.

It receives the follow-up tasks that are sent after a transaction is decided or a branch commits.
"""

from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.processes import SimulatedServer
from coordination.transactions.simulator.scheduler import Simulation

CONTINUATION = 0
"""The key of the task that runs after the transaction is decided. A branch's after-commit task uses
the branch's sequence number as its key.
"""


class SimulatedBroker:
    """A simulated broker that counts how often each `then=` or `after_commit` task was sent."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.server = SimulatedServer("broker")
        sim.servers["broker"] = self.server
        self.started: dict[int, int] = {}

    def start(self, key: int) -> None:
        """Record that a task was sent to the simulated broker.

        `key` is CONTINUATION for the transaction's `then=` task, or a branch's number for that
        branch's `after_commit` task.
        """
        self.started[key] = self.started.get(key, 0) + 1
        if self.sim.tracing:
            label = f"the after-commit task of branch {key}" if key else "the continuation"
            self.sim.record_event(EventKind.STATE, "broker", f"sent {label}")
