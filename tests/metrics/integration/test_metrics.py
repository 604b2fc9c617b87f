"""The metrics endpoint: its values, also without an observer, and its access control."""

from datetime import timedelta

import pytest
from django.conf import settings as django_settings
from django.db import connections
from django.db.models.functions import Now
from django.test import Client
from prometheus_client.openmetrics.parser import text_string_to_metric_families as open_families
from prometheus_client.parser import text_string_to_metric_families
from pytest_django import Settings

from coordination import distributed_transaction
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.records import Verdict
from coordination.health.api import read_health
from coordination.metrics import queries
from coordination.queues.observe.records import QueueRecord
from coordination.transactions.observe.writer import TransactionProjection
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.dashboard.workers import forget_workers, tell
from tests.support.health import all_processes_running
from tests.support.observing.observing import an_observer, move

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])

TOKEN = "a-token-that-nobody-guesses-in-time"
Samples = dict[tuple[str, ...], float]


@pytest.fixture(autouse=True)
def _with_a_token(ledgers: None, settings: Settings) -> None:
    settings.COORDINATION = {**django_settings.COORDINATION, "METRICS_TOKEN": TOKEN}


def scrape() -> Samples:
    """Return each sample, keyed by its name and its label values in label name order."""
    response = Client().get("/metrics", headers={"Authorization": f"Bearer {TOKEN}"})
    assert response.status_code == 200
    return {
        (sample.name, *(sample.labels[label] for label in sorted(sample.labels))): sample.value
        for family in text_string_to_metric_families(response.content.decode())
        for sample in family.samples
    }


@pytest.mark.cases(quick=1)
def test_decisions_are_counted_once_and_survive_a_rebuild() -> None:
    move(), move(), move(500)
    drain(an_observer(None).step)
    drain(an_observer(None).step)
    samples = _without_health(scrape())

    assert samples["concord_transactions_begun_total",] == 3
    assert samples["concord_transactions_decided_total", "committed"] == 2
    assert samples["concord_transactions_decided_total", "aborted"] == 1
    assert samples["concord_events_total", "transaction.ended"] == 3
    assert samples["concord_transaction_decision_seconds_count",] == 3
    assert samples["concord_transaction_applying_seconds_bucket", "+Inf"] == 3
    assert samples["concord_transactions_unfinished",] == 0

    rebuild(EventLog("default"), [TransactionProjection()])
    assert _without_health(scrape()) | _ages(samples) == samples


def _without_health(samples: Samples) -> Samples:
    return {key: value for key, value in samples.items() if "health" not in key[0]}


def _ages(samples: Samples) -> Samples:
    return {key: value for key, value in samples.items() if key[0].endswith("silent_seconds")}


def test_in_doubt_transactions_are_reported_without_an_observer() -> None:
    tx = distributed_transaction("stuck", deadline=600, wait=False)
    tx.enlist("bank.a.deposit", account=2, cents=1)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.submit()
    assert scrape()["concord_transactions_in_doubt",] == 0
    voted_at = Now() - timedelta(seconds=90)
    Branch.objects.filter(transaction=tx.gid, seq=1).update(vote="yes", voted_at=voted_at)
    Transaction.objects.filter(gid=tx.gid).update(next_at=Now() - timedelta(seconds=70))
    samples = scrape()

    assert samples["concord_transactions_unfinished",] == 1
    assert samples["concord_transactions_in_doubt",] == 1
    assert samples["concord_transactions_in_doubt_oldest_seconds",] >= 90
    assert samples["concord_transactions_stuck",] == 0
    assert samples["concord_sweep_late_seconds",] >= 70
    assert ("concord_observer_silent_seconds",) not in samples


def test_a_saga_between_its_steps_is_not_in_doubt() -> None:
    tx = distributed_transaction("order", deadline=600, wait=False)
    tx.enlist("bank.a.deposit", account=2, cents=1)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.submit()
    steps = Branch.objects.filter(transaction=tx.gid)
    steps.update(mode="saga")
    steps.filter(seq=1).update(vote="yes", voted_at=Now() - timedelta(seconds=90))
    samples = scrape()

    assert samples["concord_transactions_unfinished",] == 1
    assert samples["concord_transactions_in_doubt",] == 0
    assert samples["concord_transactions_in_doubt_oldest_seconds",] == 0


