"""An operator goes from the broker's loss of data to the orders that it has affected."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections
from playwright.sync_api import expect

from coordination import conf
from coordination.celery_outbox.tables import CeleryBroker
from coordination.health import broker_losses
from coordination.health.records import Incident
from tests.support.celery_rows import store_messages
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.task_results import task_operator

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def record_loss():
    """Store a resent task, an ordinary one and the loss. Return the incident's id."""
    store_messages("succeeded", ago_s=20)
    repeat = {"losses": 1, "sends": 2, "reason": "data_lost", "retained": "message"}
    (resent,) = store_messages("succeeded", ago_s=20, call=([4711], {}), **repeat)
    CeleryBroker.objects.create(node=f"{conf.current().node}@address", loss_us=resent.sent_us)
    broker_losses.record("default")
    return Incident.objects.get().id


def test_incident_leads_to_the_arguments_of_a_resent_task(web, open_tab, celery_outbox):
    with ThreadPoolExecutor(1) as thread:  # outside Playwright's event loop
        incident = thread.submit(record_loss)
        thread.submit(connections.close_all)
    with open_tab(web, task_operator()) as page:
        page.goto(f"/incidents/{incident.result()}/")
        looks.take(page, "broker-loss")

        page.get_by_role("link", name="Review resent tasks").click()

        expect(page.locator("#rows tr")).to_have_count(1)
        expect(page.locator("#rows tr")).to_contain_text("4711")
        looks.take(page, "resent-tasks")
