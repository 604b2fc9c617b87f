"""A visitor of the demo kills a transfer, hangs a job or loses tasks, and sees the repair."""

import os
import re
from copy import deepcopy

import psutil
import pytest
from django.contrib.auth.models import Permission
from django.db.transaction import atomic
from django.urls import include, path

from config.celery import app
from coordination import lock
from coordination.celery_outbox import celery_hooks
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.sweeper import surroundings
from coordination.celery_outbox.sweeper.job import sweep_all
from coordination.celery_outbox.tables import CeleryWorker
from examples.bank.books import Books
from examples.bank.crash import emptied_queue, stuck_lock, views
from examples.bank.crash.drill import Balances
from examples.bank.databases import ALIASES, DATABASES
from examples.bank.models import InterestRate
from examples.bank.seed_data import VISITOR_ACCOUNTS, seed
from examples.bank.totals import settled_total, total
from tests.support.examples.bank_worker import bank_worker
from tests.support.locks.observers import observe
from tests.support.transactions import broker
from tests.support.transactions.block.writes import list_databases
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(databases=["default", *ALIASES], transaction=True)

URL = "/demo/crash"
LOCK_URL = "/demo/lock"
QUEUE_URL = "/demo/queue"
OPENING = Balances(50_000, 50_000)


class Routes:
    urlpatterns = [
        path("demo/", include("examples.bank.crash.urls")),
        path("", include("config.urls")),
    ]


@pytest.fixture(autouse=True)
def _demo(settings, monkeypatch, process_environment):
    list_databases(settings, "default", *ALIASES)
    templates = deepcopy(settings.TEMPLATES)
    templates[0]["DIRS"].insert(0, settings.BASE_DIR / "examples/bank/crash/templates")
    settings.TEMPLATES = templates
    settings.ROOT_URLCONF = Routes
    monkeypatch.setattr(views, "runner", views.DrillRunner())
    monkeypatch.setattr(views, "lock_runner", views.DrillRunner())
    monkeypatch.setattr(views, "queue_runner", views.DrillRunner())
    for name, value in (process_environment | {"DEMO_ATOMIC": "1"}).items():
        monkeypatch.setenv(name, value)


def final_text(client):
    until(lambda: views.runner.latest.is_over, "the drill is over", within_s=60)
    return client.get(URL).text


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("when", "at_kill", "at_end", "text"),
    [
        ("between", Balances(40_000, 50_000), Balances(40_000, 60_000), "finished the commit"),
        ("before", OPENING, OPENING, "rolled the transfer back"),
    ],
)
def test_killed_transfer_is_recovered(admin_client, when, at_kill, at_end, text):
    seed(2)
    with pytest.MonkeyPatch.context() as patch:
        # A slow read by the drill would get the commit finished too early.
        patch.setattr("coordination.connections.django_db.slow_waits.SLOW_S", 60)
        admin_client.post(URL, {"when": when})
        drill = views.runner.latest
        assert until(lambda: drill.at_kill or drill.error, within_s=60) == at_kill
        assert not psutil.pid_exists(drill.pid)
        assert total().in_flight == OPENING.total - at_kill.total
        assert "Waiting for Concord" in admin_client.post(URL, {"when": when}).text

    with atomic():  # A statement that waits for the locked row gets the commit finished.
        Books(DATABASES[1]).lock(VISITOR_ACCOUNTS[1])

    assert text in final_text(admin_client)
    assert drill.at_end == at_end
    assert settled_total().conserved


def test_click_before_the_accounts_are_open_says_so(admin_client):
    admin_client.post(URL, {"when": "between"})

    assert "not open yet" in final_text(admin_client)


def test_process_that_exits_early_is_not_reported_as_killed(admin_client, monkeypatch):
    seed(2)
    monkeypatch.setenv("DEMO_ATOMIC", "0")
    admin_client.post(URL, {"when": "between"})

    assert "did not reach its commit" in final_text(admin_client)
    assert views.runner.latest.at_kill is None


