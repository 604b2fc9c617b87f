"""A common test interface for `tx.add()` on a counter and `tx.publish()` on a queue."""

import itertools
import json
import secrets
from abc import ABC, abstractmethod
from dataclasses import dataclass, field, replace

import pytest

from coordination import counter, queue
from coordination.queues.api import Queue
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.core.types import (
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Outcome,
    Vote,
)
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.participants.branch_plan import Enlistment, make_enlistment
from coordination.transactions.participants.capacity_holds import with_holds

COUNTERS_HELD = ["counter-redis", "counter-sqlite", "counter-zookeeper", "counter-plain"]
QUEUES_HELD = ["queue-redis", "queue-sqlite", "queue-rabbitmq", "queue-plain"]
"""The stores that cannot prepare a transaction, and reserve capacity (a hold) instead."""
_numbers = itertools.count(1)


FIXTURES = {
    "redis": "redis_queues",
    "database": "postgresql_queues",
    "plain": "plain_queues",
    "sqlite": "sqlite_queues",
    "rabbitmq": "rabbitmq_queues",
    "zookeeper": "zookeeper_store",
}
"""Maps each store to the fixture that provides its alias."""


@dataclass
class Effect(ABC):
    """A test's own counter or queue. A unit is an addition of 1, or one message."""

    using: str
    name: str = field(default_factory=lambda: f"test:{secrets.token_hex(6)}")
    room: int | None = None
    """The capacity in units, or None if there is no bound."""

    @abstractmethod
    def part(self, units: int = 1) -> Enlistment:
        """Return an enlistment for this many units."""

    @abstractmethod
    def enlist(self, tx: DistributedTransaction) -> None:
        """Add one more unit to a transaction."""

    @abstractmethod
    def do(self) -> None:
        """Add one unit immediately, outside any transaction. Raises if the bound is reached."""

    @abstractmethod
    def seen(self) -> int:
        """Return the number of units that other clients can see."""

    def work(
        self, *, units: int = 1, remaining_ms: int = 30_000, node: str = "effect"
    ) -> BranchWork:
        """Return the `BranchWork` of a transaction that is not stored in the coordinator's
        tables.
        """
        (part,) = with_holds([self.part(units)], all_prepare=True)
        return BranchWork(
            gid=f"{node}-{next(_numbers):08x}-{secrets.token_hex(8)}",
            seq=1,
            participant=part.participant,
            using=part.using,
            mode=part.mode,
            form=Form.PREPARE,
            args=json.loads(part.args_json),
            remaining_ms=remaining_ms,
        )


class Added(Effect):
    """A counter."""

    def part(self, units: int = 1) -> Enlistment:
        options = {"counter": self.name, "using": self.using, "amount": units}
        return make_enlistment("concord.counter.add", {**options, "maximum": self.room})

    def enlist(self, tx: DistributedTransaction) -> None:
        tx.add(self.name, using=self.using, maximum=self.room)

    def do(self) -> None:
        counter(self.name, using=self.using, maximum=self.room).add()

    def seen(self) -> int:
        return counter(self.name, using=self.using, maximum=self.room).get()


class Published(Effect):
    """A queue."""

    def part(self, units: int = 1) -> Enlistment:
        args = {"queue": self.name, "using": self.using}
        messages = [{"body": {"n": number}} for number in range(units)]
        declared = {} if self.room is None else {"max_length": self.room}
        return make_enlistment(
            "concord.queue.publish", args | {"messages": messages, "declared": declared}
        )

    def enlist(self, tx: DistributedTransaction) -> None:
        tx.publish(self.queue, {"n": 0})

    def do(self) -> None:
        self.queue.publish({"n": 0})

    def seen(self) -> int:
        return self.queue.stats().held

    @property
    def queue(self) -> Queue:
        declared = {} if self.room is None else {"max_length": self.room}
        return queue(self.name, using=self.using, **declared)


def effect_of(request: pytest.FixtureRequest) -> Effect:
    """Build the effect for a fixture parameter such as `counter-redis`."""
    kind, _, store = request.param.partition("-")
    alias = request.getfixturevalue(FIXTURES[store])
    return (Added if kind == "counter" else Published)(using=alias)


def prepare(work: BranchWork) -> BranchBallot:
    """Handle a prepare request."""
    return action_runner.prepare_branch(work)


def finish(work: BranchWork, outcome: Outcome) -> BranchResult:
    """Handle a finish request."""
    return completion.finish_branch(work, outcome)


def prepared(work: BranchWork) -> BranchWork:
    """Prepare the branch, check that it voted yes, and return it."""
    ballot = prepare(work)
    assert ballot.vote is Vote.YES, ballot
    return work


def late(work: BranchWork) -> BranchWork:
    """Return the same branch with its deadline already passed."""
    return replace(work, remaining_ms=0)
