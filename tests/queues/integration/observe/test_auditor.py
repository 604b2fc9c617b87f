"""The auditor reports that no queue message was lost (HOLDS) only when it has evidence for that."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from django.core.management import call_command
from pytest_django import Settings

from coordination import Postpone, queue
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.records import Verdict, Violation
from coordination.exceptions import StaleReceipt
from coordination.queues.observe.records import MessageRecord, QueueRecord, WatchedMessage
from coordination.queues.stores.redis.keys import events_key, shard_of
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import add_overdue_row, observe_once, run_sql, stepping
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import drained, one
from tests.support.queues.observation import (
    _django_db_helper,
    an_auditor,
    audit,
    delete_row,
    observe,
    observe_and_audit,
    only,
    record,
    work,
)
from tests.support.transactions.crashes.outages import DieAt
from tests.support.unusual_arguments import unusual_names
from tests.support.waiting import until

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def age(what: str, by: str) -> None:
    """Move a timestamp in the verdict's evidence into the past."""
    run_sql(
        "UPDATE concord_verdict SET evidence = evidence || jsonb_build_object("
        "%s::text, to_jsonb(clock_timestamp() - %s::interval))",
        what,
        by,
    )


@pytest.mark.cases(ci=1)
def test_verdict_holds_after_hundreds_of_postponements(any_store: str) -> None:
    q = queue("later", max_attempts=1)
    q.publish_many(range(10))
    calls = []

    def postpone(message):
        calls.append(message.id)
        if len(calls) < 200:
            raise Postpone(0)

    with running(q, postpone):
        until(lambda: q.stats().totals.acked == 10)
    assert observe_and_audit().state == "HOLDS"
    assert not Violation.objects.exists()
    assert set(MessageRecord.objects.values_list("attempts", flat=True)) == {1}


def test_verdict_holds_after_normal_work(any_store: str) -> None:
    work()
    q = queue("b", visibility=0.05)
    q.publish("x")
    late = one(q)
    again = one(q)
    again.extend(60)
    with pytest.raises(StaleReceipt):
        late.ack()
    again.ack()
    first, second = observe_and_audit(), audit()

    assert (first.state, first.reason) == ("HOLDS", "")
    # Two queues and their two dead-letter queues, to which nothing was published directly.
    assert (first.checked, first.evidence["queues"]) == (10, 4)
    assert (first.evidence["acked"], first.evidence["refused"]) == (4, 1)
    assert (second.state, second.evidence["acked"]) == ("HOLDS", 4)
    assert second.checked_at > first.checked_at
    assert first.window_start is not None


def test_verdict_is_unproven_without_messages(any_store: str) -> None:
    verdict = observe_and_audit()
    assert (verdict.state, verdict.reason) == ("UNPROVEN", "no message has been published yet")


def test_verdict_is_unproven_while_events_are_unread(own: OwnRedis) -> None:
    work()
    observe_and_audit()
    seen = "UPDATE concord_cursor SET updated_at = updated_at - interval '1 min' WHERE name = %s"
    run_sql(seen, "queue:redis")
    verdict = audit()

    assert verdict.state == "UNPROVEN"
    assert verdict.reason.startswith("events of redis were last read ")
    assert observe_and_audit().state == "HOLDS"


def test_verdict_is_unproven_if_store_cannot_be_counted(own: OwnRedis) -> None:
    work()
    auditor = an_auditor()
    observe()
    assert audit(auditor).state == "HOLDS"
    with unresponsive(own):
        verdict = audit(auditor)

    assert verdict.state == "UNPROVEN"
    assert "queues of redis cannot be counted" in verdict.reason
    # Import again, or the age of the last import would keep the verdict unproven.
    observe()
    assert audit(auditor).state == "HOLDS"


def test_verdict_is_checking_while_events_are_pending(own: OwnRedis) -> None:
    work()
    observe_and_audit()
    add_overdue_row("queue.paused", "queue", "database b 1.1", paused=True)

    assert audit().state == "CHECKING"
    assert observe_and_audit().state == "HOLDS"


