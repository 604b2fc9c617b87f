"""The overview's panels of commits and tasks."""

import pytest
from django.db import connections, transaction
from django.utils import timezone

from coordination.transactions.core.endings import Ending, summarize
from dashboard.format.timestamps import now_ms
from dashboard.overview import work_queries
from dashboard.overview.background_reads import BackgroundReads
from dashboard.overview.navigation import navigation_counts
from dashboard.overview.work_panels import commit_panel
from tests.support.dashboard import queues
from tests.support.dashboard.task_results import store_tasks
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running
from tests.support.transactions.ending_counts import a_count

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES)]


@pytest.fixture(autouse=True)
def _wait_for_the_read(monkeypatch):
    monkeypatch.setattr(work_queries, "_TASK_READS", BackgroundReads(60))


def task_panel():
    return work_queries.read_fresh_work()["work"][-1]


def test_failing_names_come_first_and_then_the_longest_run_of_each_name(database):
    store_tasks("successful", 9, task="shop.fine")
    store_tasks("failed", 1, task="shop.rare")
    store_tasks("failed", 3, task="shop.broken")
    store_tasks("failed", 5, task="shop.fixed", ago_s=7_200)
    store_tasks("running", 1, task="shop.hung")
    (oldest,) = store_tasks("running", 1, task="shop.hung", ago_s=7_200)
    store_tasks("waiting", 6)

    panel = task_panel()

    assert [figure["value"] for figure in panel["figures"]] == ["15", "4", "0", "2", "6"]
    assert [row["name"] for row in panel["rows"]] == ["shop.broken", "shop.rare", "shop.hung"]
    assert panel["rows"][0]["error"] == "OSError: no"
    assert panel["rows"][2]["link"]["suffix"] == f"{oldest}/"


@pytest.mark.cases(ci=0)
def test_unreadable_tasks_are_unknown_and_not_zero(database):
    with transaction.atomic(database.database), connections[database.database].cursor() as cursor:
        cursor.execute("LOCK concord_task")
        panel = task_panel()
    assert (panel["key"], panel["figures"]) == ("tasks", ())


@pytest.mark.cases(ci=0)
def test_unreadable_tasks_keep_their_last_figures(database):
    store_tasks("failed", 3)
    started_ms = now_ms()
    current = task_panel()
    locked_ms = now_ms()
    with transaction.atomic(database.database), connections[database.database].cursor() as cursor:
        cursor.execute("LOCK concord_task")
        outdated = task_panel()

    assert outdated["figures"] == current["figures"]
    assert started_ms <= outdated["last_read_ms"] <= locked_ms
    assert task_panel()["last_read_ms"] is None


def test_a_retry_that_succeeds_later_does_not_have_the_latest_error(database):
    store_tasks("successful", 1, ago_s=600, workers=["w", "w"], finished_at=timezone.now())
    (latest,) = store_tasks("failed", 1, ago_s=120)

    (row,) = task_panel()["rows"]

    assert row["link"]["suffix"] == f"{latest}/"
    assert 117_000 < now_ms() - row["failed_ms"] < 600_000


def test_commits_show_the_latest_error_even_if_others_were_more_frequent():
    counts = [
        *(a_count(f"earlier-{number}", count=500, last_ms=1_000) for number in range(9)),
        a_count(error="no connection slots", count=100, last_ms=1_000),
        a_count(error="read-only", last_ms=2_000),
        a_count(ending=Ending.REFUSED, error="declined", last_ms=3_000),
    ]

    row = commit_panel(summarize(counts), is_capped=False).rows[-1]

    assert (row.name, row.error, row.failed_ms) == ("checkout", "read-only", 2_000)


@pytest.mark.cases(ci=0)
def test_the_badge_of_tasks_counts_failed_tasks(database):
    for queue, dead in {"tasks.default": 30, "tasks.mail": 7, "orders": 5}.items():
        queues.record(queue, store=database.store, dead=dead)
    with all_processes_running():
        assert navigation_counts(now_ms())["failed_tasks"] == 37
