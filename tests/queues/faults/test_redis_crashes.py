"""Redis queues while clients and the server are stopped, killed and restarted."""

import json
import os
import random
import signal
from collections import Counter
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from pytest_django import Settings

from coordination import queue
from coordination.exceptions import CoordinationError
from coordination.queues.api import Queue
from tests.support.connections.own_redis import OwnRedis
from tests.support.queues.agents import (
    Agent,
    AgentLog,
    all_acked_once,
    consume,
    drain,
    produce,
    run,
    start,
)
from tests.support.queues.consumption import balanced, drained, one
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.cases(newest="all", valkey="all")

SECONDS = 6.0
VISIBILITY_S = 0.5


@pytest.fixture
def own(tmp_path: Path, settings: Settings) -> Iterator[OwnRedis]:
    """Start a Redis that persists every write before it replies."""
    server = OwnRedis(tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    store = {"BACKEND": "redis", "LOCATION": server.url, "OPTIONS": {"DEADLINE": 1}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}
    try:
        yield server
    finally:
        server.kill()


def history(own: OwnRedis, name: str) -> list[tuple[str, Any]]:
    """Return the type and data of each event of a queue, asserting that none is missing."""
    found, versions = [], []
    with own.client() as client:
        for number in range(16):
            for _, fields in client.xrange(f"concord:{{queue-{number}}}:events"):
                what, of, _at, _node, _op, version, data = fields["e"].split("\n", 6)
                if of == name:
                    versions.append(int(version))
                    found.append((what, json.loads(data)))
    assert versions == list(range(1, len(versions) + 1))
    return found


def check(own: OwnRedis, q: Queue, agents: list[Agent]) -> None:
    """Assert that every message is accounted for, acked once, and not delivered after its ack."""
    balanced(q)
    stats = q.stats()
    assert stats.totals is not None
    assert (stats.held, stats.dead, stats.extra["messages"]) == (0, 0, 0), stats
    published = all_acked_once(history(own, q.name), agents, least=100)
    assert stats.totals.published == stats.totals.acked == published


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("fault", ["kill", "stop", "restart", "freeze"])
def test_no_message_is_lost_or_acked_twice(own: OwnRedis, tmp_path: Path, fault: str) -> None:
    name, chance, number = "work", random.Random(fault), count()
    q = queue(name, visibility=VISIBILITY_S, max_attempts=1_000)
    q.publish("declared before forking")
    one(q).ack()

    def begin(kind: Any) -> Agent:
        work = kind(name, using="redis", seconds=SECONDS)
        return start(tmp_path / f"agent-{next(number)}", work)

    running = [begin(kind) for kind in (produce, consume) * 3]
    agents = list(running)
    for _ in range(6):
        pass_time(SECONDS / 10)
        match fault:
            case "kill":
                victim = chance.choice(running)
                victim.kill()
                running.remove(victim)
                agents.append(begin(produce if victim is agents[0] else consume))
                running.append(agents[-1])
            case "stop":
                victim = chance.choice(running)
                victim.send(signal.SIGSTOP)
                pass_time(2 * VISIBILITY_S)
                victim.send(signal.SIGCONT)
            case "restart":
                own.kill()
                own.start()
            case "freeze":
                own.freeze()
                pass_time(0.5)
                own.thaw()
    for agent in agents:
        agent.wait()
    log = tmp_path / "drained"
    drain(q, AgentLog(log), wait=3 * VISIBILITY_S)
    check(own, q, [*agents, Agent(0, log, ended=True)])


@pytest.mark.parametrize(
    ("operation", "cut_in"), [("publish", b"HSET"), ("reserve", b"HSET"), ("reserve", b"EXEC")]
)
def test_script_that_a_crash_cut_in_the_log_is_never_applied_in_part(own, operation, cut_in):
    with own.client() as client:
        client.set("file", 1)  # Redis 7.0 takes a log with this line for a manifest.
    q = queue("work")
    confirmed = q.publish_many(range(20))
    if operation == "publish":
        q.publish_many(range(20))
    else:
        q.reserve(batch=20)
    own.kill()
    # SIGKILL ends a write() at a page boundary, which can be in the middle of any command.
    log = max(own.folder.rglob("appendonly*.aof"), key=lambda path: path.stat().st_size)
    os.truncate(log, log.read_bytes().rindex(cut_in) + 2)

    own.start()
    confirmed += q.publish_many(range(3))
    own.kill()
    own.start()

    assert [message.id for message in drained(q)] == confirmed
    balanced(q)


def test_poison_message_costs_other_messages_at_most_one_attempt(
    own: OwnRedis, tmp_path: Path
) -> None:
    q = queue("work", visibility=VISIBILITY_S, max_attempts=3)
    q.publish_many(["poison", *range(30)])
    agents: list[Agent] = []
    while q.stats().dead == 0:
        assert len(agents) < 10, "it goes on killing"
        agents.append(start(tmp_path / f"agent-{len(agents)}", run_until_killed()))
        until(lambda: ended(agents[-1]) or q.stats().dead == 1)
    if not agents[-1].ended:
        agents.append(agents.pop())
    else:
        agents.append(start(tmp_path / "last", run_until_killed()))
    until(lambda: q.stats().held == 0)
    agents[-1].send(signal.SIGTERM)
    assert agents[-1].wait() == 0
    (letter,) = queue("work.dlq").reserve()
    assert (letter.body, letter.source) == ("poison", "work")
    done = Counter(body for agent in agents for body in agent.logged("done"))
    assert set(done) == {str(n) for n in range(30)}
    begun = Counter(body for agent in agents for body in agent.logged("begun"))
    assert begun["poison"] == 3
    # Three other messages ran next to the poison message the first time, and none later.
    assert sum(times - 1 for body, times in begun.items() if body != "poison") <= 3
    balanced(q)


def run_until_killed() -> Any:
    return run("work", using="redis", killed_by="poison")


def ended(agent: Agent) -> bool:
    """Return whether the process has exited, without blocking."""
    state = Path(f"/proc/{agent.pid}/stat").read_text().rpartition(")")[2].split()[0]
    if state == "Z":
        agent.wait()
    return agent.ended


def test_consumer_killed_before_ack_loses_nothing(own: OwnRedis, tmp_path: Path) -> None:
    q = queue("work", visibility=VISIBILITY_S)
    ids = q.publish_many(range(5))

    def take(told: AgentLog) -> None:
        for message in queue("work").reserve(batch=5):
            told.line("took", message.id)
        signal.raise_signal(signal.SIGKILL)

    agent = start(tmp_path / "agent", take)
    assert agent.wait() == -signal.SIGKILL
    assert agent.logged("took") == ids
    again = []
    while len(again) < 5:
        again += q.reserve(wait=5)
    assert sorted(message.id for message in again) == sorted(ids)
    assert {message.attempts for message in again} == {2}
    try:
        q.ack(again)
    except CoordinationError:
        drain(q, AgentLog(tmp_path / "rest"), wait=1)
    balanced(q)
