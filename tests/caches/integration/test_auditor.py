"""The cache staleness verdict holds only with evidence, and detects every injected fault."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import redirect_stdout
from io import StringIO

import pytest
from django.core.management import call_command
from pytest_django import Settings

from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.records import Verdict, Violation
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.observe.audited_caches import make_auditor
from coordination.caches.observe.records import CacheBucket, CacheRecord
from tests.support.caches import audit as support_audit
from tests.support.caches.audit import (
    audit,
    entry,
    notify_late,
    read_copies,
    reported_total,
    write_without_notification,
)
from tests.support.waiting import until

rates = support_audit.rates

pytestmark = pytest.mark.django_db(transaction=True)


def verify() -> tuple[int, dict[str, object]]:
    said = StringIO()
    with redirect_stdout(said), pytest.raises(SystemExit) as ended:
        call_command("concord", "verify", "--json")
    return int(str(ended.value.code)), json.loads(said.getvalue())["caches"]


def test_verdict_holds_with_evidence_once_copies_are_read(rates: CoherentCache) -> None:
    verdict = audit()
    assert (verdict.state, verdict.reason) == ("UNPROVEN", "no copy has been read yet")
    rates.set("eur", 1.08)
    read_copies(rates, "eur")
    verdict = audit()
    assert (verdict.state, verdict.reason) == ("HOLDS", "")
    assert verdict.checked > 0
    assert verdict.evidence["above_their_bound"] == 0
    record = CacheRecord.objects.get()
    assert (record.key, record.policy, record.max_staleness_ms) == ("rates", "write-notify", 5_000)
    assert record.hits == verdict.checked == sum(b.hits for b in CacheBucket.objects.all())
    assert len(record.processes) == 1


def test_concurrent_auditors_count_each_read_once(rates: CoherentCache) -> None:
    rates.set("eur", 1.08)
    read_copies(rates, "eur")
    first, second = make_auditor(), make_auditor()
    first._read = interrupted(first._read, second.step)  # type: ignore[method-assign]
    with pytest.raises(CursorMoved):
        first.step()
    first = make_auditor()
    first.step()
    until(
        lambda: not rates.get("x") and audit().checked == reported_total(rates, "hits"),
        "all is told",
    )


def interrupted(read: Callable[..., object], by: Callable[[], object]) -> Callable[..., object]:
    def both(saved: object) -> object:
        found = read(saved)
        by()
        return found

    return both


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("plant", "sentence"),
    [(notify_late, "arrived too late"), (write_without_notification, "never arrived")],
)
def test_read_past_its_bound_violates_the_verdict_with_evidence(
    rates: CoherentCache, plant: Callable[[CoherentCache, str], None], sentence: str
) -> None:
    rates.set("eur", 1.08)
    read_copies(rates, "eur")
    assert audit().state == "HOLDS"
    plant(rates, "eur")

    def is_red() -> bool:
        rates.get("eur")
        return audit().state == "VIOLATED"

    until(is_red, "the verdict is red")
    violation = Violation.objects.get()
    assert sentence in violation.sentence
    assert violation.gid == "rates"
    assert violation.evidence["key"] == rates.name_of("eur").decode()
    assert violation.evidence["newest"] > violation.evidence["read"]
    assert CacheRecord.objects.get().disputed == violation.sentence
    code, report = verify()
    assert (code, report["above"]) == (1, 1)
    acknowledge([violation.pk], actor="ada", reason="planted by a test of ours")
    assert audit().state != "VIOLATED"
    assert CacheRecord.objects.get().disputed == ""


def test_unreachable_redis_makes_the_verdict_unproven(
    rates: CoherentCache, settings: Settings
) -> None:
    rates.set("eur", 1.08)
    read_copies(rates, "eur")
    assert audit().state == "HOLDS"
    away = entry(LOCATION="redis://127.0.0.1:1/2")
    settings.CACHES = {**settings.CACHES, "away": away}
    verdict = audit()
    assert verdict.state == "UNPROVEN"
    assert verdict.reason == "the Redis of cache away is unreachable"


def test_project_without_concord_caches_has_no_verdict(settings: Settings) -> None:
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
    make_auditor().step()
    assert not Verdict.objects.filter(name="cache_staleness").exists()
