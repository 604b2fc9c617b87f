"""The menus and the search leave out the pages that a project has no use for."""

import re

import pytest

from dashboard.overview.unused_pages import unused_pages
from dashboard.package import reverse_page
from tests.support.dashboard.users import signed_in, viewer
from tests.support.databases import ALIASES

OPTIONAL = {"caches", "rings", "task-results", "task-summary", "schedule", "waits", "lab"}
NO_RECORDS = {"total_caches": 0, "total_locks": 0, "total_transactions": 0}
DATABASE_ONLY = {"STORES": {"database": {"BACKEND": "database"}}, "DEFAULT": "database"}
TASK_BACKEND = {"BACKEND": "coordination.django_tasks.QueueBackend"}


@pytest.fixture
def bare(settings):
    settings.COORDINATION = DATABASE_ONLY
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    return settings


@pytest.mark.parametrize(
    ("setting", "value", "pages"),
    [
        ("TASKS", {"default": TASK_BACKEND}, {"task-results", "task-summary", "schedule"}),
        ("TASKS", {"default": TASK_BACKEND | {"OPTIONS": {"USING": "typo"}}}, {"task-results"}),
        ("CACHES", {"default": {"BACKEND": "coordination.caches.WriteNotifyCache"}}, {"caches"}),
        (
            "CACHES",
            {"default": {"BACKEND": "coordination.caches.WriteMigrateCache"}},
            {"caches", "rings"},
        ),
        (
            "COORDINATION",
            DATABASE_ONLY | {"NODE": "shop", "PARTICIPANTS": [("*", "shop")]},
            {"lab"},
        ),
    ],
)
def test_a_setting_adds_its_pages(bare, setting, value, pages):
    setattr(bare, setting, value)
    assert unused_pages(NO_RECORDS) == OPTIONAL - pages


def test_a_redis_store_adds_rings():
    assert "rings" not in unused_pages(NO_RECORDS)


def test_a_page_stays_if_it_has_records_or_may_have(bare):
    assert unused_pages(NO_RECORDS | {"total_locks": 1}) == OPTIONAL - {"waits"}
    assert unused_pages({}) == {"rings", "task-results", "task-summary", "schedule"}


@pytest.mark.slow
@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_unused_pages_have_no_link_but_open(bare):
    client = signed_in(viewer())
    menus = client.get("/queues/").text
    found = {result["url"] for result in client.get(reverse_page("palette")).json()["results"]}
    assert "/queues/" in found
    assert "<h2>Tools</h2>" not in menus
    for page in OPTIONAL:
        url = reverse_page(page)
        assert f'href="{url}"' not in menus
        assert url not in found
        assert re.search(r'data-page="[\w-]+" aria-current', client.get(url).text)
