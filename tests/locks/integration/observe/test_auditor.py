"""The mutual exclusion verdict holds only with evidence, and fails on every injected violation."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import redirect_stdout
from io import StringIO

import pytest
from django.core.management import call_command

from coordination import lock, semaphore
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.records import Verdict, Violation
from coordination.base.observer.tables import Cursor, Event
from coordination.base.observer.verdict_state import VerdictState
from coordination.locks.observe.checker import LockViolationKind
from coordination.locks.observe.records import LockRecord, LockWatch
from coordination.locks.observe.writer import LockProjection
from coordination.locks.stores.backends import lock_store
from tests.support.connections.own_redis import OwnRedis
from tests.support.locks.observers import (
    an_auditor,
    an_importer,
    audit,
    observe,
    record,
    use,
)
from tests.support.locks.store_requests import held
from tests.support.observing.observer_steps import add_overdue_row, observe_once, run_sql, stepping
from tests.support.transactions.crashes.outages import DieAt

pytestmark = pytest.mark.django_db(transaction=True)


def judged() -> Verdict:
    observe()
    return audit()


def age(what: str, by: str) -> None:
    """Move a timestamp in the verdict's evidence into the past."""
    run_sql(
        "UPDATE concord_verdict SET evidence = evidence || jsonb_build_object("
        "%s::text, to_jsonb(clock_timestamp() - %s::interval))",
        what,
        by,
    )


def test_verdict_holds_with_evidence(own: OwnRedis) -> None:
    use("a", 3)
    late = held(lock("b", renew=False).acquire())
    lock.force_release("b", actor="me", reason="stuck")
    lock_store("redis").release(late.request)
    held(semaphore("s", permits=2).acquire()).release()
    first, second = judged(), audit()

    assert (first.state, first.reason, first.checked) == ("HOLDS", "", 5)
    assert (first.evidence["released"], first.evidence["forced"]) == (4, 1)
    assert (first.evidence["releases_refused"], first.evidence["stale_writes_refused"]) == (1, 0)
    assert second.checked == 5
    assert second.checked_at > first.checked_at
    assert first.window_start is not None


def test_verdict_is_unproven_without_any_grant(own: OwnRedis) -> None:
    verdict = judged()
    assert verdict.state == "UNPROVEN"
    assert "no lock grant to check yet" in verdict.reason


def test_verdict_is_unproven_without_recent_grants(own: OwnRedis) -> None:
    use("a")
    judged()
    age("last_grant_at", "2 hours")
    verdict = audit()

    assert verdict.state == "UNPROVEN"
    assert "no lock grant to check since" in verdict.reason


def test_verdict_is_unproven_if_a_store_is_not_imported(own: OwnRedis) -> None:
    use("a")
    judged()
    seen = "UPDATE concord_cursor SET updated_at = updated_at - interval '1 min' WHERE name = %s"
    run_sql(seen, "lock:redis")
    verdict = audit()

    assert verdict.state == "UNPROVEN"
    assert "redis were last imported" in verdict.reason
    assert judged().state == "HOLDS"


def test_verdict_outlasts_a_delay_of_a_few_seconds(own: OwnRedis) -> None:
    use("a")
    verdict = judged()

    assert VerdictState(verdict.state).after(10, period=verdict.period_s) == "HOLDS"
    assert VerdictState(verdict.state).after(16, period=verdict.period_s) == "UNPROVEN"


def test_verdict_is_checking_while_events_are_pending(own: OwnRedis) -> None:
    use("a")
    judged()
    add_overdue_row("lock.release_refused", "lock", "database lock b", id="x")

    assert audit().state == "CHECKING"
    assert judged().state == "HOLDS"


def test_verdict_is_unproven_for_a_while_after_lost_events(own: OwnRedis) -> None:
    use("a")
    judged()
    own.client().flushall()
    importer = an_importer()
    importer.step()
    assert audit().reason == "a data loss in redis is unacknowledged"
    run_sql("UPDATE concord_loss SET acknowledged_at = now()")
    during = audit()
    use("a")
    drain(importer.step)
    after = judged()
    age("last_gap_at", "2 min")

    assert (during.state, during.reason) == (
        "UNPROVEN",
        "store redis lost events and is being resynced",
    )
    assert after.state == "UNPROVEN"
    assert after.reason.startswith("events were lost until")
    assert audit().state == "HOLDS"


def _forget_the_holder(own: OwnRedis) -> None:
    """Simulate a faulty store that grants a lock while it is held."""
    held(lock("a", owner="first", renew=False).acquire())
    (key,) = own.client().keys("*:held:lock:a")
    own.client().delete(key)
    held(lock("a", owner="second", renew=False).acquire())


