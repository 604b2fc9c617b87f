"""Importers, observers and auditors for a test's private Redis lock store."""

from __future__ import annotations

from typing import Any

import pytest
from pytest_django import Settings

from coordination import lock
from coordination.base.observer.observer import Observer
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.records import Verdict
from coordination.base.observer.tables import Event
from coordination.locks.observe.auditor import LockAuditor
from coordination.locks.observe.importer import LockImporter
from coordination.locks.observe.records import LockGrant, LockRecord
from coordination.locks.observe.store_comparison import LockComparer
from coordination.locks.observe.writer import LockProjection
from coordination.locks.stores.backends import event_sources
from tests.support.connections.own_redis import OwnRedis, as_only_store
from tests.support.observing.observer_steps import committer_of, fold, observer_of, whole_share


@pytest.fixture
def own(own_redis: OwnRedis, settings: Settings) -> OwnRedis:
    """Use a private Redis as the lock store, with database 1 as in the project's settings."""
    own_redis.url = own_redis.url.removesuffix("/0") + "/1"
    return as_only_store(own_redis, settings, FAILPOINTS=True)


def an_importer() -> LockImporter:
    return LockImporter(committer_of(LockProjection()), whole_share(), event_sources())


def an_observer() -> Observer:
    return observer_of(LockProjection())


def an_auditor() -> LockAuditor:
    sources = event_sources()
    comparer = LockComparer("default", sources, is_paced=False)
    return LockAuditor("default", stores=[each.alias for each in sources], comparer=comparer)


def observe() -> int:
    return fold(an_importer(), an_observer())


def audit() -> Verdict:
    drain(an_auditor().step)
    return Verdict.objects.get(name="mutual_exclusion")


def record(name: str, *, kind: str = "lock") -> LockRecord:
    return LockRecord.objects.get(kind=kind, name=name)


def kinds(name: str) -> list[str]:
    """Return the kinds of a lock's events in version order."""
    events = Event.objects.filter(object="lock", name=f"redis lock {name}").order_by("version")
    found = list(events.values_list("version", "kind"))
    first = found[0][0] if found else 1
    assert [version for version, _ in found] == list(range(first, first + len(found)))
    return [kind.removeprefix("lock.") for _, kind in found]


def records() -> list[dict[str, Any]]:
    return list(LockRecord.objects.order_by("key").values())


def grants() -> list[dict[str, Any]]:
    rows = LockGrant.objects.order_by("key", "token").values()
    return [{name: value for name, value in row.items() if name != "id"} for row in rows]


def use(name: str, times: int = 1, **options: Any) -> None:
    """Acquire and release a lock."""
    for _ in range(times):
        with lock(name, **options):
            pass