def test_refused_requests_start_no_drill(client, admin_client, django_user_model, settings):
    assert client.get(URL).status_code == 403
    viewer = django_user_model.objects.create(username="viewer")
    viewer.user_permissions.add(Permission.objects.get(codename="view_dashboard"))
    client.force_login(viewer)
    assert client.get(URL).status_code == 200
    assert client.post(URL, {"when": "between"}).status_code == 403
    assert client.post(LOCK_URL).status_code == 403
    assert client.post(QUEUE_URL).status_code == 403
    assert admin_client.post(URL, {"when": "later"}).status_code == 400
    settings.COORDINATION = settings.COORDINATION | {"READ_ONLY": True}
    assert admin_client.post(URL, {"when": "between"}).status_code == 403
    assert admin_client.post(LOCK_URL).status_code == 403
    assert admin_client.post(QUEUE_URL).status_code == 403

    assert views.runner.latest is None
    assert views.lock_runner.latest is None
    assert views.queue_runner.latest is None


def test_forgotten_stuck_lock_ends_by_itself(admin_client, own, monkeypatch):
    monkeypatch.setattr(stuck_lock, "TTL_S", 1)
    monkeypatch.setattr(stuck_lock, "HANG_S", 1)
    monkeypatch.setattr(stuck_lock, "WAIT_S", 0.2)
    admin_client.post(LOCK_URL)

    until(lambda: views.lock_runner.latest.is_over, within_s=60)
    assert "rejected its stale" in admin_client.get(LOCK_URL).text


def test_stuck_lock_leads_to_the_admin_and_its_release_frees_the_next_job(admin_client, own):
    for _round in range(2):
        assert "Waiting for the observer" in admin_client.post(LOCK_URL).text
        until(lambda: lock(stuck_lock.NAME).info().waiters, "the next job waits")
        observe()
        [link] = re.findall(r'href="(/admin/[^"]+)"', admin_client.post(LOCK_URL).text)
        admin_page = admin_client.get(link).text
        assert "hung-job" in admin_page
        assert "Force release" in admin_page

        lock.force_release(stuck_lock.NAME, actor="visitor", reason="The job hangs")

        until(lambda: views.lock_runner.latest.is_over, within_s=60)
        assert "rejected its stale" in admin_client.get(LOCK_URL).text
        assert InterestRate.objects.using("bank_a").get().basis_points == 125


@pytest.mark.guarantee(name="celery-outbox")
def test_lost_tasks_come_back_and_each_adds_one_point(
    admin_client, settings, monkeypatch, tmp_path
):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": True}
    celery_hooks.adopt(app)
    monkeypatch.setattr(emptied_queue, "TASKS", 3)
    surroundings.watch()  # which plants the marker
    admin_client.post(QUEUE_URL)
    drill = views.queue_runner.latest
    assert until(lambda: drill.removed or drill.error, "the loss") == 3
    assert "Waiting for Concord" in admin_client.post(QUEUE_URL).text

    def sweep_without_waiting_for_leases():
        messages("default").filter(state="sent", sends=1).update(due_us=0)
        sweep_all()
        return drill.is_over

    workers = CeleryWorker.objects.filter(queue=emptied_queue.QUEUE)
    with bank_worker(os.environ, tmp_path / "worker.log"):
        # It starts late so that it takes no task, but must count as having served the queue.
        until(lambda: workers.update(since_us=0), "the worker's record", within_s=60)
        until(sweep_without_waiting_for_leases, "the drill is over", within_s=60)

    text = admin_client.get(QUEUE_URL).text
    assert "sent 3 of them again" in text
    assert "has 3 of 3 points" in text
    [link] = re.findall(r'href="([^"]+)"', text)
    assert "award_point" in admin_client.get(link).text


def test_no_task_is_lost_before_the_sweeper_has_planted_its_marker(admin_client, monkeypatch):
    broker.clear()
    monkeypatch.setattr(emptied_queue, "MARKER_WAIT_S", 0.1)

    admin_client.post(QUEUE_URL)

    until(lambda: views.queue_runner.latest.is_over)
    assert "The broker has no marker" in admin_client.get(QUEUE_URL).text
    assert views.queue_runner.latest.sent == 0
