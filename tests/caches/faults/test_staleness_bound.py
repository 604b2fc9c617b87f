"""Local copies in several processes converge and never exceed their staleness bound."""

import os
import random
import signal
import uuid
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.caches.backends.write_notify import WriteNotifyCache
from coordination.caches.stores.redis.store import shard_of
from tests.support.caches.cache_agents import (
    SharedCacheSettings,
    read_work,
    read_write_work,
    start,
    write_work,
)
from tests.support.connections.own_redis import OwnRedis, own_redis  # noqa: F401
from tests.support.waiting import pass_time, until

KEYS = [f"key-{number}" for number in range(20)]
PROCESSES = 4
FILLS = 3_000


@pytest.fixture
def place() -> SharedCacheSettings:
    return SharedCacheSettings(
        f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/2", f"test-{uuid.uuid4().hex[:8]}"
    )


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("message_loss", [0.0, 0.02, 0.2])
def test_copies_converge_after_writes_stop(
    place: SharedCacheSettings, tmp_path: Path, message_loss: float, protocol: int
) -> None:
    shared = SharedCacheSettings(place.location, place.prefix, protocol, message_loss)

    work = read_write_work(shared, KEYS, seconds=1.5, processes=PROCESSES)
    agents = [start(tmp_path, n, work) for n in range(PROCESSES)]
    found = [pair for agent in agents for pair in agent.result()]

    assert len(found) == PROCESSES * len(KEYS)
    assert [pair for pair in found if pair[1] != pair[2]] == []
    assert all(pair[2] is not None for pair in found)


@pytest.fixture
def cache(place: SharedCacheSettings) -> Iterator[WriteNotifyCache]:
    opened = WriteNotifyCache(place.location, {"KEY_PREFIX": place.prefix, "OPTIONS": {}})
    yield opened
    opened.tiers.close()


@pytest.mark.guarantee(name="bounded-staleness")
def test_value_overwritten_in_flight_is_not_cached(
    cache: WriteNotifyCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    tiers, values, chance = cache.tiers, cache.tiers.values, random.Random(7)
    until(lambda: cache.get("nothing") or tiers.near.fresh_at > 0, "copies are kept")
    read, written = values.read, {}

    def read_then_overwrite(keys: Any, **given: Any) -> Any:
        found = read(keys, **given)
        version = values.write(keys[0], b"2", ttl_ms=60_000, send_value=chance.random() < 0.5)
        assert version is not None
        written[keys[0]] = version.number
        pass_time(chance.random() * 0.0005)
        return found

    monkeypatch.setattr(values, "read", read_then_overwrite)
    for number in range(FILLS):
        name = f"fill-{number}".encode()
        values.write(name, b"1", ttl_ms=60_000, send_value=False)
        tiers.fetch([name])

    def is_notified() -> bool:
        numbers = tiers.near.numbers
        return all(numbers[shard_of(name)] >= number for name, number in written.items())

    until(is_notified, "all was heard of")
    assert len(written) == FILLS
    assert [name for name, copy in tiers.near.copies.items() if copy.value != 2] == []


def test_no_read_exceeds_its_reported_bound(own_redis: OwnRedis, tmp_path: Path) -> None:  # noqa: F811
    """Messages are lost, one process is frozen, another is CPU-bound, and Redis restarts."""
    shared = SharedCacheSettings(own_redis.url, "bound", message_loss=0.02)
    seconds = 4.0
    writers = [start(tmp_path, n, write_work(shared, KEYS, seconds=seconds)) for n in range(2)]
    readers = [
        start(tmp_path, 10, read_work(shared, KEYS, seconds=seconds)),
        start(tmp_path, 11, read_work(shared, KEYS, seconds=seconds)),
        start(tmp_path, 12, read_work(shared, KEYS, seconds=seconds, busy=True)),
    ]
    pass_time(1.0)
    os.kill(readers[0].pid, signal.SIGSTOP)
    pass_time(0.7)
    os.kill(readers[0].pid, signal.SIGCONT)
    own_redis.kill()
    own_redis.start()

    acknowledged: dict[str, list[tuple[int, float]]] = defaultdict(list)
    for key, number, at in [record for writer in writers for record in writer.result()]:
        acknowledged[key].append((number, at))
    reads = [record for reader in readers for record in reader.result()]
    older = [
        (key, version, number)
        for key, version, newest_at, _ in reads
        for number, at in acknowledged[key]
        if number > version and at < newest_at
    ]
    assert older == []
    from_copies = [read for read in reads if read[3] > 0.001]
    assert len(from_copies) > 1_000
