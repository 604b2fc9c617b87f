"""The summary, the queues and the badge of Celery tasks count what the rows say."""

import pytest
from django.db.models import F

from coordination.celery_outbox import row_changes
from coordination.celery_outbox.operator import recent_runs, rollups, waiting_tasks
from coordination.celery_outbox.operator.databases import now_us
from coordination.celery_outbox.tables import CeleryMessage, CeleryRollup
from coordination.health.api import read_health, reset_health
from coordination.health.charts.sampler import HistorySampler
from coordination.health.types import Cause
from dashboard.format.timestamps import now_ms
from dashboard.history.charts import read_charts
from dashboard.overview import work_queries
from dashboard.overview.navigation import navigation_counts
from dashboard.workers.queries import read_workers
from tests.support.celery_rows import SECOND_US, store_messages
from tests.support.dashboard import freshness
from tests.support.dashboard.task_results import task_operator
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running

current_observer = freshness.current_observer
pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("celery_outbox"),
]


@pytest.fixture
def client():
    yield signed_in(task_operator())
    reset_health()


def summary(client, **query):
    page = client.get("/celery-summary/", query)
    return page, {item.summary.task: item for item in page.context["tables"][0]["rows"]}


def store_run(state, *, waited_s=0, ran_s=0, countdown_s=0, **columns):
    (row,) = store_messages(state, **columns)
    started_us = F("ended_us") - ran_s * SECOND_US
    due_us = started_us - waited_s * SECOND_US
    row_changes.messages(columns.get("using", "default")).filter(pk=row.pk).update(
        started_us=started_us,
        eta_us=due_us if countdown_s else 0,
        created_us=due_us - countdown_s * SECOND_US,
    )
    return row


def store_busy_day():
    store_run("succeeded", task="shop.rare", ago_s=3_000, waited_s=4, ran_s=1)
    store_messages("failed", task="shop.rare", ago_s=2_000, error="KeyError")
    for ago_s in range(100, 1_300, 100):
        store_messages("succeeded", 2, task="shop.busy", ago_s=ago_s)
        store_messages("retried", task="shop.busy", ago_s=ago_s, error="OSError")


def test_the_summary_adds_up_every_database_and_retention(client):
    store_run("succeeded", waited_s=2, ran_s=1, countdown_s=600)
    store_run("succeeded", waited_s=10, ran_s=7, sends=2, using="bank_a")
    store_run("retried", error="OSError", ago_s=20)
    last = store_run("failed", error="KeyError", ago_s=10, using="bank_b")
    store_messages("succeeded", ago_s=1_000)
    store_messages("failed", ago_s=1_000)
    store_messages("succeeded", node="another")
    store_messages("sent")

    page, items = summary(client, range="15m", sort="-mean_wait_ms")

    item = items["shop.send"]
    found = item.summary
    assert (found.runs, found.failed, found.retrying) == ((4, False), (1, False), (1, False))
    assert (found.mean_wait_ms, found.longest_wait_ms) == (3_000, 10_000)
    assert (found.mean_ms, found.longest_ms) == (2_000, 7_000)
    assert (item.percent, item.error, found.last_failure_id) == ("50%", "KeyError", last.task_id)
    assert 'id="incomplete"' not in page.text


def test_an_operators_repair_shows_although_a_rollup_has_the_failed_runs(client, monkeypatch):
    monkeypatch.setattr(rollups, "ROLLUP_ROWS", 2)
    failed = store_messages("failed", 2, error="KeyError", ago_s=60)
    assert rollups.roll_up("default") == 1
    lost = store_messages("lost", error="WorkerLostError")
    rows = row_changes.messages("default")
    row_changes.send_again(rows.filter(pk=failed[0].pk))
    row_changes.discard(rows.filter(pk__in=[failed[1].pk, lost[0].pk]))

    found = summary(client)[1]["shop.send"].summary

    assert (found.failed_attempts.value, found.failed.value, found.retrying.value) == (2, 0, 1)


def test_rollups_keep_a_rare_name_exact_beside_more_rows_than_a_page_reads(client, monkeypatch):
    store_busy_day()
    exact = summary(client)[1]
    recent = summary(client, range="15m")[1]
    monkeypatch.setattr(recent_runs, "SUMMARY_ROWS", 6)
    monkeypatch.setattr(rollups, "ROLLUP_ROWS", 4)

    page, items = summary(client)
    assert 'id="incomplete"' in page.text
    assert items["shop.busy"].summary.runs.is_capped
    assert items["shop.busy"].percent == "40%", "only runs of the same time are compared"

    while rollups.roll_up("default"):
        pass
    page, items = summary(client)
    assert 'id="incomplete"' not in page.text
    assert items == exact
    assert (items["shop.rare"].summary.runs, items["shop.busy"].summary.runs.value) == (
        (2, False),
        36,
    )
    assert summary(client, range="15m")[1] == recent


def test_rollups_are_pruned_with_their_runs(monkeypatch):
    store_messages("succeeded", 3, ago_s=60)
    assert rollups.roll_up("default") == 0, "a quiet site saves nothing"
    monkeypatch.setattr(rollups, "ROLLUP_ROWS", 3)
    assert rollups.roll_up("default") == 1
    CeleryMessage.objects.all().delete()
    CeleryRollup.objects.update(until_us=F("until_us") - rollups.covered_us())

    rollups.roll_up("default")

    assert not CeleryRollup.objects.exists()


