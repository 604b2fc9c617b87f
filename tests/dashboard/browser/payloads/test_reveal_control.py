"""An operator reveals masked values in the dashboard and in the admin."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections
from playwright.sync_api import expect

from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.secret_scene import SECRET, send_secret
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import make_user, viewer

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]

REASON = "the login fails, ticket 4410"


def test_operator_reveals_values_and_a_reload_hides_them(web, open_tab):
    # Playwright runs an event loop in this thread, in which Concord refuses to block.
    with ThreadPoolExecutor(1) as thread:
        scene = thread.submit(send_secret).result()
        thread.submit(connections.close_all)
    with open_tab(web, make_user("ada", is_staff=True, is_superuser=True)) as page:
        for kind in "lock", "transaction", "message":
            page.goto(scene.pages[kind])
            expect(page.locator("#reveal-open")).to_be_enabled()
            expect(page.locator("#reveal-open")).to_be_visible()
            looks.picture(page, f"masked-{kind}")
        page.click("#discard-open")
        looks.picture(page, "masked-export")
        page.get_by_label("Include the secrets").check()
        with page.expect_download() as download:
            page.get_by_role("button", name="Export message").click()
        assert SECRET in download.value.path().read_text()
        page.keyboard.press("Escape")

        page.click("#reveal-open")
        page.fill("#reveal-reason", REASON)
        looks.take(page, "reveal-dialog")
        page.click("#reveal-submit")
        expect(page.locator("#revealed")).to_contain_text(f"Bearer {SECRET}")
        looks.take(page, "revealed")
        page.reload()
        expect(page.locator("#reveal-open")).to_be_visible()
        assert SECRET not in page.content()

        page.goto(scene.admin_pages["branch"])
        page.get_by_role("textbox", name="Reason").fill(REASON)
        looks.take(page, "admin-masked")
        page.get_by_role("button", name="Reveal values").click()
        expect(page.locator(".field-unmasked_args")).to_contain_text(SECRET)
        looks.picture(page, "admin-revealed")


def test_button_appears_with_the_first_masked_value_and_needs_the_permission(web, open_tab):
    observe(story := Story())
    with open_tab(web, viewer()) as page:
        live(page, f"/transactions/{story.gid}/")
        expect(page.locator("#reveal-open")).to_be_hidden()
        observe(story.refused(f"bad password={SECRET}"))
        expect(page.locator("#reveal-open")).to_be_visible()
        expect(page.locator("#reveal-open")).to_be_disabled()
        assert SECRET not in page.content()
