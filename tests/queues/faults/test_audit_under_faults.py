"""The queue audit while clients are killed or stopped and the server is restarted."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.db import connections
from pytest_django import Settings

from config.servers import Servers
from coordination import queue
from coordination.base.observer.polling_loop import OUTAGE_ERRORS
from coordination.base.observer.records import Violation
from coordination.queues.observe.records import MessageRecord
from tests.support.connections.own_redis import OwnRedis
from tests.support.databases import ALIASES
from tests.support.queues.agents import Agent, AgentLog, consume, drain, produce, start
from tests.support.queues.consumption import one
from tests.support.queues.observation import (
    _django_db_helper,
    a_sampler,
    an_auditor,
    an_importer,
    an_observer,
    observe_and_audit,
    only,
    record,
)
from tests.support.waiting import pass_time

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

SECONDS = 5.0
VISIBILITY_S = 0.5


@pytest.fixture
def own(tmp_path: Path, settings: Settings) -> Iterator[OwnRedis]:
    """Start a Redis that persists every write before it replies."""
    server = OwnRedis(tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    store = {"BACKEND": "redis", "LOCATION": server.url, "OPTIONS": {"DEADLINE": 1}}
    only(settings, {"redis": store})
    try:
        yield server
    finally:
        server.kill()


@pytest.fixture
def redis_durable(own: OwnRedis) -> str:
    return "redis"


def _restart(request: pytest.FixtureRequest, servers: Servers, using: str) -> None:
    """Kill the store's server and start it again."""
    if using == "redis":
        own: OwnRedis = request.getfixturevalue("own")
        own.kill()
        own.start()
    else:
        servers.restart("postgresql")
        connections.close_all()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("store", "fault"),
    [
        *(("redis_durable", fault) for fault in ("kill", "stop", "restart")),
        *(("database_only", fault) for fault in ("kill", "stop", "restart")),
        ("sqlite_only", "kill"),
    ],
)
def test_balance_holds_under_client_and_server_faults(
    request: pytest.FixtureRequest, servers: Servers, tmp_path: Path, store: str, fault: str
) -> None:
    using: str = request.getfixturevalue(store)
    q = queue("work", visibility=VISIBILITY_S, max_attempts=1_000)
    first = q.publish("declared before forking")
    one(q).ack()
    agents = [
        start(tmp_path / f"agent-{number}", kind("work", using=using, seconds=SECONDS))
        for number, kind in enumerate((produce, consume) * 3)
    ]
    for victim in (agents[0], agents[1], agents[3]):
        _watch(SECONDS / 5)
        match fault:
            case "kill":
                victim.kill()
            case "stop":
                victim.send(signal.SIGSTOP)
                pass_time(2 * VISIBILITY_S)
                victim.send(signal.SIGCONT)
            case "restart":
                _restart(request, servers, using)
    for agent in agents:
        agent.wait()
    log = tmp_path / "drained"
    drain(q, AgentLog(log), wait=3 * VISIBILITY_S)
    verdict = observe_and_audit()
    a_sampler().step()

    assert not Violation.objects.exists()
    assert (verdict.state, verdict.reason, verdict.evidence["gaps"]) == ("HOLDS", "", 0)
    stats = q.stats()
    assert stats.totals is not None
    row = record("work")
    assert (row.published, row.acked, row.ready) == (stats.totals.published, row.published, 0)
    assert verdict.evidence["acked"] == row.acked
    # The batches are small enough for every message to get a history, and each history ends in an
    # ack.
    lives = MessageRecord.objects.filter(key=f"{using} work")
    assert set(lives.values_list("state", flat=True)) == {"acked"}
    told = [*agents, Agent(0, log, ended=True)]
    # A killed consumer may have acked its last message without logging it.
    known = {id_ for agent in told for word in ("took", "acked") for id_ in agent.logged(word)}
    assert set(lives.values_list("message", flat=True)) <= known | {first}


def _watch(seconds: float) -> None:
    """Import, observe, sample and audit for a while, asserting that there is no violation."""
    steps = [part.step for part in (an_importer(), an_observer(), a_sampler(), an_auditor())]
    ends_at = time.monotonic() + seconds
    while time.monotonic() < ends_at:
        for step in steps:
            try:
                step()
            except OUTAGE_ERRORS:
                connections.close_all()
        assert not Violation.objects.exists()
