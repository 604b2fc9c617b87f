"""Fenced values in Redis: accepted and rejected writes, and server failures."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from pytest_django import Settings

from coordination import fenced_value, lock
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import (
    ConflictError,
    InvalidArgument,
    InvalidName,
    LockLost,
    NotSupportedByStore,
    OutcomeUnknown,
    StaleToken,
    StoreUnavailable,
)
from coordination.fencing.core.types import FencedReading, FencedWriteId
from coordination.fencing.stores.redis.store import RedisFencedValueStore, _shard
from coordination.models import UNFENCED
from tests.support.connections.own_redis import CuttingProxy, OwnRedis, unresponsive
from tests.support.deadlines import GENEROUS_S, SHORT_S, within
from tests.support.guarded.installing import _django_db_helper
from tests.support.locks.store_requests import held
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import pass_time

__all__ = ["_django_db_helper"]

# Rejected writes are recorded in the coordinator's database.
pytestmark = pytest.mark.django_db(transaction=True)

HUGE = 2**53 - 1


@pytest.fixture
def own(own_redis: OwnRedis, settings: Settings) -> OwnRedis:
    """Use a dedicated Redis server as this test's store."""
    redis = {
        "BACKEND": "redis",
        "LOCATION": own_redis.url,
        "OPTIONS": {"DEADLINE": GENEROUS_S},
    }
    database = {"BACKEND": "database", "USING": "default"}
    settings.COORDINATION = {
        "NODE": "test",
        "STORES": {"redis": redis, "database": database},
        "DEFAULT": "redis",
    }
    return own_redis


def events(own: OwnRedis) -> list[tuple[str, dict[str, str]]]:
    (stream,) = own.client().keys("*:events")
    return own.client().xrange(stream)


def test_a_value_and_its_token_are_kept(own: OwnRedis) -> None:
    value = fenced_value("a")
    assert value.read() == FencedReading(value=None, token=0)
    for token, content in ((5, {"x": [1, None]}), (5, "again"), (HUGE - 1, 0), (HUGE, False)):
        value.set(content, token=token)
        assert value.read() == FencedReading(value=content, token=token)
    with pytest.raises(StaleToken, match=f"token {HUGE}, .* {HUGE - 1} is stale") as told:
        value.set("late", token=HUGE - 1)
    assert value.get() is False
    assert (told.value.name, told.value.store, told.value.applied) == ("a", "redis", False)


@pytest.mark.guarantee(name="fencing")
def test_a_holder_paused_past_its_lease_is_refused_by_the_value(own: OwnRedis) -> None:
    first = held(lock("a", ttl=0.1, renew=False).acquire())
    fenced_value("a").set("first", token=first.token)
    with lock("a", wait=20) as later:
        fenced_value("a").set("later", token=later)

    with pytest.raises(LockLost):
        fenced_value("a").set("late", token=first)
    with pytest.raises(StaleToken):
        fenced_value("a").set("late", token=first.token)
    assert fenced_value("a").get() == "later"


def test_paused_lock_holder_cannot_write_after_it_resumes(
    own: OwnRedis,
) -> None:
    held_now, go_on = os.pipe(), os.pipe()

    def stopped() -> bool:
        grant = held(lock("a", ttl=0.5).acquire())
        fenced_value("a").set("first", token=grant.token)
        os.write(held_now[1], b"x")
        os.read(go_on[0], 1)  # the process is paused here, including its lease renewal
        refused = 0
        for token in (grant, grant.token):
            try:
                fenced_value("a").set("late", token=token)
            except LockLost, StaleToken:
                refused += 1
        return refused == 2

    child = fork(stopped)
    os.read(held_now[0], 1)
    os.kill(child, signal.SIGSTOP)
    try:
        with lock("a", wait=20) as grant:
            fenced_value("a").set("later", token=grant)
    finally:
        os.kill(child, signal.SIGCONT)
        os.write(go_on[1], b"x")

    assert succeeded(child)
    assert fenced_value("a").get() == "later"


