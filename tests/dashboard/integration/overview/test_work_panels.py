"""The overview's panel of tasks."""

import pytest
from django.db import connections, transaction

from dashboard.overview import work_queries
from dashboard.overview.background_reads import BackgroundReads
from tests.support.dashboard.task_results import store_tasks
from tests.support.databases import ALIASES
from tests.support.django_tasks.task_queues import backend, database, name
from tests.support.queues.stores import postgresql_queues

__all__ = ["backend", "database", "name", "postgresql_queues"]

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


@pytest.mark.slow
def test_unreadable_tasks_are_unknown_and_not_zero(database):
    with transaction.atomic(database.database), connections[database.database].cursor() as cursor:
        cursor.execute("LOCK concord_task")
        panel = task_panel()
    assert (panel["key"], panel["figures"]) == ("tasks", ())
