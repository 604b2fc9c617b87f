"""Holders and waiters that are paused or killed, on every store."""

import random
import secrets
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from coordination import lock
from tests.support.linearizability.checker import Linearizable, RecordedCall, check
from tests.support.linearizability.lock_model import LockModel, with_expiries
from tests.support.locks import lock_agents
from tests.support.locks.lock_agents import Agent, AgentLog, FencedRow
from tests.support.locks.lock_stores import (
    STORES,
)
from tests.support.waiting import BEFORE_EXPIRY_S, pass_time, until

pytestmark = pytest.mark.django_db(transaction=True)

TTL_S = 2.0


@pytest.fixture(params=STORES)
def using(request: pytest.FixtureRequest) -> str:
    alias: str = request.getfixturevalue(f"{request.param}_locks")
    return alias


@pytest.fixture
def name() -> str:
    return f"fault:{secrets.token_hex(6)}"


@pytest.fixture
def resource(name: str) -> Iterator[FencedRow]:
    made = FencedRow(name)
    made.make()
    yield made
    made.close()


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[[Callable[[AgentLog], None]], Agent]]:
    """Return a function that starts agents, which are child processes that use the lock. Any that
    still run at the end of the test are killed.
    """
    agents: list[Agent] = []

    def begin(work: Callable[[AgentLog], None]) -> Agent:
        agents.append(lock_agents.start(tmp_path / f"{len(agents)}.log", work))
        return agents[-1]

    yield begin
    for agent in agents:
        agent.send(signal.SIGCONT)
        agent.kill()


def granted(agent: Agent) -> RecordedCall:
    """Wait for the agent's first grant and return it."""
    until(lambda: bool(agent.calls()), "it has the lock", within_s=BEFORE_EXPIRY_S)
    return agent.calls()[0]


def lines(agent: Agent, what: str) -> list[str]:
    return [
        line["answer"] for line in agent.log_entries() if line["what"] == what and "answer" in line
    ]


@pytest.mark.cases(ci=1)
def test_holder_paused_past_its_lease_is_fenced_and_notices_the_loss(
    using: str,
    name: str,
    resource: FencedRow,
    start: Callable[[Callable[[AgentLog], None]], Agent],
) -> None:
    stopped = start(lock_agents.hold(using, name, ttl=TTL_S))
    former = granted(stopped)
    stopped.send(signal.SIGSTOP)
    present = start(lock_agents.hold(using, name, ttl=TTL_S))
    newer = granted(present)
    assert newer.token is not None
    assert former.token is not None
    assert newer.token > former.token

    present.send(signal.SIGUSR1)
    until(lambda: lines(present, "write") == ["ok"], "it has written")
    stopped.send(signal.SIGCONT)
    stopped.send(signal.SIGUSR1)
    stopped.wait()

    assert lines(stopped, "ensure_held") == ["lost"]
    assert lines(stopped, "write") == ["stale"]
    assert lines(stopped, "release") == ["lost"]
    assert resource.accepted() == [newer.token]


@pytest.mark.cases(ci=1)
def test_a_holder_that_was_killed_is_replaced_when_its_lease_ends(
    using: str, name: str, resource: FencedRow, start: Callable[[Callable[[AgentLog], None]], Agent]
) -> None:
    holder = start(lock_agents.hold(using, name, ttl=TTL_S))
    granted(holder)
    waiter = start(lock_agents.hold(using, name, ttl=TTL_S))
    until(lambda: len(lock(name, using=using).info().waiters) == 1, "it waits")
    holder.kill()

    granted(waiter)


@pytest.mark.cases(ci=1)
def test_killed_waiter_does_not_block_the_queue(
    using: str, name: str, resource: FencedRow, start: Callable[[Callable[[AgentLog], None]], Agent]
) -> None:
    """The next waiter is granted the lock as soon as the handover times out."""
    holder = start(lock_agents.hold(using, name, ttl=30))
    granted(holder)
    waiters = []
    for count in (1, 2):
        waiters.append(start(lock_agents.hold(using, name, ttl=TTL_S)))
        until(lambda count=count: len(lock(name, using=using).info().waiters) == count, "it waits")
    waiters[0].kill()
    holder.send(signal.SIGUSR1)
    holder.wait()

    granted(waiters[1])
    assert lines(holder, "release") == ["ok"]


@pytest.mark.cases(ci=1)
def test_history_with_paused_and_killed_processes_is_linearizable(
    using: str, name: str, resource: FencedRow, start: Callable[[Callable[[AgentLog], None]], Agent]
) -> None:
    chance = random.Random(secrets.randbits(32))
    ends_at = time.monotonic() + 10

    def contender() -> Agent:
        left = max(0.5, ends_at - time.monotonic())
        return start(lock_agents.contend(using, name, ttl=1.0, seconds=left))

    agents = [contender() for _ in range(4)]
    while time.monotonic() < ends_at:
        pass_time(chance.uniform(0.3, 1.2))
        agent = chance.choice(agents)
        if chance.random() < 0.4:
            agent.kill()
            agents.append(contender())
        elif not agent.ended:
            agent.send(signal.SIGSTOP)
            pass_time(chance.choice([0.1, 1.6]))
            agent.send(signal.SIGCONT)
    for agent in agents:
        agent.wait()

    history = [call for agent in agents for call in agent.calls()]
    grants = [call for call in history if call.what == "acquire" and call.answer == "ok"]
    assert len(grants) > 20
    assert len({call.token for call in grants}) == len(grants)
    assert resource.accepted() == sorted(resource.accepted())
    ends = {token: end for agent in agents for token, end in agent.ends().items()}
    verdict = check(with_expiries(history, ends), LockModel())
    assert isinstance(verdict, Linearizable), str(verdict)