@pytest.mark.parametrize("before", [None, 0])
@pytest.mark.parametrize("verb", ["set", "delete"])
def test_write_is_refused_after_a_late_write_of_the_previous_holder(own, before, verb):
    previous, current = fenced_value("a"), fenced_value("a")
    if before is not None:
        previous.set(before, token=5)
    assert current.get() == before
    previous.set(1, token=5)

    with pytest.raises(ConflictError, match="changed after it was read"):
        current.set(1, token=6) if verb == "set" else current.delete(token=6)
    assert current.read() == FencedReading(value=1, token=5)
    for count in (2, 3):
        current.set(count, token=6)


def test_read_under_a_lock_is_compared_although_the_value_is_looked_up_again(own):
    with lock("a") as grant, ThreadPoolExecutor(1) as other:
        fenced_value("a").get()
        other.submit(fenced_value("a").set, 1, token=grant.token - 1).result()
        other.submit(fenced_value("a").get).result()

        with pytest.raises(ConflictError):
            fenced_value("a").set(1, token=grant)
        for _ in range(2):
            fenced_value("a").set(fenced_value("a").get() + 1, token=grant)
        fenced_value("a").set(10, token=grant)


def test_holder_that_read_nothing_under_its_lock_replaces_the_value(own):
    value = fenced_value("a")
    value.get()
    with lock("a") as grant:
        for count in (1, 2):
            fenced_value("a").set("other", token=UNFENCED)
            value.set(count, token=grant)
    assert value.get() == 2


def test_claim_refuses_the_previous_holder_and_keeps_the_value(own):
    previous, current = fenced_value("a"), fenced_value("a")
    assert previous.claim(5) is None
    (key,) = own.client().keys("*:value:a")
    assert own.client().pttl(key) > 0
    previous.set(1, token=5)

    assert current.claim(6) == 1
    for late in (lambda: previous.set(2, token=5), lambda: previous.claim(5)):
        with pytest.raises(StaleToken):
            late()
    assert own.client().pttl(key) == -1
    current.set(2, token=6)


def test_a_deleted_value_does_not_come_back(own: OwnRedis) -> None:
    value = fenced_value("a")
    value.set("x", token=5)
    with pytest.raises(StaleToken):
        value.delete(token=4)
    value.delete(token=7)

    assert value.read() == FencedReading(value=None, token=7)
    with pytest.raises(StaleToken):
        value.set("late", token=6)
    (key,) = own.client().keys("*:value:a")
    assert own.client().pttl(key) > 6 * 24 * 3_600_000
    value.set("new", token=8)
    assert own.client().pttl(key) == -1


def test_unfenced_write_keeps_the_stored_token(own: OwnRedis) -> None:
    value = fenced_value("a")
    value.set("x", token=5)
    value.set("y", token=UNFENCED)

    assert value.read() == FencedReading(value="y", token=5)
    value.delete(token=UNFENCED)
    assert value.read() == FencedReading(value=None, token=5)


def test_repeated_op_id_gets_the_first_result(own: OwnRedis) -> None:
    value = fenced_value("a")
    value.set("first", token=5, op_id="op-1")
    value.set("second", token=6)
    value.set("first", token=5, op_id="op-1")
    with pytest.raises(StaleToken):
        value.set("late", token=5, op_id="op-2")
    value.delete(token=UNFENCED)
    with pytest.raises(StaleToken):
        value.set("late", token=5, op_id="op-2")

    assert value.get() is None
    (kept,) = own.client().keys("*:results:*")
    assert own.client().pttl(kept) > 23 * 3_600_000


def test_result_keys_of_similar_names_do_not_collide(own: OwnRedis) -> None:
    # These names share a shard, and would have the same key without a separator.
    one, other = "a", next(name for name in (f"a:{n}" for n in range(999)) if _near(name, "a"))
    op_id = other.removeprefix("a:")
    fenced_value(one).set("one", token=5, op_id=f"{op_id}:x")
    fenced_value(other).set("other", token=5, op_id="x")

    assert fenced_value(other).get() == "other"


def _near(name: str, other: str) -> bool:
    return _shard(name) == _shard(other)