def _set_tokens_back(*, by: int, since: int = 3) -> None:
    use("a", 2)
    drain(an_importer().step)
    first = Event.objects.get(name="redis lock a", version=1)
    run_sql(
        "UPDATE concord_event SET data = jsonb_set(data, '{token}', to_jsonb(%s::bigint))"
        " WHERE name = %s AND version >= %s",
        first.data["token"] - by,
        first.name,
        since,
    )


def _token_again(_own: OwnRedis) -> None:
    _set_tokens_back(by=0)


def _token_falls(_own: OwnRedis) -> None:
    _set_tokens_back(by=1)


def _renewed_after_loss(_own: OwnRedis) -> None:
    held(lock("a", renew=False).acquire()).renew()
    drain(an_importer().step)
    renewed = Event.objects.get(name="redis lock a", version=2)
    said = {"id": renewed.data["id"], "token": renewed.data["token"]}
    Event.objects.filter(id=renewed.id).update(kind="lock.forced", data=said)
    renewed.id, renewed.seq, renewed.version = None, None, 3
    renewed.save()


PLANTED: dict[LockViolationKind, Callable[[OwnRedis], None]] = {
    LockViolationKind.OVERLAP: _forget_the_holder,
    LockViolationKind.TOKEN_REPEATED: _token_again,
    LockViolationKind.TOKEN_FELL: _token_falls,
    LockViolationKind.AFTER_LOSS: _renewed_after_loss,
    LockViolationKind.STRAYED: lambda _: _set_tokens_back(by=1, since=4),
}


@pytest.mark.parametrize("kind", LockViolationKind)
def test_each_injected_violation_fails_the_verdict(own: OwnRedis, kind: LockViolationKind) -> None:
    use("good")
    PLANTED[kind](own)
    verdict = judged()
    (violation,) = Violation.objects.filter(verdict="mutual_exclusion")

    assert (verdict.state, verdict.violations) == ("VIOLATED", 1)
    assert (violation.gid, violation.kind) == ("redis lock a", kind)
    assert violation.evidence["at"]
    assert (record("a").disputed, record("good").disputed) == (violation.sentence, "")


def test_acknowledged_violation_stops_failing_the_verdict_but_a_new_one_fails_it(
    own: OwnRedis,
) -> None:
    _forget_the_holder(own)
    judged()
    first = Violation.objects.get()
    assert [each["owner"] for each in first.evidence["holds"]] == ["first", "second"]
    acknowledge([first.id], actor="m.keller", reason="the key was deleted by hand")
    verdict = judged()
    assert (verdict.state, verdict.acknowledged) == ("HOLDS", 1)
    assert record("a").disputed == ""

    (key,) = own.client().keys("*:held:lock:a")
    own.client().delete(key)
    held(lock("a", owner="third", renew=False).acquire())
    assert (judged().state, Violation.objects.count()) == ("VIOLATED", 2)


def test_rebuild_does_not_audit_events_twice(own: OwnRedis) -> None:
    _forget_the_holder(own)
    before = judged()
    rebuild(EventLog("default"), [LockProjection()])
    after = judged()

    assert (before.checked, before.violations) == (after.checked, after.violations)
    assert record("a").disputed == Violation.objects.get().sentence


def test_concurrent_auditors_count_each_grant_once(own: OwnRedis) -> None:
    with stepping(an_auditor):
        for _ in range(10):
            use("a", 5)
            observe()
        verdict = audit()

    assert (verdict.checked, Violation.objects.count()) == (50, 0)
    assert LockWatch.objects.get().version == 100


def test_audit_resumes_after_the_auditor_is_killed(own: OwnRedis, die_at: DieAt) -> None:
    _forget_the_holder(own)
    observe()
    die_at("lock-audit.commit.before", observe_once)
    verdict = judged()

    assert (verdict.checked, verdict.violations) == (2, 1)


def test_verify_replays_the_retained_history(own: OwnRedis) -> None:
    use("good", 2)
    observe()
    assert verify() == (0, [])
    _forget_the_holder(own)
    observe()

    assert verify() == (1, [("redis lock a", "overlap")])
    assert not LockRecord.objects.exclude(disputed="").exists()
    assert Cursor.objects.filter(name="lock-audit").count() == 0


def verify() -> tuple[int, list[tuple[str, str]]]:
    out, status = StringIO(), 0
    with redirect_stdout(out):
        try:
            call_command("concord", "verify", "--json")
        except SystemExit as exit_:
            status = int(exit_.code or 0)
    findings = json.loads(out.getvalue())["locks"]["findings"]
    return status, [(each["key"], each["kind"]) for each in findings]
