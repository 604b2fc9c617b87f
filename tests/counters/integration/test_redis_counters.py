"""Counters in Redis when the reply, the server or its memory fails."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from pytest_django import Settings

from coordination import counter
from coordination.connections.redis.store import RedisStore
from coordination.counters.core.types import CounterChange, CounterOperation, CounterRules
from coordination.counters.stores.redis.store import (
    RedisCounter,
    RedisCounterStore,
    shard_of,
    shard_prefix,
)
from coordination.exceptions import (
    BoundExceeded,
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.connections.postgresql_proxy import PostgresProxy
from tests.support.counters.counter_operations import VERBS
from tests.support.deadlines import GENEROUS_S, SHORT_S, within

pytestmark = pytest.mark.cases(valkey=1)


@pytest.fixture
def use(settings: Settings) -> Callable[..., None]:
    """Configure a Redis server as the counter store."""

    def use(url: str, *, deadline_s: float = GENEROUS_S) -> None:
        store = {"BACKEND": "redis", "LOCATION": url, "OPTIONS": {"DEADLINE": deadline_s}}
        settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}

    return use


@pytest.fixture
def own(own_redis: OwnRedis, use: Callable[..., None]) -> OwnRedis:
    use(own_redis.url)
    # Load the scripts first, so that the dropped reply is not a NOSCRIPT error.
    counter("warm").set(counter("warm").add(1))
    counter.window("warm", per=60).add(1)
    return own_redis


@pytest.fixture
def proxy(own: OwnRedis, use: Callable[..., None]) -> Iterator[PostgresProxy]:
    """Put a proxy in front of the server, to drop replies after the server has applied the call."""
    with PostgresProxy(own.port) as proxy:
        use(f"redis://127.0.0.1:{proxy.port}/0")
        yield proxy
        use(own.url)


@pytest.mark.parametrize("verb", VERBS)
def test_change_with_a_lost_reply_is_applied_once(proxy: PostgresProxy, verb: str) -> None:
    call, answer, after = VERBS[verb]
    c = counter("a")
    c.set(10)
    c.get()

    proxy.lose_the_next_reply()
    assert call(c) == answer

    assert proxy.lost.is_set()
    assert c.read() == after
    assert len(c.history()) == after[1]


@pytest.mark.usefixtures("own")
def test_result_keys_of_similar_names_do_not_collide() -> None:
    short = "a"
    # These names share a store shard, so their keys have the same prefix.
    middle = next(part for part in map(str, range(999)) if shard_of(f"a:{part}") == shard_of(short))

    assert counter(short).add(1, op_id=f"{middle}:x") == 1
    assert counter(f"{short}:{middle}").add(1, op_id="x") == 1
    assert counter(f"{short}:{middle}").add(1) == 2


def test_a_hit_whose_reply_was_lost_is_counted_once(proxy: PostgresProxy) -> None:
    limit = counter.rate_limit("a", limit=2, per=3600)
    limit.hit()

    proxy.lose_the_next_reply()
    assert limit.hit().remaining == 0
    assert not limit.hit()


def cell_of(server: OwnRedis, name: str = "a", **rules: Any) -> tuple[RedisStore, RedisCounter]:
    store = RedisStore("raw", server.url)
    return store, RedisCounter(RedisCounterStore(store, node="test"), CounterRules(name, **rules))


def test_first_attempt_arriving_after_the_retry_is_ignored(own: OwnRedis) -> None:
    store, cell = cell_of(own)
    for change in (
        CounterChange(CounterOperation.ADD, "lost", 5),
        CounterChange(CounterOperation.SET, "lost-too", 7),
        CounterChange(CounterOperation.COMPARE_AND_SET, "lost-as-well", 8, 7),
    ):
        script = cell._script(change)
        # The retry arrives first, so the retry is the one that counts.
        told = script(*cell._script_arguments(change, is_retry=True))
        version = cell.read().version
        assert script(*cell._script_arguments(change)).split() == told.split()
        assert script(*cell._script_arguments(change, is_retry=True)).split() == told.split()
        assert cell.read().version == version
    store.close()


@pytest.mark.parametrize("step_s", [21, 3_600, -3_600])
def test_retry_counts_once_after_a_clock_jump(own: OwnRedis, step_s: int) -> None:
    store, cell = cell_of(own)
    earlier, lost, later = (
        CounterChange(CounterOperation.ADD, id_, 1) for id_ in ("earlier", "lost", "later")
    )
    for change in (earlier, lost, later):
        script = cell._script(change)
        told = script(*cell._script_arguments(change))
    with own.client() as client:
        stream = f"{shard_prefix(shard_of('a'))}events"
        entries = client.xrange(stream)
        client.delete(stream)
        for id_, fields in entries:
            moved = int(id_.partition("-")[0]) - step_s * 1_000_000
            client.xadd(stream, fields, id=f"{moved}-0")
    assert cell._parse_result(script(*cell._script_arguments(lost, is_retry=True))).value == 2
    assert cell._parse_result(told).value == cell.read().value == 3
    store.close()


def test_retry_searches_only_recent_events(own: OwnRedis) -> None:
    store, cell = cell_of(own)
    lost, repeated = (
        CounterChange(CounterOperation.ADD, "lost", 1),
        CounterChange(CounterOperation.ADD, "never", 1),
    )
    script = cell._script(lost)
    script(*cell._script_arguments(lost))
    with own.client() as client:
        stream = f"{shard_prefix(shard_of('a'))}events"
        ((id_, fields),) = client.xrange(stream)
        at = int(id_.partition("-")[0])
        client.delete(stream)
        # One change every 1.5 seconds, over a long period.
        adding = client.pipeline()
        for number in range(2_000, 0, -1):
            adding.xadd(stream, fields, id=f"{at - number * 1_500_000}-0")
        adding.execute()
        cell._parse_result(script(*cell._script_arguments(repeated, is_retry=True)))
        assert client.info("commandstats")["cmdstat_xrevrange"]["calls"] == 1
    assert cell.read().value == 2
    store.close()


def test_outcome_is_unknown_once_the_event_is_trimmed(own: OwnRedis) -> None:
    store, cell = cell_of(own)
    many = [CounterChange(CounterOperation.ADD, f"other-{number}", 1) for number in range(10_200)]
    for start in range(0, len(many), 200):  # One batch could exceed the deadline.
        cell.change_many(many[start : start + 200])
    lost = CounterChange(CounterOperation.ADD, "lost", 5)

    script = cell._script(lost)
    for again in (True, False):
        with pytest.raises(OutcomeUnknown):
            cell._parse_result(script(*cell._script_arguments(lost, is_retry=again)))
    assert cell.read() == (10_200, 10_200)
    store.close()


def test_calls_without_an_op_id_store_no_result(own: OwnRedis) -> None:
    with own.client() as client:
        before = set(client.scan_iter())
        c = counter("a", minimum=0)
        for _ in range(50):
            c.add(1)
        c.set(3)
        c.compare_and_set(3, 4)
        c.compare_and_set(3, 4)
        with pytest.raises(BoundExceeded):
            c.add(-50)

        made = {
            key.partition("}:")[2].partition(":")[0] for key in set(client.scan_iter()) - before
        }
        assert made <= {"value", "bounds", "events"}


def test_change_is_not_applied_if_its_event_fails(own: OwnRedis) -> None:
    c = counter("a")
    c.add(5)
    with own.client() as client:
        client.set(f"{shard_prefix(shard_of('a'))}events", "spoilt by a stranger")

    for call in (lambda: c.add(1), lambda: c.set(1)):
        with pytest.raises(CoordinationError, match="WRONGTYPE"):
            call()
    assert c.read() == (5, 1)


def test_add_many_is_one_script_with_an_event_for_each_amount(own: OwnRedis) -> None:
    c = counter("a", maximum=10)
    c.add_many([(1, "first")])
    with own.client() as client:
        client.config_resetstat()

        first, second, refused, third = c.add_many([(1, "first"), 2, 20, 3])

        calls = client.info("commandstats")
    assert (first, second, type(refused), third) == (1, 3, BoundExceeded, 6)
    assert calls["cmdstat_evalsha"]["calls"] == 1
    assert not any(name.startswith("cmdstat_xinfo") for name in calls)
    assert [each.after for each in c.history()] == [6, 3, 1]


def test_event_stream_is_trimmed(own: OwnRedis) -> None:
    c = counter("a")
    with own.client() as client:
        stream = f"{shard_prefix(shard_of('a'))}events"
        for _ in range(25):
            c.add_many([1] * 1_000)
        while client.xlen(stream) > 12_000:
            c.add_many([1] * 500)
            assert c.get() < 100_000

        assert client.xlen(stream) >= 10_000


@pytest.mark.parametrize("names", [1, 500])
def test_stored_result_is_small_and_expires(
    own: OwnRedis, use: Callable[..., None], names: int
) -> None:
    use(own.url, deadline_s=20)
    with own.client() as client:
        client.flushall()
        for name in range(names):
            counter(name).add_many([(1, f"{number:032x}") for number in range(1_000 // names)])
        results = [
            key for key in client.scan_iter() if ":value:" not in key and "events" not in key
        ]

        assert sum(client.memory_usage(key, 0) or 0 for key in results) < 60 * 1_000
        left_ms = [client.pttl(key) for key in results if not key.endswith(":results")]
        assert 86_000_000 < min(left_ms) <= max(left_ms) <= 86_401_000


def test_op_ids_of_the_first_release_are_honoured(own: OwnRedis) -> None:
    with own.client() as client:
        client.set(f"{shard_prefix(shard_of('a'))}answer:a five", "done 5 1 +5", px=86_400_000)

    assert counter("a").add(5, op_id="five") == 5
    with pytest.raises(InvalidArgument):
        counter("a").add(6, op_id="five")
    assert counter("a").read() == (0, 0)


def test_values_and_results_survive_a_restart(tmp_path: Path, use: Callable[..., None]) -> None:
    server = OwnRedis(tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    try:
        use(server.url)
        c = counter("a", minimum=0)
        c.add(5, op_id="five")
        with pytest.raises(BoundExceeded):
            c.add(-9, op_id="nine")
        server.kill()
        with pytest.raises(StoreUnavailable):
            c.add(1)
        server.start()

        assert c.add(5, op_id="five") == 5
        with pytest.raises(BoundExceeded):
            c.add(-9, op_id="nine")
        assert c.add(1) == 6
        assert [past.version for past in c.history()] == [2, 1]
    finally:
        server.kill()


@pytest.mark.alone
def test_a_frozen_server_is_an_error_within_the_deadline(own: OwnRedis) -> None:
    c, limit = counter("a"), counter.rate_limit("a", limit=5, per=60)
    c.get()
    with unresponsive(own):
        for call in (
            c.get,
            c.read,
            lambda: c.add(1),
            lambda: c.add_many([1, 2]),
            lambda: c.set(1),
            lambda: c.compare_and_set(0, 1),
            c.history,
            limit.hit,
        ):
            with within(SHORT_S):
                with pytest.raises((OutcomeUnknown, StoreUnavailable)):
                    call()


@pytest.mark.alone
async def test_a_frozen_server_is_an_error_for_asyncio_too(own: OwnRedis) -> None:
    c = counter("a")
    c.get()
    with unresponsive(own):
        with within(SHORT_S):
            with pytest.raises((OutcomeUnknown, StoreUnavailable)):
                await c.aadd(1)


def test_stream_ids_increase_after_the_clock_is_set_back(own: OwnRedis) -> None:
    c = counter("a")
    c.add(1)
    with own.client() as client:
        stream = f"{shard_prefix(shard_of('a'))}events"
        ahead = 2**52
        client.xadd(stream, {"e": client.xrevrange(stream)[0][1]["e"]}, id=f"{ahead}-0")
        c.add(1)
        c.set(9)

        ids = [int(entry[0].partition("-")[0]) for entry in client.xrange(stream)]
        assert ids[-2:] == [ahead + 1, ahead + 2]
    assert c.read() == (9, 3)
