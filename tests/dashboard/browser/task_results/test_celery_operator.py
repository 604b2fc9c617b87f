"""An operator follows Celery tasks live, and decides about held ones."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections
from django.utils import timezone
from playwright.sync_api import expect

from coordination.celery_outbox.stored_failures import StoredFailure
from coordination.celery_outbox.tables import CeleryMessage
from coordination.health.records import Incident
from tests.support.celery_rows import states, store_messages
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.task_results import task_operator

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

LONG_NAME = "shop.billing.subscriptions.tasks.send_monthly_invoice_reminder"


def in_thread(function, *args, **kwargs):
    """Call `function` outside the event loop that Playwright runs in this thread."""
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(function, *args, **kwargs)
        thread.submit(connections.close_all)
    return result.result()


def confirm(page, label):
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Reason").fill("see incident OPS-4410")
    dialog.get_by_role("button", name=label, exact=True).click()


def store_every_state():
    for ago_s, state in enumerate(("saved", "sent", "running", "succeeded", "handed_over")):
        store_messages(state, ago_s=ago_s + 5, losses=ago_s == 3)
    store_messages("failed", 2, ago_s=20, task=LONG_NAME, error="SMTPRecipientsRefused")
    store_messages("retried", ago_s=30, task_id="order-7", error="OSError", worker="w1@host:41")


@pytest.mark.cases(ci="all")
@pytest.mark.live_page("celery-tasks")
@pytest.mark.live_page("celery-task")
def test_a_lost_task_appears_and_is_sent_again(web, open_tab):
    in_thread(store_every_state)
    with open_tab(web, task_operator()) as page:
        page.goto("/celery-tasks/")
        expect(page.locator("#rows tr")).to_have_count(8)
        call = ([4711], {"password": "hunter2"})
        columns = {"task_id": "order-7", "retries": 1, "error": "WorkerLostError"}
        (lost,) = in_thread(store_messages, "lost", call=call, **columns)
        row = page.locator(f'[data-id="{lost.pk}"]')
        for shown in ("order-7", "WorkerLostError", "4711, password="):
            expect(row).to_contain_text(shown)
        expect(page.locator("#facets").get_by_role("link", name="Lost")).to_contain_text("1")
        looks.take(page, "celery-tasks")
        row.get_by_role("link").click()
        looks.take(page, "celery-task")
        page.get_by_role("button", name="Send again").click()
        confirm(page, "Send 1 task again")
        expect(page.locator("h1")).to_contain_text("Retrying")
        in_thread(CeleryMessage.objects.filter(pk=lost.pk).update, state="running")
        expect(page.locator("h1")).to_contain_text("Running")
        expect(page.get_by_role("button", name="Discard")).to_have_count(0)


def test_an_incident_offers_to_discard_held_tasks(web, open_tab):
    in_thread(store_every_state)
    held = in_thread(store_messages, "held", 120, error="MessageVanished", ago_s=60)
    now = timezone.now()
    fields = {
        "status": "degraded",
        "params": {"count": 120},
        "started_at": now,
        "last_seen_at": now,
    }
    incident = in_thread(
        Incident.objects.create, cause="celery_tasks_held", subject="mail", **fields
    )
    with open_tab(web, task_operator()) as page:
        for name, address in {
            "celery-admin": "/admin/coordination/celerymessage/",
            "celery-admin-task": f"/admin/coordination/celerymessage/{held[0].pk}/change/",
            "celery-summary": "/celery-summary/",
            "celery-overview": "/",
        }.items():
            page.goto(address)
            looks.check_width(page, name)
        page.goto(f"/incidents/{incident.pk}/")
        looks.take(page, "celery-incident")
        page.get_by_role("button", name="Discard").click()
        expect(page.get_by_role("dialog")).to_be_visible()
        looks.picture(page, "celery-dialog")
        confirm(page, "Discard 120 tasks")
        expect(page.get_by_text("Discarded 120 tasks.")).to_be_visible()
    assert in_thread(states).count("discarded") == 120


def test_a_task_without_its_secrets_says_why_it_cannot_be_sent_again(web, open_tab):
    arguments = [["ann", "[redacted]"], {}]
    failure = StoredFailure("", is_searched=True, arguments=arguments)
    in_thread(store_messages, "lost", task_id="login", error="WorkerLostError", failure=failure)
    in_thread(CeleryMessage.objects.update, payload=None)
    with open_tab(web, task_operator()) as page:
        page.goto("/celery-tasks/login/")
        expect(page.locator("#secrets-deleted")).to_contain_text("set ENCRYPTION")
        expect(page.get_by_role("button", name="Send again")).to_have_count(0)
        looks.take(page, "celery-task-without-secrets")