def test_a_write_whose_reply_was_lost_is_not_written_twice(own: OwnRedis) -> None:
    call = FencedWriteId(id="call", result_ttl_ms=10_000)
    fenced_value("other").set("x", token=1)  # loads the script, so the dropped reply is the write's
    with CuttingProxy(own.port, cut_after=0) as proxy:
        cut = RedisFencedValueStore(RedisStore("cut", proxy.url), node="test")
        with pytest.raises((OutcomeUnknown, StoreUnavailable)):
            cut.write("a", '"x"', fence=5, call=call)
    fenced_value("a").set("y", token=6)

    direct = RedisFencedValueStore(RedisStore("direct", own.url), node="test")
    assert not direct.write("a", '"x"', fence=5, call=call).refused
    assert fenced_value("a").get() == "y"


def test_every_change_leaves_an_event_and_none_is_missing(own: OwnRedis) -> None:
    value = fenced_value("a")
    value.set("x", token=5)
    with pytest.raises(StaleToken):
        value.set("y", token=4)
    value.delete(token=6)

    found = events(own)
    assert [position for position, _ in found] == ["1-0", "2-0", "3-0"]
    assert [(event["kind"], event["token"]) for _, event in found] == [
        ("fenced.set", "5"),
        ("fenced.refused", "4"),
        ("fenced.deleted", "6"),
    ]


def test_concurrent_writers_never_lower_the_token(own: OwnRedis) -> None:
    def write(token: int) -> bool:
        try:
            fenced_value("a").set(token, token=token)
        except StaleToken:
            return False
        return True

    tokens = [*range(1, 60, 2), *range(60, 0, -2)]
    with ThreadPoolExecutor(6) as threads:
        written = list(threads.map(write, tokens))

    assert written[tokens.index(60)]
    assert fenced_value("a").read() == FencedReading(value=60, token=60)
    order = [int(event["token"]) for _, event in events(own) if event["kind"] == "fenced.set"]
    assert order == sorted(order)


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("verb", ["read", "set", "delete"])
def test_a_frozen_server_is_an_error_within_the_deadline(own: OwnRedis, verb: str) -> None:
    value = fenced_value("a")
    calls = {
        "read": value.read,
        "set": lambda: value.set(1, token=1),
        "delete": lambda: value.delete(token=1),
    }
    with unresponsive(own):
        with within(SHORT_S):
            with pytest.raises((OutcomeUnknown, StoreUnavailable)):
                calls[verb]()


@pytest.mark.parametrize(
    ("value", "options", "match"),
    [
        (1, {}, "needs a token"),
        (1, {"token": -1}, "from 1 to 2"),
        (1, {"token": "7"}, "not '7'"),
        (None, {"token": 1}, r"call delete\(\)"),
        (object(), {"token": 1}, "JSON cannot carry"),
        (2**53, {"token": 1}, "beyond"),
        ("x" * 300_000, {"token": 1}, "limit is 262144"),
        (1, {"token": 1, "op_id": "a "}, "op_id"),
    ],
)
def test_bad_input_is_refused_before_anything_is_sent(
    own: OwnRedis, value: Any, options: dict[str, Any], match: str
) -> None:
    own.kill()
    with pytest.raises((InvalidArgument, InvalidName), match=match):
        fenced_value("a").set(value, **options)
    own.start()


def test_invalid_store_or_name_is_rejected(own: OwnRedis) -> None:
    with pytest.raises(NotSupportedByStore, match="FencedModel"):
        fenced_value("a", using="database")
    with pytest.raises(InvalidName, match="fenced value's name"):
        fenced_value("a ")
    with pytest.raises(InvalidArgument, match="Did you mean 'redis'"):
        fenced_value("a", using="reddis")


def test_a_lost_grant_is_refused_before_anything_is_sent(own: OwnRedis) -> None:
    grant = held(lock("a", ttl=0.05, renew=False).acquire())
    pass_time(0.06)
    own.kill()
    with pytest.raises(LockLost):
        fenced_value("a").set(1, token=grant)
    own.start()


def test_name_and_op_id_with_spaces_are_kept_apart(own):
    # Enough names that several share a Redis shard with the name "7".
    for number in range(40):
        fenced_value(f"7 {number}").set("other", token=1, op_id=1)
        fenced_value(7).set(number, token=1, op_id=f"{number} 1")
        assert fenced_value("7").get() == number
