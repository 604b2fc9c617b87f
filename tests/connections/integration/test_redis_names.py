"""Optimistic values in Redis: server failures and the event history."""

from contextlib import ExitStack

import pytest

from coordination import optimistic
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import ConflictError, OutcomeUnknown, StoreUnavailable
from coordination.versions.core.types import ABSENT
from coordination.versions.stores.redis.store import RedisVersions
from tests.support.connections.own_redis import CuttingProxy, OwnRedis, own, unresponsive
from tests.support.deadlines import SHORT_S, within
from tests.support.runtime.forked_child import fork, succeeded

__all__ = ["own"]


def write(name: str, value: object) -> None:
    optimistic.run(lambda a: a.set(value), name, retries=1000)


def read(name: str) -> tuple[object, int]:
    return optimistic.run(lambda a: (a.value, a.version), name)


def events(own: OwnRedis) -> list[tuple[str, dict[str, str]]]:
    (stream,) = own.client().keys("*:events")
    return own.client().xrange(stream)


def test_a_write_whose_reply_was_lost_is_not_mistaken_for_a_conflict(own: OwnRedis) -> None:
    write("other", 1)  # load the script first, so that the write is the reply that is lost
    with CuttingProxy(own.port, cut_after=0) as proxy:
        cut = RedisVersions(RedisStore("cut", proxy.url), node="test")
        with pytest.raises((OutcomeUnknown, StoreUnavailable)):
            cut.write("a", ABSENT, '"mine"', call="call")
    assert read("a") == ("mine", 1)

    direct = RedisVersions(RedisStore("direct", own.url), node="test")
    assert direct.write("a", ABSENT, '"mine"', call="call")
    assert not direct.write("a", ABSENT, '"late"', call="another")
    assert read("a") == ("mine", 1)


def test_a_server_that_freezes_and_thaws_within_the_deadline_applies_once(own: OwnRedis) -> None:
    for attempt in optimistic("a"):
        with attempt as a:
            a.set((a.value or 0) + 1)
            own.freeze()
            own.thaw()
    assert read("a") == (1, 1)


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("moment", ["read", "write", "verify"])
def test_a_frozen_server_is_an_error_within_the_deadline(own: OwnRedis, moment: str) -> None:
    with ExitStack() as outage, pytest.raises((OutcomeUnknown, StoreUnavailable)):

        def freeze() -> None:
            outage.enter_context(unresponsive(own))
            outage.enter_context(within(SHORT_S))

        if moment == "read":
            freeze()
        for attempt in optimistic("a"):
            with attempt as a:
                if moment == "write":
                    a.set(1)
                freeze()


def test_version_reused_after_data_loss_is_a_conflict(own: OwnRedis) -> None:
    """A Redis that has lost its data starts again at version 1."""
    write("a", "before")
    reads = []
    for attempt in optimistic("a"):
        with attempt as a:
            reads.append((a.value, a.version))
            if len(reads) == 1:
                own.client().flushall()
                own_write("a", "after")
            a.set("mine")

    assert reads == [("before", 1), ("after", 1)]
    assert read("a") == ("mine", 2)


def own_write(name: str, value: str) -> None:
    store = optimistic(name)._versions
    assert store.write(name, store.read(name), f'"{value}"', call=f"call-{value}")


def test_every_change_leaves_an_event_and_none_is_missing(own: OwnRedis) -> None:
    write("a", 1)
    with pytest.raises(ConflictError):
        for attempt in optimistic("a", retries=0):
            with attempt as a:
                own_write("a", "theirs")
                a.set(2)

    found = events(own)
    assert [position for position, _ in found] == ["1-0", "2-0", "3-0"]
    assert [(event["kind"], event["version"]) for _, event in found] == [
        ("optimistic.set", "1"),
        ("optimistic.set", "2"),
        ("optimistic.conflicted", "2"),
    ]


def test_processes_that_increment_together_end_with_the_exact_sum(own: OwnRedis) -> None:
    def increment() -> bool:
        for _ in range(25):
            optimistic.run(lambda a: a.set((a.value or 0) + 1), "a", retries=10_000)
        return True

    children = [fork(increment) for _ in range(4)]
    assert [succeeded(child) for child in children] == [True] * 4
    assert read("a") == (100, 100)


def test_only_the_value_and_its_events_persist(own: OwnRedis) -> None:
    write("a", 1)
    key_types = {key.split(":")[2] for key in own.client().keys("*")}
    assert key_types == {"value", "answer", "position", "events"}
    assert all(own.client().pttl(key) > 0 for key in own.client().keys("*:answer:*"))
