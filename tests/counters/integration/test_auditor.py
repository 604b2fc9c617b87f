"""The counter verdict holds only with evidence, and is violated by every injected fault."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from io import StringIO

import pytest
from django.core.management import call_command

from coordination import counter
from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.guarantee_checks.comparisons import TimeBudget
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.records import Verdict, Violation
from coordination.base.observer.tables import Cursor
from coordination.counters.observe.checker import CounterViolationKind
from coordination.counters.observe.records import CounterWatch
from coordination.counters.observe.writer import CounterProjection
from coordination.counters.stores.redis.store import shard_of, shard_prefix
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.counters.counter_observing import (
    an_auditor,
    an_importer,
    an_observer,
    audit,
    comparing,
    confirmed,
    count,
    judged,
    observe,
    record,
)
from tests.support.observing.observer_steps import add_overdue_row, run_sql
from tests.support.threads import at_once

pytestmark = pytest.mark.django_db(transaction=True)


def age(what: str, by: str) -> None:
    """Move a timestamp in the verdict's evidence into the past."""
    run_sql(
        "UPDATE concord_verdict SET evidence = evidence || jsonb_build_object("
        "%s::text, to_jsonb(clock_timestamp() - %s::interval))",
        what,
        by,
    )


def acknowledge_losses() -> None:
    run_sql("UPDATE concord_loss SET acknowledged_at = now()")


def value_key(name: str) -> str:
    return f"{shard_prefix(shard_of(name))}value:{name}"


def test_verdict_holds_with_evidence(own: OwnRedis) -> None:
    stock = counter("stock", initial=10, minimum=0)
    stock.add(-3, op_id="one")
    stock.add(-3, op_id="one")
    assert stock.compare_and_set(7, 5)
    assert not stock.compare_and_set(7, 6)
    stock.reset()
    count("a", *[1] * 50)
    stock.adjust(2, actor="ada", reason="two came back")
    asking = comparing()
    first, second = judged(asking), audit(asking)

    assert (first.state, first.reason, first.checked) == ("HOLDS", "", 54)
    assert (first.evidence["changes"], first.evidence["op_ids"]) == (54, 54)
    assert (first.evidence["by_hand"], first.evidence["gaps"]) == (1, 0)
    assert second.checked == 54
    assert second.evidence["comparisons"][0]["names"] == 2
    assert second.checked_at > first.checked_at
    watch = CounterWatch.objects.get(key="redis stock").state
    assert (watch["base"], watch["sum"], watch["value"], watch["writes"]) == (10, 2, 12, 4)


def test_verdict_is_unproven_without_any_change(own: OwnRedis) -> None:
    verdict = judged()
    assert (verdict.state, verdict.reason) == (
        "UNPROVEN",
        "there has been no counter change to check yet",
    )


def test_verdict_is_unproven_without_recent_changes(own: OwnRedis) -> None:
    count("a", 1)
    judged()
    age("last_change_at", "2 hours")
    verdict = audit()

    assert verdict.state == "UNPROVEN"
    assert verdict.reason.startswith("there has been no counter change to check since")


def test_verdict_is_unproven_if_a_store_is_not_imported(own: OwnRedis) -> None:
    count("a", 1)
    judged()
    seen = "UPDATE concord_cursor SET updated_at = updated_at - interval '1 min' WHERE name = %s"
    run_sql(seen, "counter:redis")
    verdict = audit()

    assert verdict.state == "UNPROVEN"
    assert verdict.reason.startswith("the events of store redis were last imported ")
    assert judged().state == "HOLDS"


def test_verdict_is_checking_while_events_are_pending(own: OwnRedis) -> None:
    count("a", 1)
    judged()
    add_overdue_row("counter.changed", "counter", "database b", id="x", before=0, after=1)

    assert audit().state == "CHECKING"
    assert judged().state == "HOLDS"


def test_a_change_that_a_stalled_observer_has_not_imported_is_no_violation(own: OwnRedis) -> None:
    count("a", 1)
    judged()
    count("a", 1)
    asking = comparing()

    assert [audit(asking).violations for _ in range(6)] == [0] * 6


