"""Caches that report without delay, fault injection, and the auditor."""

from __future__ import annotations

import os
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from django.core.cache import caches
from pytest_django import Settings

from coordination.base.observer.records import Verdict
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.client import staleness_reporter
from coordination.caches.core.pubsub_messages import INVALIDATED, notification_prefix
from coordination.caches.observe.audited_caches import make_auditor
from coordination.caches.stores.redis.staleness_reports import ReportStore
from coordination.caches.stores.redis.store import shard_of
from tests.support.waiting import until


def entry(**params: Any) -> dict[str, Any]:
    """Return an entry of `CACHES` with a unique prefix."""
    return {
        "BACKEND": "coordination.caches.WriteNotifyCache",
        "LOCATION": f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/2",
        "KEY_PREFIX": f"test-{uuid.uuid4().hex[:12]}",
        # A generous bound, because notifications are slow on a busy machine.
        "OPTIONS": {"MAX_STALENESS": 5},
        **params,
    }


@pytest.fixture
def rates(settings: Settings, monkeypatch: pytest.MonkeyPatch) -> Iterator[CoherentCache]:
    """The project's only cache, with the alias `rates`."""
    monkeypatch.setattr(staleness_reporter, "INTERVAL_S", 0.02)
    monkeypatch.setattr(staleness_reporter, "PAUSE_FACTOR", 1)
    settings.CACHES = {"default": entry(), "rates": entry()}
    del settings.CACHES["default"]
    cache = caches["rates"]
    assert isinstance(cache, CoherentCache)
    yield cache
    cache.tiers.close()


@pytest.fixture
def sessions(settings: Settings) -> Iterator[WriteMigrateCache]:
    """The project's only cache, `sessions`. This process is a node, and the key `a` has a value."""
    settings.CACHES = {"sessions": entry(BACKEND="coordination.caches.WriteMigrateCache")}
    cache = caches["sessions"]
    assert isinstance(cache, WriteMigrateCache)
    cache.set("a", 1)
    until(lambda: cache.get("a") == 1 and cache.nodes() == [cache.node], "it is a node")
    yield cache
    cache.tiers.close()


def reports(cache: CoherentCache) -> dict[str, dict[str, Any]]:
    return ReportStore(cache.tiers.values).read()


def reported_total(cache: CoherentCache, field: str) -> int:
    """Return the sum of a report field over all processes."""
    return sum(each[field] for each in reports(cache).values())


def read_copies(cache: CoherentCache, key: str) -> None:
    """Read a key until a report shows new hits."""
    before = reported_total(cache, "hits")

    def is_reported() -> bool:
        cache.get(key)
        return reported_total(cache, "hits") > before

    until(is_reported, "a report")


def head(cache: CoherentCache, number: int, *, ago_s: float) -> bytes:
    seconds, micros = cache.tiers.values.store.call("TIME")
    at_us = int(seconds) * 1_000_000 + int(micros) - int(ago_s * 1e6)
    return b"%d %d %d" % (number, at_us // 1_000_000, at_us % 1_000_000)


def write_without_notification(cache: CoherentCache, key: str, *, ago_s: float = 2) -> None:
    """Simulate an earlier write whose notification was lost."""
    name = cache.name_of(key)
    number = int(cache.tiers.values.store.call("GET", _number(cache, name))) + 1
    value = head(cache, number, ago_s=ago_s) + b"\n1"
    cache.tiers.values.store.call(
        "SET", f"{cache.tiers.values.prefix}value:".encode() + name, value
    )


def notify_late(cache: CoherentCache, key: str, *, ago_s: float = 2) -> None:
    """Publish the notification of a write long after the write."""
    values, name = cache.tiers.values, cache.name_of(key)
    number = int(values.store.call("INCR", _number(cache, name)))
    begin = notification_prefix(INVALIDATED, shard_of(name), name, None)
    message = begin + head(cache, number, ago_s=ago_s) + b"\n" + name
    values.store.call("PUBLISH", values.channel, message)


def _number(cache: CoherentCache, name: bytes) -> str:
    return f"{cache.tiers.values.prefix}number:{shard_of(name)}"


def audit() -> Verdict:
    """Run one auditor pass and return the verdict."""
    make_auditor().step()
    return Verdict.objects.get(name="cache_staleness")
