"""Every page is translated, fits its viewport and has no console errors in each language."""

from collections import deque
from urllib.parse import unquote, urlsplit

import pytest
from django.urls import resolve
from django.utils import translation
from playwright.sync_api import expect

from tests.support.dashboard.browser import (
    cache_scenes,
    counter_scenes,
    lock_scenes,
    looks,
    queue_scenes,
    transaction_scenes,
)
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.history import record_history, record_incident, record_intervention
from tests.support.dashboard.users import make_user

pytestmark = [*MARKS, pytest.mark.timeout(400), pytest.mark.cases(ci=0)]

PAGES = {
    "overview",
    "workers",
    "history",
    "incidents",
    "incident",
    "interventions",
    "verdict",
    "transactions",
    "transaction",
    "locks",
    "lock",
    "waits",
    "counters",
    "counter",
    "queues",
    "queue",
    "message",
    "caches",
    "cache",
    "rings",
    "ring",
    "lab",
    "find",
    "task-results",
    "task-summary",
    "schedule",
    "celery-tasks",
    "celery-summary",
}
LINKS = "(all) => all.map((link) => link.getAttribute('href'))"


def fill_every_page():
    transaction_scenes.lively()
    lock_scenes.a_story(lock_scenes.every_state())
    lock_scenes.past_deadlocks()
    counter_scenes.every_state()
    queue_scenes.a_past(queue_scenes.every_state())
    cache_scenes.every_state()
    record_history("queues", dead=5)
    record_incident(ago_s=600, seconds=120)
    record_intervention("queue", "emails", ago_s=550)


def route_of(address):
    return resolve(unquote(urlsplit(address).path)).url_name


# The other browser tests already check these pages in English, accessibility included.
@pytest.mark.parametrize("language", ["zh-hans", pytest.param("en", marks=pytest.mark.soak)])
def test_every_page(web, open_tab, language):
    fill_every_page()
    with translation.override(language):
        overview = translation.gettext("Overview")
    assert overview.isascii() == (language == "en")
    addresses = deque(["/", "/verdicts/atomicity/", "/ring/", "/find?q=e", "/queues/redis/emails"])
    addresses += ["/task-results/", "/task-summary/", "/schedule/"]  # only with a task backend
    addresses += ["/celery-tasks/", "/celery-summary/"]  # only with the outbox
    seen = set()
    check = looks.take if language == "en" else looks.check_width
    with open_tab(web, make_user("ada", is_superuser=True)) as page:
        page.set_extra_http_headers({"Accept-Language": language})
        while addresses:
            address = addresses.popleft()
            if (route := route_of(address)) not in PAGES - seen:
                continue
            seen.add(route)
            live(page, address)
            expect(page.locator("html")).to_have_attribute("lang", language)
            expect(page.locator(".rail")).to_contain_text(overview)
            addresses.extend(page.eval_on_selector_all("a[href^='/']", LINKS))
            check(page, f"{language}/{route}")
        assert seen == PAGES
        page.context.clear_cookies()
        page.goto("/login/")
        check(page, f"{language}/login")
