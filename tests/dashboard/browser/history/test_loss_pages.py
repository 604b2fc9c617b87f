"""An operator gets from Overview to a loss, and acknowledges it."""

import pytest
from django.utils import timezone
from playwright.sync_api import expect

from coordination.base.observer.losses.reports import Loss, LossKind, record_loss
from coordination.connections.django_db import database
from coordination.health.losses import read_losses
from coordination.health.records import Incident
from tests.support.dashboard.browser.looks import take
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.users import make_user

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


@pytest.mark.parametrize("language", ["en", pytest.param("zh-hans", marks=pytest.mark.soak)])
def test_acknowledge_a_loss(web, open_tab, language):
    now, names = timezone.now(), [("queue", "redis emails")]
    went_back = Loss("redis", LossKind.WENT_BACK, now, unproven=["queue_balance"])
    deleted = Loss("redis", LossKind.DELETED, lost={"messages": 1250}, names=names)
    database.run("default", record_loss(went_back), record_loss(deleted))
    params = read_losses()[0].problem.params
    incident = Incident.objects.create(
        cause="data_lost", subject="redis", status="degraded", params=params, started_at=now
    )
    with open_tab(web, make_user("ada", is_superuser=True)) as page:
        page.set_extra_http_headers({"Accept-Language": language})
        live(page, "/")
        page.locator("[data-cause=data_lost] a.btn").click()
        expect(page.locator(".loss article")).to_have_count(2)
        live(page, f"/incidents/{incident.id}/")
        take(page, f"{language}/loss-incident")
        page.locator(".loss button").click()
        page.locator("dialog[open] [name=reason]").fill("published them again")
        page.locator("dialog[open] [type=submit]").click()
        expect(page.locator(".loss")).to_have_count(0)
    assert read_losses() == []
