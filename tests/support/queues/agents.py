"""Forked producers and consumers, each of which logs what it did to its own file."""

import os
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coordination import queue
from coordination.exceptions import CoordinationError, StaleReceipt
from coordination.queues.api import Delivery, Queue
from tests.support.runtime.forked_child import fork
from tests.support.waiting import pass_time


class AgentLog:
    """The log of one child process: an action and a message id per line."""

    def __init__(self, log: Path) -> None:
        self._log = log

    def line(self, what: str, id_: str) -> None:
        """Append a line. If the process is killed mid-write, the line has no newline."""
        with self._log.open("a") as file:
            file.write(f"{what} {id_}\n")


@dataclass(slots=True)
class Agent:
    """A child process and its log file."""

    pid: int
    log: Path
    ended: bool = False

    def send(self, number: signal.Signals) -> None:
        if not self.ended:
            os.kill(self.pid, number)

    def wait(self) -> int:
        """Wait for the process and return its exit code."""
        if self.ended:
            return 0
        _, status = os.waitpid(self.pid, 0)
        self.ended = True
        return os.waitstatus_to_exitcode(status)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.wait()

    def logged(self, what: str) -> list[str]:
        """Return the ids that the process logged for this action."""
        lines = self.log.read_text().split("\n")[:-1] if self.log.exists() else []
        facts = [line.split(" ", 1) for line in lines]
        return [id_ for word, id_ in facts if word == what]


def start(log: Path, work: Callable[[AgentLog], None]) -> Agent:
    """Fork a child that runs `work`."""

    def child() -> bool:
        work(AgentLog(log))
        return True

    return Agent(fork(child), log)


def produce(name: str, *, using: str, seconds: float) -> Callable[[AgentLog], None]:
    """Return a producer that publishes singly and in batches, and logs the confirmed ids."""

    def work(log: AgentLog) -> None:
        chance, until = random.Random(os.getpid()), time.monotonic() + seconds
        q = queue(name, using=using)
        while time.monotonic() < until:
            try:
                for id_ in q.publish_many(range(chance.choice([1, 1, 3, 20]))):
                    log.line("published", id_)
            except CoordinationError:
                pass_time(0.02)
            # Limit the rate, so that the store trims no events before they are checked.
            pass_time(chance.choice([0.005, 0.01, 0.03]))

    return work


def consume(name: str, *, using: str, seconds: float) -> Callable[[AgentLog], None]:
    """Return a consumer that acks most messages, nacks some, and logs what it reserved and
    acked.
    """

    def work(log: AgentLog) -> None:
        chance, until = random.Random(os.getpid()), time.monotonic() + seconds
        q = queue(name, using=using)
        while time.monotonic() < until:
            try:
                for message in q.reserve(batch=chance.choice([1, 2, 10]), wait=0.2):
                    log.line("took", message.id)
                    pass_time(chance.choice([0, 0, 0.002]))
                    _settle(message, chance, log)
            except CoordinationError:
                pass_time(0.02)

    return work


def _settle(message: Delivery, chance: random.Random, log: AgentLog) -> None:
    try:
        if chance.random() < 0.1:
            message.nack(delay=0)
        else:
            message.ack()
            log.line("acked", message.id)
    except StaleReceipt:
        log.line("stale", message.id)


def run(name: str, *, using: str, killed_by: object) -> Callable[[AgentLog], None]:
    """Return a `Queue.run` consumer that kills itself when it receives the body `killed_by`."""

    def work(log: AgentLog) -> None:
        def handler(message: Delivery) -> None:
            log.line("begun", str(message.body))
            if message.body == killed_by:
                os.kill(os.getpid(), signal.SIGKILL)
            pass_time(0.01)
            log.line("done", str(message.body))

        queue(name, using=using).run(handler, concurrency=4)

    return work


def drain(q: Queue, log: AgentLog, *, wait: float) -> None:
    """Ack all remaining messages."""
    while taken := q.reserve(batch=100, wait=wait):
        q.ack(taken)
        for message in taken:
            log.line("acked", message.id)


def all_acked_once(
    history: Iterable[tuple[str, Any]], agents: Sequence[Agent], *, least: int
) -> int:
    """Assert that each message was acked once and not delivered afterwards. Return their number.

    Args:
        history: the type and data of the queue's events, in causal order.
        agents: the producers and consumers.
        least: more than this many messages must have been confirmed to the producers.
    """
    published, acked, taken = set[str](), set[str](), Counter[str]()
    for what, data in history:
        ids = set(data.get("ids", ()))
        match what:
            case "message.published":
                assert not ids & published
                published |= ids
            case "message.taken":
                assert ids <= published - acked
                for id_, attempt in zip(data["ids"], data["attempts"], strict=True):
                    taken[id_] += 1
                    assert attempt == taken[id_]
            case "message.acked":
                assert not ids & acked
                acked |= ids
    assert acked == published
    confirmed = [id_ for agent in agents for id_ in agent.logged("published")]
    assert len(confirmed) == len(set(confirmed)) > least
    assert set(confirmed) <= published
    acks = Counter(id_ for agent in agents for id_ in agent.logged("acked"))
    assert set(acks.values()) == {1}
    return len(published)
