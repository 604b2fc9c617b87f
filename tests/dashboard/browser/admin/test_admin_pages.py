"""Concord's admin pages are accessible, fit long names, and show times in the viewer's zone."""

from datetime import UTC, datetime

import pytest
from django.contrib.admin.utils import quote
from django.urls import reverse
from playwright.sync_api import expect

from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS
from tests.support.dashboard.queues import record
from tests.support.dashboard.users import make_user

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]


def test_an_action_from_the_list_to_the_history(web, open_tab):
    name = "admin-" + "x" * 190
    row = record(name, ready=3, dead=2, seen_at=datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC))
    detail = reverse("admin:coordination_queuerecord_change", args=[quote(row.pk)])
    with open_tab(web, make_user("ada", is_staff=True, is_superuser=True)) as page:
        devtools = page.context.new_cdp_session(page)
        devtools.send("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Shanghai"})
        page.goto("/admin/coordination/queuerecord/")
        expect(page.locator("#content h1")).to_have_text("Select queue to view")
        page.set_viewport_size(looks.SIZES["1440"])
        assert page.locator(".results").evaluate("it => it.scrollWidth <= it.clientWidth")
        looks.take(page, "admin-list")

        page.goto(detail)
        time = page.locator(".field-seen_at time")
        expect(time).to_have_text("2026-01-02 11:04:05 GMT+8")
        expect(time).to_have_attribute("title", "2026-01-02T03:04:05.000Z")
        title = page.locator("#content h2").first.bounding_box()
        actions = page.locator(".concord-actions").bounding_box()
        # Django 5.2.0 puts the tools above the object's name.
        upper, lower = sorted((title, actions), key=lambda box: box["y"])
        assert lower["y"] >= upper["y"] + upper["height"]
        background = page.locator(".breadcrumbs").evaluate("it => getComputedStyle(it).background")
        page.get_by_role("button", name="Purge dead letters").click()
        page.locator("#id_reason").fill("the mail server is being replaced")
        expect(page.locator(".breadcrumbs")).to_have_css("background", background)
        looks.take(page, "admin-confirm")

        page.get_by_role("button", name="Purge dead letters").click()
        expect(page.locator(".messagelist")).to_contain_text("The page showed no messages")
        looks.take(page, "admin-detail")

        page.get_by_role("link", name="History").click()
        expect(page.locator("#change-history")).to_contain_text("being replaced")
        looks.take(page, "admin-history")

        page.goto("/admin/coordination/auditentry/")
        expect(page.locator("#result_list tbody")).to_contain_text("Refused")
        looks.take(page, "admin-audit-log")
