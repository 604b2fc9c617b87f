"""Staleness tracking reports no false violations under faults."""

import os
import random
import signal
import time
from collections.abc import Callable
from pathlib import Path

from coordination.exceptions import CoordinationError
from tests.support.caches.cache_agents import SharedCacheSettings, start
from tests.support.connections.own_redis import OwnRedis, own_redis  # noqa: F401
from tests.support.waiting import pass_time

KEYS = [f"key-{number}" for number in range(10)]


def audited_work(place: SharedCacheSettings, *, seconds: float) -> Callable[[], dict[str, object]]:
    """Return a child process's workload: mostly reads, then a report of its staleness
    statistics.
    """

    def work() -> dict[str, object]:
        cache, rng = place.open(), random.Random(os.getpid())
        ends_at = time.monotonic() + seconds
        while time.monotonic() < ends_at:
            try:
                for key in KEYS:
                    cache.get(key)
                if rng.random() < 0.05:
                    cache.set(rng.choice(KEYS), time.monotonic())
            except CoordinationError:
                continue
        near = cache.tiers.near
        hits, _ = near.read_since(0)
        witnesses = [each.as_json() for each in near.staleness.violations]
        return {"hits": hits, "stale": near.staleness.stale, "witnesses": witnesses}

    return work


def test_lost_messages_freezes_and_restarts_cause_no_false_violation(
    own_redis: OwnRedis,  # noqa: F811
    tmp_path: Path,
) -> None:
    place = SharedCacheSettings(own_redis.url, "judged", message_loss=0.02)
    agents = [start(tmp_path, n, audited_work(place, seconds=4.0)) for n in range(3)]
    pass_time(1.0)
    os.kill(agents[0].pid, signal.SIGSTOP)
    pass_time(0.7)
    os.kill(agents[0].pid, signal.SIGCONT)
    own_redis.kill()
    own_redis.start()

    found = [agent.result() for agent in agents]

    assert [each["witnesses"] for each in found] == [[], [], []]
    assert sum(each["hits"] for each in found) > 1_000
    assert sum(each["stale"] for each in found) > 0, "there was something to judge"
