"""`ON_STALE` decides what a read does when no copy is fresh."""

import pytest

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.core.types import NEVER
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from tests.support.caches.backends import Make, is_copied
from tests.support.connections.own_redis import OwnRedis
from tests.support.waiting import BEFORE_EXPIRY_S, until


def copied(cache: CoherentCache) -> None:
    """Write a value and wait for a fresh local copy of it."""
    # On a busy machine, even a running server can miss the short deadline of these tests.
    until(
        lambda: cache.set("key", 1) or until(lambda: is_copied(cache, "key"), "there is a copy"),
        retry_on=(StoreUnavailable, OutcomeUnknown),
    )


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("end", ["freeze", "kill"])
def test_serve_returns_the_stale_copy_while_redis_is_down(
    make: Make, own_redis: OwnRedis, end: str
) -> None:
    cache = make(at=own_redis.url, options={"ON_STALE": "serve", "DEADLINE": 0.3})
    copied(cache)
    own_redis.freeze() if end == "freeze" else own_redis.process.kill()

    def is_noticed() -> bool:
        assert cache.get("key") == 1
        return cache.tiers.near.fresh_at == NEVER

    until(is_noticed, "the connection is given up")
    assert cache.get("key") == 1
    with pytest.raises(StoreUnavailable):
        cache.get("another")


@pytest.mark.cases(ci=1)
def test_outage_is_detected_when_readers_find_no_idle_connection(
    make: Make, own_redis: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a timeout has closed the last idle connection, only the listener can send a probe."""
    cache = make(at=own_redis.url, options={"ON_STALE": "serve", "DEADLINE": 0.3})
    copied(cache)
    listener = cache.tiers.listener
    monkeypatch.setattr(type(cache.tiers.values), "send_probe_nowait", lambda *_: False)
    until(lambda: not listener.is_probe_overdue(0), "every probe is answered")
    own_redis.freeze()

    def is_detected() -> bool:
        assert cache.get("key") == 1
        return cache.tiers.near.fresh_at == NEVER

    until(is_detected, "the outage is detected", within_s=BEFORE_EXPIRY_S)
