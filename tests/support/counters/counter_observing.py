"""Counter importers, observers and auditors for a test's own Redis."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from django.conf import settings as django_settings
from django.db import connections
from pytest_django import Settings

from coordination import counter
from coordination.base.observer.guarantee_checks.store_comparer import CATCH_UPS
from coordination.base.observer.observer import Observer
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.records import Verdict
from coordination.base.observer.tables import Event
from coordination.counters.observe.auditor import CounterAuditor
from coordination.counters.observe.importer import CounterImporter
from coordination.counters.observe.records import CounterRecord
from coordination.counters.observe.store_comparison import CounterComparer
from coordination.counters.observe.writer import CounterProjection
from coordination.counters.stores.backends import event_sources, state_readers
from tests.support.connections.own_redis import OwnRedis
from tests.support.deadlines import GENEROUS_S
from tests.support.observing.observer_steps import committer_of, fold, observer_of, whole_share

RECORDS = (
    "concord_counter_record",
    "concord_counter_watch",
    "concord_verdict",
    "concord_loss",
    "concord_violation",
    "concord_event WHERE object = 'counter'",
)
CURSORS = ("concord_cursor",)


def clear(*tables: str) -> None:
    with connections["default"].cursor() as cursor:
        for table in tables:
            cursor.execute(f"DELETE FROM {table}")


@pytest.fixture(autouse=True)
def _nothing_observed_yet(transactional_db: None) -> Iterator[None]:
    clear(*RECORDS, *CURSORS)
    yield
    clear(*RECORDS, *CURSORS)


@pytest.fixture
def own(own_redis: OwnRedis, settings: Settings) -> OwnRedis:
    """Use database 1 of a dedicated Redis server as the counter store, as the project does."""
    own_redis.url = own_redis.url.removesuffix("/0") + "/1"
    settings.COORDINATION = {
        "NODE": "test",
        "FAILPOINTS": True,
        "STORES": {
            "redis": {
                "BACKEND": "redis",
                "LOCATION": own_redis.url,
                "OPTIONS": {"DEADLINE": GENEROUS_S},
            },
            "database": {"BACKEND": "database", "USING": "default"},
        },
        "DEFAULT": "redis",
    }
    return own_redis


def only(alias: str, settings: Settings) -> None:
    """Configure this store as the only one."""
    stores = django_settings.COORDINATION["STORES"]
    settings.COORDINATION = {"NODE": "test", "STORES": {alias: stores[alias]}, "DEFAULT": alias}


def an_importer() -> CounterImporter:
    return CounterImporter(committer_of(CounterProjection()), whole_share(), event_sources())


def an_observer() -> Observer:
    return observer_of(CounterProjection())


def comparing() -> CounterComparer:
    """Return a comparer that reads the stores on every pass."""
    return CounterComparer("default", state_readers(), is_paced=False)


def an_auditor(asking: CounterComparer | None = None) -> CounterAuditor:
    aliases = [source.alias for source in event_sources()]
    return CounterAuditor("default", stores=aliases, comparer=asking or comparing())


def observe() -> int:
    return fold(an_importer(), an_observer())


def audit(asking: CounterComparer | None = None) -> Verdict:
    drain(an_auditor(asking).step)
    return Verdict.objects.get(name="counter_history")


def judged(asking: CounterComparer | None = None) -> Verdict:
    observe()
    return audit(asking)


def confirmed(asking: CounterComparer | None = None) -> Verdict:
    """Observe and audit as often as it takes to report a difference from a store."""
    asking = asking or comparing()
    return [judged(asking) for _ in range(CATCH_UPS + 2)][-1]


def record(name: str, *, store: str = "redis", shard: int = 0) -> CounterRecord:
    return CounterRecord.objects.get(store=store, name=name, shard=shard)


def events(name: str, *, store: str = "redis") -> list[tuple[str, dict[str, Any]]]:
    """Return the kind and data of a counter's events, in version order."""
    found = Event.objects.filter(object="counter", name=f"{store} {name}").order_by("version")
    rows = list(found.values_list("version", "kind", "data"))
    first = rows[0][0] if rows else 1
    assert [version for version, _, _ in rows] == list(range(first, first + len(rows)))
    return [(kind.removeprefix("counter."), data) for _, kind, data in rows]


def covered(name: str, *, store: str = "redis") -> list[int]:
    """Return the store's versions that a counter's events cover."""
    return [
        version
        for kind, data in events(name, store=store)
        if kind != "resynced"
        for version in range(data.get("first", data["v"]), data["v"] + 1)
    ]


def records() -> list[dict[str, Any]]:
    return list(CounterRecord.objects.order_by("key").values())


def count(name: str, *amounts: int, **options: Any) -> int:
    """Add each of the amounts to the counter, and return its final value."""
    value = 0
    for amount in amounts:
        value = counter(name, **options).add(amount)
    return value
