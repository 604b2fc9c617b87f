"""The compact storage of op ids' results in Redis."""

from collections.abc import Iterable, Iterator

import pytest
import redis

from coordination.connections.redis.lua import SHARED_LUA
from tests.support.connections.own_redis import OwnRedis

PREFIX = "concord:{test}:"
HEADER = f"{PREFIX}results"
DAY_MS = 86_400_000
SCRIPT = """
local first_result, save_result = open_result(KEYS[1])
if ARGV[1] then save_result(ARGV[1], ARGV[2]) end
return first_result
"""


class ResultTable:
    """Calls `open_result` for the op ids of one shard."""

    def __init__(self, client: redis.Redis) -> None:
        self.client = client
        self._script = client.register_script(SHARED_LUA.source("op_id_results") + SCRIPT)

    def call(self, op_id: object, *save: str | int) -> bytes | None:
        return self._script([key_of(op_id)], save)

    def call_each(self, op_ids: Iterable[int], *, save: bool) -> list[bytes | None]:
        pipeline = self.client.pipeline(transaction=False)
        for op_id in op_ids:
            self._script([key_of(op_id)], (op_id, DAY_MS) if save else (), client=pipeline)
        return pipeline.execute()

    def buckets(self) -> list[bytes]:
        return self.client.keys(f"{HEADER}:*")

    def size(self) -> int:
        return sum(map(self.client.hlen, self.buckets()))

    def expire_all(self) -> None:
        for bucket in self.buckets():
            entries = self.client.hgetall(bucket)
            expired = {field: bytes(5) + entry[5:] for field, entry in entries.items()}
            self.client.hset(bucket, mapping=expired)


def key_of(op_id: object) -> str:
    return f"{PREFIX}answer:{op_id}"


def results_of(op_ids: Iterable[int]) -> list[bytes]:
    return [b"%d" % op_id for op_id in op_ids]


@pytest.fixture
def table(own_redis: OwnRedis) -> Iterator[ResultTable]:
    with redis.Redis.from_url(own_redis.url) as client:
        yield ResultTable(client)


def test_growing_table_keeps_every_result_in_compact_hashes_that_expire(table: ResultTable) -> None:
    op_ids = range(3_000)

    assert set(table.call_each(op_ids, save=True)) == {None}

    assert table.call_each(op_ids, save=False) == results_of(op_ids)
    assert table.size() == len(op_ids)
    assert 20 < len(table.buckets()) < 200
    for bucket in table.buckets():
        assert table.client.object("encoding", bucket) in (b"listpack", b"ziplist")
        assert DAY_MS - 600_000 < table.client.pttl(bucket) <= DAY_MS + 1_000


def test_expired_result_is_not_returned(table: ResultTable) -> None:
    table.call("a", "first", DAY_MS)
    table.expire_all()

    assert table.call("a", "second", DAY_MS) is None
    assert table.call("a") == b"second"


def test_table_shrinks_after_a_peak_and_keeps_the_live_results(table: ResultTable) -> None:
    table.call_each(range(3_000), save=True)
    peak = len(table.buckets())
    table.expire_all()
    live = range(3_000, 3_150)

    table.call_each(live, save=True)

    assert table.call_each(live, save=False) == results_of(live)
    assert len(table.buckets()) < peak
    assert table.size() < 3_000


def test_size_levels_off_under_steady_traffic(table: ResultTable) -> None:
    for day in range(5):
        table.expire_all()
        table.call_each(range(day * 500, (day + 1) * 500), save=True)

    assert table.size() < 750


def test_shorter_ttl_does_not_shorten_other_results(table: ResultTable) -> None:
    table.call("long", "kept", 2 * DAY_MS)
    table.call("short", "kept", DAY_MS)

    (bucket,) = table.buckets()
    assert table.client.pttl(bucket) > 1.9 * DAY_MS


@pytest.mark.parametrize(("result", "ttl_ms"), [("x" * 60, DAY_MS), ("brief", 60_000)])
def test_long_or_short_lived_result_has_its_own_key(
    table: ResultTable, result: str, ttl_ms: int
) -> None:
    table.call("a", "replaced", DAY_MS)
    table.call("a", result, ttl_ms)

    assert table.call("a") == result.encode()
    assert 0 < table.client.pttl(key_of("a")) <= ttl_ms
    assert table.buckets() == []


def test_result_of_the_first_release_is_returned_and_can_be_replaced(table: ResultTable) -> None:
    table.client.set(key_of("a"), "old", px=DAY_MS)

    assert table.call("a", "new", DAY_MS) == b"old"
    assert table.call("a") == b"new"
