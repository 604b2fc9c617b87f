"""In a large store, recent objects are compared in each round and old ones by a slow pass."""

import pytest

from coordination import counter, lock
from coordination.base.observer.guarantee_checks import slow_passes, store_comparer
from coordination.base.observer.guarantee_checks.comparisons import TimeBudget
from coordination.base.observer.losses.reports import Loss, LossKind, record_loss
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.records import Verdict, Violation
from coordination.connections.django_db import database
from coordination.counters.observe.store_comparison import CounterComparer
from coordination.counters.stores.backends import state_readers
from coordination.locks.observe.auditor import LockAuditor
from coordination.locks.observe.store_comparison import LockComparer
from dashboard.verdicts.evidence import comparison_facts
from tests.support.counters.counter_observing import an_auditor, observe, only
from tests.support.locks import observers as lock_observers
from tests.support.observing.observer_steps import run_sql

pytestmark = pytest.mark.django_db(transaction=True)

NAMES = "abcdefghijk"


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch, settings):
    only("database", settings)
    monkeypatch.setattr(slow_passes, "SMALL_STORE_NAMES", 4)
    monkeypatch.setattr(slow_passes, "BATCH_EVERY_S", 3_600)
    monkeypatch.setattr(store_comparer, "BATCH_NAMES", 2)
    monkeypatch.setattr(store_comparer, "RECENT_NAMES_MIN", 1)
    monkeypatch.setattr(store_comparer, "PAUSE_S", 0)
    monkeypatch.setattr(TimeBudget, "allows", lambda *_: True)


def restart_and_audit(passes=store_comparer.CATCH_UPS + 2):
    auditor = an_auditor(CounterComparer("default", state_readers()))
    for _ in range(passes):
        auditor.step()
    return Verdict.objects.get(name="counter_history")


@pytest.fixture
def old_counters():
    for name in NAMES:
        counter(name).add(1)
    observe()
    run_sql("UPDATE concord_counter_record SET changed_at = changed_at - interval '1 day'")
    assert restart_and_audit(2).state == "HOLDS"


def damage(*names):
    run_sql("UPDATE concord_counter SET value = 99 WHERE name = ANY(%s)", list(names))


def violated():
    return {key.split()[-1] for key in Violation.objects.values_list("gid", flat=True)}


def test_restarts_lose_neither_the_position_nor_a_suspicion(old_counters):
    damage("i")
    verdict = restart_and_audit()
    assert verdict.state == "HOLDS"
    facts = {str(fact["label"]): fact["text"] for fact in comparison_facts(verdict.evidence)[0]}
    assert facts["Older records compared since"] == "first pass in progress"

    for _ in range(3):
        make_due = "UPDATE concord_verdict SET evidence = jsonb_set(evidence, %s, '1')"
        run_sql(make_due, "{slow_passes,0,batch_at_s}")
        restart_and_audit(1)

    assert restart_and_audit().state == "VIOLATED"


def test_damage_to_a_recent_counter_shows_at_once_and_starts_a_full_round(old_counters):
    for name in "ghj":
        counter(name).add(1)
    observe()
    damage("g", "i")
    restart_and_audit()
    assert violated() == {"g"}

    assert restart_and_audit().evidence["slow_passes"]
    assert violated() == {"g", "i"}


def test_last_counter_to_change_is_compared_however_old(old_counters):
    damage("k")
    assert restart_and_audit().state == "VIOLATED"


def test_loss_of_a_store_starts_a_full_round(old_counters):
    damage("i")
    loss = Loss("database", LossKind.WENT_BACK, unproven=["counter_history"])
    database.run("default", record_loss(loss))
    assert restart_and_audit().state == "VIOLATED"


def test_held_lock_is_compared_however_old():
    lock("z", ttl=600, renew=False).acquire()
    for name in NAMES:
        with lock(name):
            pass
    lock_observers.observe()
    run_sql("UPDATE concord_lock_record SET changed_at = changed_at - interval '1 day'")
    auditor = LockAuditor("default", stores=[], comparer=LockComparer("default", []))
    for _ in range(2):
        auditor.step()
    assert Verdict.objects.get(name="mutual_exclusion").evidence["slow_passes"]

    run_sql("DELETE FROM concord_lock_claim")
    for _ in range(store_comparer.CATCH_UPS + 2):
        auditor.step()

    assert LossReport.objects.get().names == [["lock", "database lock z"]]