def test_verdict_is_unproven_after_a_gap(own: OwnRedis) -> None:
    count("a", 1)
    judged()
    own.client().flushdb()
    importer = an_importer()
    importer.step()
    acknowledge_losses()
    during = audit()
    count("a", 1)
    drain(importer.step)
    assert judged().reason == "a data loss in redis is unacknowledged"
    acknowledge_losses()
    after = judged()
    age("last_gap_at", "2 min")

    assert (during.state, during.reason) == (
        "UNPROVEN",
        "store redis lost events and is being resynced",
    )
    assert after.state == "UNPROVEN"
    assert after.reason.startswith("events were lost until")
    assert audit(comparing()).state == "HOLDS"
    assert not Violation.objects.exists()


def test_op_id_reused_after_data_loss_is_no_violation(own: OwnRedis) -> None:
    ids = [(1, f"op-{number}") for number in range(50)]
    importer, observer = an_importer(), an_observer()
    for _ in range(2):
        counter("a").add_many(ids)
        while drain(importer.step) + drain(observer.step):
            pass
        own.client().flushdb()
        drain(importer.step)
    audit()
    assert not Violation.objects.exists()
    assert Verdict.objects.get(name="counter_history").evidence["changes"] == 100


def _change_aside(own: OwnRedis) -> None:
    """Write the key directly, and then add to the counter."""
    own.client().set(value_key("a"), "40 3")
    count("a", 1)


def _evict_results(own: OwnRedis) -> None:
    own.client().delete(*own.client().keys("*:answer:*"), *own.client().keys("*:results:*"))


def _forget_the_answer(own: OwnRedis) -> None:
    """Evict the stored result of a call, and then repeat the call."""
    counter("a").add(5, op_id="order-1")
    _evict_results(own)
    counter("a").add(5, op_id="order-1")


def _forget_the_answer_of_a_run(own: OwnRedis) -> None:
    counter("a").add_many([(1, f"op-{number}") for number in range(100)])
    _evict_results(own)
    counter("a").add(1, op_id="op-50")


def _skip_a_version(own: OwnRedis) -> None:
    own.client().set(value_key("a"), "3 5")
    count("a", 1)


def _delete_the_key(own: OwnRedis) -> None:
    own.client().delete(value_key("a"))
    count("a", 1)


@pytest.mark.parametrize(
    ("plant", "kind"),
    [
        (_change_aside, CounterViolationKind.CHAIN_BROKEN),
        (_forget_the_answer, CounterViolationKind.DOUBLED),
        (_forget_the_answer_of_a_run, CounterViolationKind.DOUBLED),
        (_skip_a_version, CounterViolationKind.VERSION_SKIPPED),
        (_delete_the_key, CounterViolationKind.VERSION_FELL),
    ],
)
def test_verdict_is_violated_until_acknowledged(
    own: OwnRedis, plant: Callable[[OwnRedis], None], kind: CounterViolationKind
) -> None:
    count("a", 1, 1, 1)
    assert judged().state == "HOLDS"
    plant(own)
    red = judged()
    violation = Violation.objects.get()

    assert (red.state, red.violations) == ("VIOLATED", 1)
    assert (violation.kind, violation.gid) == (kind.value, "redis a")
    assert violation.sentence
    assert record("a").disputed == violation.sentence

    count("a", 1)
    assert judged().violations == 1
    acknowledge([violation.pk], actor="ada", reason="the stock was counted by hand")
    acknowledge_losses()
    green = judged()
    assert (green.state, green.acknowledged) == ("HOLDS", 1)
    assert record("a").disputed == ""


def test_violation_summary_names_both_values(own: OwnRedis) -> None:
    count("a", 1, 1, 1)
    judged()
    _change_aside(own)
    judged()
    violation = Violation.objects.get()

    assert violation.sentence == (
        "version 4 started at 40, but version 3 ended at 3: the value was changed by +37 "
        "outside Concord"
    )
    assert violation.evidence["left"] == {"value": 3, "version": 3}
    assert violation.evidence["began"] == {"value": 40, "version": 4}


