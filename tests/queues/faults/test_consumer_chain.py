"""Two consumers in a row, while they are killed and frozen and their store restarts."""

import os
import random
import secrets
import signal
from contextlib import suppress
from functools import partial

import pytest
from django.db import Error, connections, transaction

from coordination import CoordinationError, queue
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.databases import ALIASES
from tests.support.queues import agents
from tests.support.waiting import pass_time, until

pytestmark = [pytest.mark.timeout(900), pytest.mark.django_db(transaction=True, databases=ALIASES)]

MESSAGES = 5_000 if "SOAK_MINUTES" in os.environ else 2_000
VISIBILITY_S = 2
FAULTS = ("kill", "freeze", "kill", "restart", "freeze", "kill")


@pytest.fixture
def using(request, technology):
    return request.getfixturevalue(f"{technology}_queues")


class Chain:
    """Two queues with two consumers each, which are restarted as by `concord run`."""

    def __init__(self, using, effects, atomic, folder):
        options = {"using": using, "visibility": VISIBILITY_S, "max_attempts": 1_000}
        name = secrets.token_hex(6)
        self.steps = [queue(f"{name}:{step}", **options) for step in (0, 1)]
        for start in range(0, MESSAGES, 1_000):
            self.steps[0].publish_many(range(start, start + 1_000))
        self.effects, self.atomic, self.log = effects, atomic and effects.alias, folder / "log"
        self.consumers = [self.start(number % 2) for number in range(4)]

    def handle(self, step, message):
        self.effects.add(f"{step} {message.body}")
        if message.body % 2_000 == 500 and message.attempts == 1:
            # The worst moment: the row is committed, and nothing else has happened.
            transaction.on_commit(partial(os.kill, os.getpid(), signal.SIGKILL), self.effects.alias)
        if step == 0:
            self.steps[1].publish(message.body)

    def start(self, step):
        run = partial(self.steps[step].run, partial(self.handle, step), concurrency=2)
        connections.close_all()
        return agents.start(self.log, lambda _: run(atomic=self.atomic))

    def supervise(self):
        """Replace dead consumers and relay the outbox. Return the number of different rows."""
        for number, agent in enumerate(self.consumers):
            if agent.ended or os.waitpid(agent.pid, os.WNOHANG)[0]:
                self.consumers[number] = self.start(number % 2)
        pass_time(0.25)
        with suppress(Error, CoordinationError):
            relay.relay(self.effects.alias)
            return self.effects.execute("SELECT count(DISTINCT name) FROM handler_effects")[0][0]
        connections.close_all()
        return 0

    def is_drained(self):
        if (
            self.supervise() < 2 * MESSAGES
            or OutboxMessage.objects.using(self.effects.alias).exists()
        ):
            return False
        return not any(each.stats().held for each in self.steps)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize(
    "technology",
    # Through the outbox, the chain takes minutes.
    [
        "postgresql",
        "sqlite",
        *(pytest.param(each, marks=pytest.mark.soak) for each in ("redis", "rabbitmq")),
    ],
)
def test_only_atomic_consumers_leave_one_row_for_each_step(
    technology, using, atomic, effects, servers, tmp_path
):
    chain, chance = Chain(using, effects, atomic, tmp_path), random.Random(technology)
    try:
        for number, fault in enumerate(FAULTS, 1):
            until(lambda n=number: chain.supervise() >= n * MESSAGES // 4, within_s=300)
            victim = chance.choice(chain.consumers)
            if fault == "kill":
                victim.kill()
            elif fault == "freeze":
                victim.send(signal.SIGSTOP)
                pass_time(2 * VISIBILITY_S)
                victim.send(signal.SIGCONT)
            elif technology != "sqlite":  # which has no server
                servers.restart(technology)
        until(chain.is_drained, within_s=300, retry_on=(Error, CoordinationError))
        pass_time(2 * VISIBILITY_S)  # RabbitMQ does not count the messages of other processes
        until(chain.is_drained, retry_on=(Error, CoordinationError))
    finally:
        for agent in chain.consumers:
            agent.kill()
    rows = effects.counts()
    assert rows.keys() == {f"{step} {number}" for step in (0, 1) for number in range(MESSAGES)}
    assert (max(rows.values()) == 1) is atomic, rows.most_common(5)
    assert [each.stats().dead for each in chain.steps] == [0, 0]