def test_verdict_is_checking_until_every_queue_is_counted(
    any_store: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.queues.observe.auditor.QUEUES_MAX", 1)
    work()
    observe()
    auditor = an_auditor()

    assert audit(auditor).state == "CHECKING"
    assert audit(auditor).state == "HOLDS"


def test_lost_events_make_verdict_temporarily_unproven(own: OwnRedis) -> None:
    work()
    observe_and_audit()
    for _ in range(3):
        work()
    own.client().xtrim(events_key(shard_of("a")), maxlen=2, approximate=False)
    observe()
    LossReport.objects.all().delete()  # Concord's own cap would have left a longer stream.
    during = audit()
    age("last_gap_at", "2 min")

    assert during.state == "UNPROVEN"
    assert during.reason.startswith("queue events were lost")
    assert (during.checked, during.evidence["gaps"] > 0) == (36, True)
    assert record("a").gap_at is not None
    assert audit().state == "HOLDS"


def test_loss_of_the_latest_events_is_detected(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.queues.observe.auditor.EVENTS_OVERDUE_S", 0.0)
    work()
    auditor = an_auditor()
    observe()
    assert audit(auditor).state == "HOLDS"
    queue("a").publish("x")
    key = events_key(shard_of("a"))
    (newest, _), *_ = own.client().xrevrange(key, count=1)
    own.client().xdel(key, newest)
    observe()
    first, verdict = [audit(an_unhurried(auditor)) for _ in range(2)]
    assert first.state == "HOLDS"  # The event may still arrive.

    assert verdict.state == "UNPROVEN"
    assert record("a").gap_at is not None


def an_unhurried(auditor: Any) -> Any:
    """Make every queue due for counting, and return the auditor."""
    for each in auditor._stores:
        each.schedule._polls.clear()
    return auditor


def test_flushed_store_is_a_loss_not_a_violation(own: OwnRedis) -> None:
    work()
    observe_and_audit()
    own.client().flushall()
    work()
    verdict = observe_and_audit()

    assert verdict.state == "UNPROVEN"
    assert not Violation.objects.exists()
    age("last_gap_at", "2 min")
    assert audit().state == "UNPROVEN"
    run_sql("UPDATE concord_loss SET acknowledged_at = now()")
    assert audit().state == "HOLDS"


def test_restored_store_is_a_loss_not_a_violation(
    own: OwnRedis,
) -> None:
    """The restored store has lost some acks, so repeating them is correct."""
    q = queue("a")
    q.publish_many(range(3))
    client = own.client()
    before = {key: client.dump(key) for key in client.keys("*")}
    drained(q)
    observe_and_audit()
    client.flushall()
    for key, dumped in before.items():
        client.restore(key, 0, dumped)
    drained(q)
    verdict = observe_and_audit()

    assert verdict.state == "UNPROVEN"
    assert not Violation.objects.exists()


def test_concurrent_auditors_check_each_event_once(any_store: str) -> None:
    with stepping(an_auditor, threads=2):
        for _ in range(5):
            work()
            observe()
    verdict = observe_and_audit()

    assert (verdict.state, verdict.evidence["acked"], verdict.evidence["gaps"]) == ("HOLDS", 15, 0)


@pytest.mark.parametrize(
    "point",
    ["queue-import.commit.before", "queue-import.commit.after", "queue-audit.commit.before"],
)
def test_killed_observer_checks_each_event_exactly_once(
    own: OwnRedis, die_at: DieAt, point: str
) -> None:
    work()
    die_at(point, observe_once)
    verdict = observe_and_audit()

    assert (verdict.state, verdict.evidence["acked"]) == ("HOLDS", 3)
    assert not Violation.objects.exists()


def test_observe_command_samples_projects_audits_and_stops(
    own: OwnRedis, process_environment: dict[str, str]
) -> None:
    observer = subprocess.Popen(
        [sys.executable, "manage.py", "concord", "--skip-checks", "observe"],
        env=process_environment | {"REDIS_URL": own.url.removesuffix("/1") + "/0"},
        cwd=Path(__file__).parents[4],
    )
    try:
        work()
        # Allow time for the process to start.
        until(lambda: Verdict.objects.filter(name="queue_balance").exists())
        until(lambda: audited() == ("HOLDS", ""))
        until(lambda: MessageRecord.objects.filter(state="acked").count() == 3)
        until(lambda: QueueRecord.objects.filter(name="a", acked=3, events__gt=5).exists())
        queue("a").publish("more")
        until(lambda: QueueRecord.objects.filter(name="a", published=10).exists())
    finally:
        observer.terminate()
        status = observer.wait(timeout=60)
    assert status == 0


def audited() -> tuple[str, str]:
    found = Verdict.objects.get(name="queue_balance")
    return found.state, found.reason


def test_unmonitored_store_is_listed_in_the_evidence(
    database_only: str, settings: Settings
) -> None:
    elsewhere = {"BACKEND": "database", "USING": "bank_a"}
    only(settings, {**settings.COORDINATION["STORES"], "elsewhere": elsewhere})
    verdict = observe_and_audit()

    assert verdict.evidence["unseen"] == ["elsewhere"]
    assert verdict.state == "UNPROVEN"  # Its queues cannot be counted: there are no tables.


def test_verify_command_rechecks_history_and_balance(database_only: str) -> None:
    work()
    gone = queue("a").publish("gone")
    observe()
    assert verified() == (0, [])
    delete_row("database", gone)
    status, kinds = verified()

    assert (status, kinds) == (1, ["unbalanced"])


def verified() -> tuple[int, list[str]]:
    """Return the exit status of `concord verify` and its queue violations."""
    out, status = StringIO(), 0
    with redirect_stdout(out):
        try:
            call_command("concord", "verify", "--json")
        except SystemExit as ended:
            status = int(ended.code or 0)
    return status, [each["kind"] for each in json.loads(out.getvalue())["queues"]["findings"]]


def test_audit_state_is_kept_only_for_reserved_and_acked_messages(any_store: str) -> None:
    q = queue("a", max_attempts=1)
    q.publish_many(range(4))
    one(q).ack()
    one(q).nack(error="boom")
    one(q)
    observe_and_audit()

    marks = WatchedMessage.objects.order_by("acked").values_list("acked", flat=True)
    assert list(marks) == [False, True]


def test_unusual_names_get_their_own_records(any_store):
    names = unusual_names()[:3] + unusual_names()[-1:]
    for name in names:
        work(name)
    verdict = observe_and_audit()

    assert (verdict.state, verdict.checked) == ("HOLDS", 9 * len(names))
    assert len({record(name).events for name in names}) == 1
    assert set(QueueRecord.objects.values_list("name", flat=True)) == {
        name + suffix for name in names for suffix in ("", ".dlq")
    }