@pytest.mark.parametrize(
    ("stored", "told"),
    [
        (
            "41 3",
            "the stored value is 41, but the 3 recorded changes result in 3: it was changed by +38",
        ),
        ("3 9", "the store has 9 changes, but only 3 were recorded"),
        (None, "the store has 0 changes, but 3 were recorded"),
        ("rubbish", "the store has -1 changes, but 3 were recorded"),
    ],
)
def test_external_write_to_an_idle_counter_is_detected(
    own: OwnRedis, stored: str | None, told: str
) -> None:
    count("a", 1, 1, 1)
    asking = comparing()
    assert judged(asking).state == "HOLDS"
    if stored is None:
        own.client().delete(value_key("a"))
    else:
        own.client().set(value_key("a"), stored)
    suspected = audit(asking)
    found = confirmed(asking)

    assert suspected.state == "HOLDS"
    assert (found.state, found.violations) == ("VIOLATED", 1)
    violation = Violation.objects.get()
    assert violation.kind == CounterViolationKind.STRAYED
    assert violation.sentence.startswith(told)
    assert record("a").disputed
    assert confirmed(asking).violations == 1


def test_events_in_transit_are_no_violation(own: OwnRedis) -> None:
    count("a", 1)
    asking = comparing()
    judged(asking)
    for _ in range(3):
        count("a", 1)
        audit(asking)
    assert judged(asking).state == "HOLDS"
    assert not Violation.objects.exists()


def test_unreachable_store_is_reported_without_a_violation(own: OwnRedis) -> None:
    count("a", 1)
    judged()
    asking = comparing()
    with unresponsive(own):
        assert audit(asking).state == "HOLDS"
        run_sql(
            "UPDATE concord_verdict SET evidence = jsonb_set(evidence, %s, '1')",
            "{comparisons,0,batch_at_s}",
        )
        verdict = audit(asking)

    assert (verdict.state, verdict.reason) == ("UNPROVEN", verdict.evidence["overdue"])
    assert verdict.reason.startswith("nothing was compared with store redis for")
    assert judged().state == "HOLDS"
    assert not Violation.objects.exists()


def test_round_continues_in_another_auditor_when_the_budget_is_spent(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = "coordination.base.observer.guarantee_checks"
    monkeypatch.setattr(f"{package}.store_comparer.BATCH_NAMES", 2)
    monkeypatch.setattr(TimeBudget, "spend", lambda self, *_: setattr(self, "_empty_at", 1e99))
    for name in "abcde":
        count(name, 1)

    assert [judged().state for _ in range(5)] == ["CHECKING"] * 3 + ["HOLDS"] * 2
    assert audit().evidence["comparisons"][0]["names"] == 5


def test_concurrent_auditors_check_each_change_once(own: OwnRedis) -> None:
    count("a", *[1] * 60)
    observe()

    def step() -> None:
        with suppress(CursorMoved):
            an_auditor().step()

    at_once(step, step, step)

    assert audit().checked == 60
    assert Verdict.objects.get(name="counter_history").evidence["changes"] == 60


def test_rebuild_keeps_checker_state_and_violations(own: OwnRedis) -> None:
    count("a", 1, 1, 1)
    _change_aside(own)
    judged()
    before = record("a")
    rebuild(EventLog("default"), [CounterProjection()])
    after = judged()

    assert after.violations == 1
    assert (after.checked, after.evidence["changes"]) == (4, 4)
    assert record("a").disputed == before.disputed
    assert Cursor.objects.filter(name="counter-audit").exists()


def test_verify_checks_the_whole_history(own: OwnRedis) -> None:
    count("a", 1, 1, 1)
    judged()
    _change_aside(own)
    _forget_the_answer(own)
    judged()
    said = StringIO()
    with pytest.raises(SystemExit) as ended, redirect_stdout(said):
        call_command("concord", "verify", "--json")
    counters = json.loads(said.getvalue())["counters"]

    assert ended.value.code == 1
    assert counters["changes"] == 6
    assert [each["kind"] for each in counters["findings"]] == ["chain_broken", "op_doubled"]
