"""No acknowledged write is lost when writers, flushers or the database die."""

import json
import os
import random
import signal
import time
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from django.db import connections

from coordination import failpoints
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import balance
from coordination.caches.client.write_back import flusher as flushing_module
from coordination.connections.django_db import lost_sessions
from tests.support.caches.write_back_agents import (
    KEYS,
    WriteBackAgent,
    acknowledged,
    flush_work,
    write_work,
)
from tests.support.connections.own_redis import OwnRedis
from tests.support.shop.fixtures import Open, row
from tests.support.shop.models import Product
from tests.support.transactions.crashes.outages import coordinator_closed
from tests.support.waiting import pass_time, until

SECONDS = float(os.environ.get("SOAK_MINUTES", "0")) * 60 or 4
STEPS = ["cache-flush.read", "cache-flush.commit.before", "cache-flush.commit.after"]
#: Logs every version of every row, in order.
LOG = """
CREATE TABLE shop_log (id bigserial PRIMARY KEY, product bigint, stock bigint);
CREATE FUNCTION shop_log() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN INSERT INTO shop_log (product, stock) VALUES (NEW.id, NEW.stock); RETURN NEW; END $$;
CREATE TRIGGER log AFTER INSERT OR UPDATE ON shop_product
FOR EACH ROW EXECUTE FUNCTION shop_log();
"""


@pytest.fixture
def logged(shop: None) -> Iterator[Callable[[], list[tuple[int, int]]]]:
    """A function that returns the log of row versions."""
    with connections["default"].cursor() as cursor:
        cursor.execute(LOG)

    def read() -> list[tuple[int, int]]:
        with connections["default"].cursor() as cursor:
            cursor.execute("SELECT product, stock FROM shop_log ORDER BY id")
            return cursor.fetchall()

    yield read
    with connections["default"].cursor() as cursor:
        cursor.execute("DROP TABLE shop_log; DROP FUNCTION shop_log CASCADE")


@pytest.fixture
def start() -> Iterator[Callable[[Callable[[], object]], WriteBackAgent]]:
    """Start child processes, and kill those still running at the end."""
    agents: list[WriteBackAgent] = []

    def begin(work: Callable[[], object]) -> WriteBackAgent:
        agents.append(WriteBackAgent(work))
        return agents[-1]

    yield begin
    for agent in agents:
        try:
            agent.end()
        except ProcessLookupError:
            continue


def assert_nothing_is_lost(cache: WriteBackCache, last: dict[int, int]) -> None:
    """Assert that each row has its last acknowledged value or a later one."""
    assert cache.flush(wait=60)
    there = dict(Product.objects.values_list("id", "stock"))
    assert {key: there.get(key, 0) for key in last if there.get(key, 0) < last[key]} == {}
    found = balance(cache)
    assert (found.journal, found.dead, found.missing) == (0, 0, 0)
    assert found.acknowledged == found.database


def test_no_acknowledged_write_is_lost_when_processes_are_killed(
    open_cache: Open,
    start: Callable[[Callable[[], object]], WriteBackAgent],
    logged: Callable[[], list[tuple[int, int]]],
    tmp_path: Path,
) -> None:
    cache, rng, log = open_cache(), random.Random(random.random()), tmp_path / "told"
    flushers = [start(flush_work(cache)) for _ in range(2)]
    writer, first = start(write_work(cache, log, first=0)), 0
    ends_at, outages = time.monotonic() + SECONDS, 0
    while time.monotonic() < ends_at:
        pass_time(rng.uniform(0.1, 0.3))
        victim = rng.randrange(4)
        if victim < 2:
            flushers[victim].end()
            flushers[victim] = start(flush_work(cache))
        elif victim == 2:
            writer.end()
            # The killed writer may have made one more, unacknowledged write.
            first = max(acknowledged(log).values(), default=first) + 10
            writer = start(write_work(cache, log, first=first))
        elif outages < SECONDS / 2:
            outages += 1
            with coordinator_closed():
                pass_time(rng.uniform(0.1, 0.5))
    writer.end()
    for flusher in flushers:
        flusher.end(signal.SIGTERM)

    last = acknowledged(log)
    assert len(last) > 1
    assert_nothing_is_lost(cache, last)
    for key in last:
        versions = [stock for product, stock in logged() if product == key]
        assert all(before <= after for before, after in pairwise(versions))


@pytest.mark.parametrize("step", STEPS)
def test_next_flusher_completes_the_batch_of_a_killed_one(
    open_cache: Open,
    die_at: Callable[[str, Callable[[], object]], None],
    logged: Callable[[], list[tuple[int, int]]],
    monkeypatch: pytest.MonkeyPatch,
    step: str,
) -> None:
    monkeypatch.setattr(flushing_module, "LEASE_MS", 500)
    cache = open_cache()
    cache.set_many({f"product:{number}": row(stock=number) for number in range(1, 9)})

    die_at(step, cache.flush)
    before = len(logged())
    assert_nothing_is_lost(cache, {number: number for number in range(1, 9)})

    assert before == (8 if step == "cache-flush.commit.after" else 0)
    # A committed batch is not written again.
    assert len(logged()) == 8


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("step", STEPS)
def test_flusher_frozen_past_its_lease_writes_nothing(
    open_cache: Open,
    start: Callable[[Callable[[], object]], WriteBackAgent],
    logged: Callable[[], list[tuple[int, int]]],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    step: str,
) -> None:
    monkeypatch.setattr(flushing_module, "LEASE_MS", 500)
    monkeypatch.setattr(lost_sessions, "SILENCE_MS", 2_000)
    cache = open_cache()
    cache.set("product:1", row(stock=1))
    (tmp_path / f"{step}.arm").write_text(
        json.dumps({"action": "kill", "signal": int(signal.SIGSTOP)})
    )

    def stopped() -> None:
        failpoints._directory = str(tmp_path)
        cache.flush()

    agent = start(stopped)
    until(lambda: agent.is_stopped, "it stops")
    cache.set("product:1", row(stock=2))
    assert cache.flush(wait=30)
    cache.set("product:1", row(stock=3))
    agent.send(signal.SIGCONT)
    os.waitpid(agent.pid, 0)

    assert_nothing_is_lost(cache, {1: 3})
    versions = [stock for _, stock in logged()]
    assert versions == sorted(versions)


def test_fsync_writes_survive_a_redis_crash(
    shop: None, start: Callable[[Callable[[], object]], WriteBackAgent], tmp_path: Path
) -> None:
    redis = OwnRedis(tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    options = {"SOURCE": "tests.support.shop.sources.Products", "DURABILITY": "fsync"}
    cache, log = WriteBackCache(redis.url, {"OPTIONS": options}), tmp_path / "told"
    try:
        writer = start(write_work(cache, log, first=0))
        until(lambda: len(acknowledged(log)) == KEYS, "much is written")
        redis.kill()
        writer.end()
        redis.start()

        assert_nothing_is_lost(cache, acknowledged(log))
    finally:
        cache.tiers.close()
        redis.kill()