def test_health_is_exported_by_cause() -> None:
    with all_processes_running():
        tell("prepare", "bank.prepare", ago_s=60)
        read_health(fresh=True)
        samples = scrape()

    problems = {key[1:] for key, n in samples.items() if key[0] == "concord_health_problems" and n}
    assert samples["concord_health_status",] == 2
    assert problems == {("prepare_worker_missing", "down")}
    assert samples["concord_health_problems", "sweeper_missing", "degraded"] == 0


def test_stale_verdict_is_unproven() -> None:
    late = {"checked_at": Now() - timedelta(seconds=60), "period_s": 1.0}
    Verdict.objects.create(name="atomicity", state="HOLDS", **late)
    Verdict.objects.create(name="queue_balance", state="VIOLATED", violations=2, **late)
    samples = scrape()

    assert samples["concord_verdict", "atomicity", "UNPROVEN"] == 1
    assert samples["concord_verdict", "atomicity", "HOLDS"] == 0
    assert samples["concord_verdict", "queue_balance", "VIOLATED"] == 1
    assert samples["concord_violations", "queue_balance"] == 2


def test_queues_report_only_the_totals_that_their_store_counts() -> None:
    QueueRecord.objects.create(
        key="redis emails", store="redis", name="emails", seen_at=Now(), ready=3, dead=1, acked=7
    )
    samples = scrape()

    assert samples["concord_queue_messages", "emails", "ready", "redis"] == 3
    assert samples["concord_queue_messages", "emails", "dead", "redis"] == 1
    assert samples["concord_queue_messages_passed_total", "acked", "emails", "redis"] == 7
    assert ("concord_queue_messages_passed_total", "died", "emails", "redis") not in samples


def test_empty_queues_do_not_displace_busy_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "QUEUES_MAX", 2)
    queues = {"empty": {}, "retrying": {"delayed": 1}, "used": {"event_at": Now()}}
    for name, fields in queues.items():
        QueueRecord.objects.create(
            key=f"redis {name}",
            store="redis",
            name=name,
            seen_at=Now(),
            retried=4,
            died=1,
            **fields,
        )

    failed = {key[1]: n for key, n in scrape().items() if key[0].endswith("attempts_failed_total")}

    assert failed == {"retrying": 5, "used": 5}


def test_celery_queue_without_workers_reports_zero() -> None:
    forget_workers()
    assert not [name for name, *_ in scrape() if name == "concord_workers"]
    tell("prepare@1", "bank.prepare")
    tell("prepare@2", "bank.prepare", "celery", ago_s=60)
    samples = scrape()

    assert samples["concord_workers", "bank.prepare"] == 1
    assert samples["concord_workers", "celery"] == 0
    forget_workers()


def test_metrics_need_the_token_or_the_view_permission() -> None:
    for given in ("", "Bearer ", "Bearer None", f"Basic {TOKEN}", f"Bearer {TOKEN}x"):
        refused = Client().get("/metrics", headers={"Authorization": given})
        assert refused.status_code == 401
        assert "METRICS_TOKEN" in refused.content.decode()
    assert signed_in(make_user("nobody")).get("/metrics").status_code == 401
    assert signed_in(viewer()).get("/metrics").status_code == 200


def test_no_bearer_token_is_accepted_if_none_is_configured(settings: Settings) -> None:
    settings.COORDINATION = {**django_settings.COORDINATION, "METRICS_TOKEN": None}
    for given in ("Bearer None", "Bearer ", ""):
        assert Client().get("/metrics", headers={"Authorization": given}).status_code == 401


def test_openmetrics_format_is_supported() -> None:
    move()
    drain(an_observer(None).step)
    headers = {
        "Authorization": f"Bearer {TOKEN}",
        "Accept": "application/openmetrics-text;version=1.0.0",
    }
    response = Client().get("/metrics", headers=headers)
    names = {family.name for family in open_families(response.content.decode())}
    assert {"concord_events", "concord_verdict", "concord_transactions_decided"} <= names


def test_unresponsive_database_returns_503(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "DEADLINE_MS", 200)
    other = connections["default"].copy()
    with other.cursor() as cursor:
        cursor.execute("BEGIN; LOCK TABLE concord_verdict")
        try:
            response = Client().get("/metrics", headers={"Authorization": f"Bearer {TOKEN}"})
        finally:
            cursor.execute("ROLLBACK")
            other.close()
    assert response.status_code == 503
    assert "coordinator's database" in response.content.decode()
