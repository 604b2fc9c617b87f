"""RabbitMQ consumers and publishers that are killed, forked, slow or idle."""

import json
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination import failpoints, queue
from coordination.connections.rabbitmq import address
from coordination.queues.api import Delivery, Queue
from tests.support.connections.rabbitmq_node import Node
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import drained, one
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="all")


@pytest.fixture
def impatient(node: Node) -> Iterator[None]:
    """Make the broker close channels whose ack is half a second overdue."""

    def wait(timeout_ms: int, *, look_ms: int) -> None:
        given = {"consumer_timeout": timeout_ms, "channel_tick_interval": look_ms}
        sets = (f"application:set_env(rabbit, {word}, {value})" for word, value in given.items())
        node.control("eval", f"{', '.join(sets)}.")

    wait(500, look_ms=200)
    yield
    wait(1_800_000, look_ms=60_000)


def test_handler_may_outlast_the_heartbeat(q: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(address, "HEARTBEAT_S", 1)
    seen: list[int] = []
    over = threading.Event()

    def handler(message: Delivery) -> None:
        seen.append(message.attempts)
        over.wait(4)

    q.publish("long")
    with running(q, handler):
        until(lambda: bool(seen) and q.stats().held == 0)
    assert seen == [1]


def test_handler_may_outlast_the_consumer_timeout(q: Queue, impatient: None) -> None:
    """The broker closes the channel and redelivers the message while the handler is running."""
    q = queue(f"{q.name}:brief", using="rabbitmq", visibility=2)
    seen: list[int] = []
    over = threading.Event()

    def handler(message: Delivery) -> None:
        seen.append(message.attempts)
        over.wait(3.5)

    q.publish("long")
    with running(q, handler):
        until(lambda: bool(seen) and q.stats().held == 0)
    assert seen == [1]


def test_killed_consumers_message_is_redelivered(q: Queue) -> None:
    q = queue(f"{q.name}:brief", using="rabbitmq", visibility=1)
    q.publish("x")

    def take_and_die() -> bool:
        assert one(q).attempts == 1
        os.kill(os.getpid(), signal.SIGKILL)
        return False

    _, status = os.waitpid(fork(take_and_die), 0)
    assert os.waitstatus_to_exitcode(status) == -signal.SIGKILL
    message = one(q)
    assert (message.attempts, message.suspect) == (2, True)
    message.ack()


def test_killed_consumers_lose_nothing(q: Queue) -> None:
    q = queue(f"{q.name}:brief", using="rabbitmq", visibility=5)
    q.publish_many(range(60))
    reading, writing = os.pipe()

    def work() -> bool:
        for message in q.consume(batch=5):
            os.write(writing, b"%d\n" % message.body)
            message.ack()
        return False

    with os.fdopen(reading) as output:
        done: Counter[int] = Counter()
        for _ in range(3):
            child = fork(work)
            for _ in range(10):
                done[int(output.readline())] += 1
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
        os.close(writing)
        done.update(int(line) for line in output)

    def all_arrived() -> bool:
        done.update(each.body for each in drained(q))
        return set(done) == set(range(60))

    # `stats()` cannot tell when to stop: it does not count a killed consumer's messages until the
    # broker has noticed the closed connection.
    until(all_arrived)
    # Each kill can repeat at most the one message between the write and the ack.
    assert done.total() <= 60 + 3


def test_confirmed_messages_survive_a_killed_publisher(q: Queue) -> None:
    reading, writing = os.pipe()

    def publish_for_ever() -> bool:
        for number in range(10**6):
            q.publish(number)
            os.write(writing, b"%d\n" % number)
        return False

    child = fork(publish_for_ever)
    os.close(writing)
    with os.fdopen(reading) as output:
        sure = {int(output.readline()) for _ in range(30)}
        os.kill(child, signal.SIGKILL)
        sure |= {int(line) for line in output if line.endswith("\n")}
    os.waitpid(child, 0)
    found = {each.body for each in drained(q)}
    assert sure <= found
    assert len(found) <= len(sure) + 1


def test_forked_child_uses_its_own_connections(q: Queue) -> None:
    q.publish("before")
    message = one(q)

    def work() -> bool:
        q.publish("of the child")
        mine = one(q)
        mine.ack()
        return mine.body == "of the child"

    assert succeeded(fork(work))
    message.ack()
    q.publish("after")
    after = one(q)
    assert after.body == "after"
    after.ack()
    # The child may exit before its ack reaches the broker. The redelivery is then dropped.
    until(lambda: not q.reserve() and q.stats().held == 0)


def test_idle_consumer_requeues_prefetched_messages(
    q: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.queues.stores.rabbitmq.delivered_messages.IDLE_S", 0.3)
    q.publish_many(range(4))
    taken = [one(q), one(q)]  # the second call prefetched one more message

    def take_the_rest() -> bool:
        found: list[Any] = []
        until(lambda: bool(found.extend(e.body for e in drained(q))) or len(found) == 2)
        return sorted(found) == [2, 3]

    assert succeeded(fork(take_the_rest))
    q.ack(taken)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("moment", ["before", "after"])
def test_delayed_retry_survives_a_killed_process(q: Queue, moment: str, tmp_path: Path) -> None:
    """The process dies before it publishes the delayed copy, or before it acks the original."""
    q.publish("x")

    def put_off_and_die() -> bool:
        failpoints._directory = str(tmp_path)
        (tmp_path / f"rabbitmq.delay.{moment}.arm").write_text(json.dumps({"action": "kill"}))
        one(q).nack(delay=1.5)
        return False

    begun = time.monotonic()
    _, status = os.waitpid(fork(put_off_and_die), 0)
    assert os.waitstatus_to_exitcode(status) == -signal.SIGKILL
    message = one(q)
    assert time.monotonic() - begun >= 1.5
    assert (message.attempts, message.suspect) == (2, False)
    # Any second copy would arrive now.
    assert q.reserve(wait=1) == []
    message.ack()
    assert q.reserve(wait=1.5) == []
    assert q.stats().held == 0


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("max_attempts", [1, 5])
def test_message_published_twice_is_processed_once(q: Queue, max_attempts: int) -> None:
    q = queue(f"{q.name}:twice", using="rabbitmq", max_attempts=max_attempts)
    assert q.publish("x", op_id="order-7") == q.publish("x", op_id="order-7")
    taken, taking = os.pipe()
    go_on, going = os.pipe()

    def work() -> bool:
        os.close(going)
        message = one(q)
        os.write(taking, b"!")
        os.read(go_on, 1)
        message.ack()
        return message.attempts == 1

    child = fork(work)
    try:
        os.read(taken, 1)
        assert q.reserve(wait=1) == []
    finally:
        # Release the child even if the assertion fails.
        os.close(going)
    assert succeeded(child)
    assert q.reserve(wait=0.5) == []
    assert (q.stats().held, q.stats().dead) == (0, 0)


def test_message_published_twice_survives_a_killed_consumer(q: Queue) -> None:
    q = queue(f"{q.name}:brief", using="rabbitmq", visibility=1)
    for _ in range(2):
        q.publish("x", op_id="order-7")

    def take_and_die() -> bool:
        one(q)
        os.kill(os.getpid(), signal.SIGKILL)
        return False

    os.waitpid(fork(take_and_die), 0)
    message = one(q)
    assert (message.body, message.attempts, message.suspect) == ("x", 2, True)
    message.ack()
    assert q.reserve(wait=0.5) == []
    assert q.stats().held == 0


def test_redriven_dead_letter_of_killed_consumer_can_fail_again(q: Queue) -> None:
    letters = queue(f"{q.name}.dlq", using="rabbitmq", visibility=1)
    q.publish("x")
    one(q).reject()
    until(lambda: q.stats().dead == 1)

    def take_and_die() -> bool:
        one(letters)
        os.kill(os.getpid(), signal.SIGKILL)
        return False

    os.waitpid(fork(take_and_die), 0)
    until(lambda: q.redrive() == 1)
    one(q).reject(error="again")
    letter = one(letters)
    assert (letter.error, letter.attempts) == ("again", 1)
    letter.ack()
