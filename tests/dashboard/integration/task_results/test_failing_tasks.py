"""The summary and the list show which task is failing, why, and what happens next."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.utils import timezone

from coordination.django_tasks.operator import recent_runs
from coordination.django_tasks.tables import TaskRow
from tests.support.dashboard.task_results import store_tasks, task_operator
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import attempt_next
from tests.support.queues.encryption import use_keys

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def client():
    return signed_in(task_operator())


def summaries(page):
    return {item.summary.task: item.summary for item in page.context["tables"][0]["rows"]}


def rows(page):
    return [item.row for item in page.context["rows"]]


@pytest.mark.cases(ci=1)
def test_summary_puts_the_failing_tasks_first(client, either, monkeypatch):
    monkeypatch.setattr(recent_runs, "COUNT_MAX", 5)
    using = either.database
    last_month = timezone.now() - timedelta(days=30)
    store_tasks("successful", 20, task="busy", using=using)
    store_tasks("failed", 5, task="busy", ago_s=600, using=using)
    store_tasks("failed", 1, task="nightly", ago_s=7200, enqueued_at=last_month, using=using)
    mails = store_tasks("retrying", 2, task="mail", ago_s=90_000, workers=["w"] * 3, using=using)
    store_tasks("running", 1, task="mail#encoded", workers=["w"] * 2, using=using, ago_s=95_000)
    for state in "cancelled", "scheduled":
        store_tasks(state, 1, task="unstarted", using=using)

    page = client.get("/task-summary/")

    assert list(summaries(page)) == ["mail", "nightly", "busy"]
    mail, nightly, busy = summaries(page).values()
    assert (mail.runs.value, mail.failed_attempts.value, mail.failure_rate) == (3, 7, 1)
    assert (nightly.mean_ms, nightly.longest_ms, mail.mean_ms) == (2000, 2000, None)
    assert (busy.runs, busy.failed, busy.failure_rate) == ((10, True), (5, False), 0)
    assert "OSError: no" in page.text
    assert "latest 5 runs" in page.text
    link = unescape(re.search(r'href="([^"]*status:retrying)"', page.text)[1])
    assert {row.id for row in rows(client.get(link))} == set(mails)
    assert list(summaries(client.get("/task-summary/?range=1h&sort=-runs"))) == ["busy", "mail"]
    assert "15m" in client.get("/task-summary/?range=soon").context["error"]


def test_retrying_task_shows_its_masked_error_and_next_attempt(client, either, name):
    queue = either.queue(name)
    queue.redeclare(backoff=80_000, backoff_max=80_000)
    task_bodies.third_time.using(queue_name=name).enqueue("<b> password=hunter2")
    attempt_next(either, name)

    page = client.get("/task-results/?q=status:retrying")

    (row,) = rows(page)
    assert row.error.startswith("ValueError: <b> password=[redacted]")
    (message,) = queue.peek(1, state="delayed")
    assert row.due_ms / 1000 == pytest.approx(message.at.timestamp(), abs=30)
    for text in page.text, client.get("/task-summary/").text:
        assert "ValueError: &lt;b&gt;" in text
        assert "hunter2" not in text
    # A worker of release 0.4 makes the next attempt.
    later = timezone.now() + timedelta(days=1)
    TaskRow.objects.using(either.database).update(last_attempted_at=later)
    assert rows(client.get("/task-results/"))[0].due_ms is None


@pytest.mark.cases(ci=0)
def test_encrypted_task_is_found_by_name_and_shows_only_its_error_class(
    client, database, name, settings
):
    use_keys(settings, "a")
    task_bodies.third_time.using(queue_name=name).enqueue("order-7")
    attempt_next(database, name)

    page = client.get("/task-results/", {"q": f"task:{task_bodies.third_time.module_path}"})

    assert [row.error for row in rows(page)] == ["ValueError"]
    assert "order-7" not in page.text + client.get("/task-summary/").text


@pytest.mark.cases(ci=0)
def test_running_task_shows_its_age_and_a_lost_one_its_error(client, database):
    store_tasks("running", 1, ago_s=7200)
    store_tasks("lost", 1, is_last=True)

    page = client.get("/task-results/")

    assert [row.error for row in rows(page)] == ["WorkerVanished", ""]
    assert "for 2 h" in page.text
    assert "Counted as lost" in client.get(f"/task-results/{rows(page)[0].id}/").text