def test_the_summary_offers_only_the_ranges_that_are_stored(client, settings):
    def ranges(**query):
        page = summary(client, **query)[0]
        labels = [str(each["label"]) for each in page.context["ranges"]]
        return labels[-1], 'id="shortened"' in page.text

    assert ranges() == ("Last 24 hours", False)
    assert ranges(range="7d") == ("Last 24 hours", True)
    store_messages("succeeded", ago_s=60)
    settings.COORDINATION = {**settings.COORDINATION, "OP_ID_TTL": 7 * 86_400}
    assert ranges(range="7d") == ("Last 7 days", False)
    assert "shop.send" in summary(client)[1], "it has ended under the earlier setting"
    settings.COORDINATION = {**settings.COORDINATION, "CELERY_FAILED_TTL": 300}
    assert ranges() == ("Last 5 min 0 s", False)


def test_the_overview_counts_resent_tasks_and_no_countdowns():
    store_messages("succeeded", 2, losses=1, sends=2, using="bank_a")
    store_messages("succeeded", losses=1, sends=2, ago_s=1000)
    store_messages("running", crashes=1, sends=2)
    store_messages("lost", crashes=1)
    store_messages("sent")
    store_countdowns(1)

    (panel,) = work_queries._read_celery()

    assert {str(each.label): each.value for each in panel.figures} == {
        "Runs": "3",
        "Failed": "0",
        "Resent": "3",
        "Lost or held": "1",
        "Waiting": "1",
    }


def store_countdowns(count, *, queue="mail"):
    eta_us = now_us("default") + 3_600 * SECOND_US
    store_messages("sent", count, queue=queue, ago_s=900, eta_us=eta_us, due_us=eta_us)


def queues():
    rows = read_workers(now_ms()).queues
    return {
        row.name: (row.waiting, row.is_capped, row.oldest_ms // 60_000, row.state)
        for row in rows
        if row.oldest_ms is not None or row.name == "later"
    }


@pytest.mark.usefixtures("client")
def test_workers_lists_each_queue_with_due_tasks(monkeypatch):
    store_messages("sent", 4, queue="bulk", ago_s=600)
    store_messages("sent", queue="export", ago_s=120, using="bank_a")
    store_messages("saved", queue="export", ago_s=5)
    store_messages("sent", ago_s=500, eta_us=now_us("default") - 60 * SECOND_US)
    store_countdowns(1)
    store_countdowns(1, queue="later")
    read_health(fresh=True)
    expected = {"export": (2, False, 2, "deserted"), "mail": (1, False, 1, "deserted")}

    assert queues() == expected | {"bulk": (4, False, 10, "deserted")}
    monkeypatch.setattr(waiting_tasks, "BACKLOG_ROWS", 3)
    assert queues() == expected | {"bulk": (3, True, 10, "deserted")}
    store_messages("handed_over", queue="export", ago_s=5)
    assert queues()["export"] == (2, False, 2, "taken"), "another service serves it"


@pytest.mark.usefixtures("client")
def test_failed_tasks_have_a_notice_and_a_badge_until_an_operator_acts():
    def notices_and_badge():
        health = read_health(fresh=True)
        assert health.problems == ()
        notices = [each for each in health.notices if each.cause is Cause.CELERY_TASKS_FAILED]
        badge = navigation_counts(now_ms())["stranded_tasks"]
        return sorted(each.subject for each in notices), badge

    store_messages("failed", error="KeyError", ago_s=3 * 86_400)
    store_messages("failed", error="KeyError", queue="export", using="bank_a")
    store_messages("retried", error="OSError", queue="bulk")
    with all_processes_running():
        assert notices_and_badge() == (["export", "mail"], 2)
        row_changes.send_again(row_changes.messages("default"))
        assert notices_and_badge() == (["export"], 1)
        row_changes.discard(row_changes.messages("bank_a"))
        assert notices_and_badge() == ([], 0)


@pytest.mark.usefixtures("current_observer")
def test_history_charts_each_queue():
    store_run("succeeded", ago_s=700, waited_s=2, countdown_s=600)
    store_run("failed", ago_s=700, waited_s=4, error="KeyError", using="bank_a")
    store_run("retried", ago_s=100, error="OSError", queue="bulk")
    store_messages("sent", 3, queue="export", ago_s=120)
    store_countdowns(2)
    sampler = HistorySampler("default")
    while not sampler.add_batch(sampler.read_position()):
        pass

    def lines(key):
        series = read_charts(f"1h celery {key}".strip(), now_ms()).content["series"]["celery"]
        return {name: [each for each in line if each is not None] for name, line in series.items()}

    total, mail, export = lines(""), lines("mail"), lines("export")
    assert read_charts("1h all", now_ms()).content["celery_queues"] == ["bulk", "export", "mail"]
    assert [round(10 * sum(total[name])) for name in ("runs", "failures")] == [3, 2]
    assert [round(10 * sum(mail[name])) for name in ("runs", "failures")] == [2, 1]
    assert (max(mail["wait_ms_max"]), min(mail["wait_ms"]) >= 2_000) == (4_000, True)
    assert [max(each["backlog"]) for each in (total, export, mail)] == [3, 3, 0]
    assert max(export["oldest_ms"]) // 60_000 == 2
