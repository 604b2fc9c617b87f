"""The menus and the search leave out the pages that a project has no use for."""

import re

import pytest
from django.utils import timezone

from coordination.base.observer.records import Verdict
from dashboard.format.guarantee_descriptions import EXCLUSION
from dashboard.overview.menu import build_menu
from dashboard.overview.navigation import NAVIGATION_COUNT_KEYS
from dashboard.overview.unused_pages import unused_pages
from dashboard.package import reverse_page
from tests.support.dashboard.users import signed_in, viewer
from tests.support.databases import ALIASES

COMMITS = {"transactions", "commit-summary"}
WITHOUT_RECORDS = {"rings", "task-results", "task-summary", "schedule", "lab"}
WITHOUT_RECORDS |= {"celery-tasks", "celery-summary"}
OPTIONAL = {*COMMITS, *WITHOUT_RECORDS, "locks", "waits", "counters", "queues", "caches"}
NO_RECORDS = dict.fromkeys(NAVIGATION_COUNT_KEYS, 0)
NO_GRANT = "there has been no lock grant to check yet"
DATABASE_ONLY = {"STORES": {"database": {"BACKEND": "database"}}, "DEFAULT": "database"}
TASK_BACKEND = {"BACKEND": "coordination.django_tasks.QueueBackend"}


@pytest.fixture
def bare(settings, monkeypatch):
    monkeypatch.setattr("dashboard.overview.unused_pages.project_participants", list)
    settings.COORDINATION = DATABASE_ONLY
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    return settings


@pytest.mark.parametrize(
    ("setting", "value", "pages"),
    [
        ("TASKS", {"default": TASK_BACKEND}, {"task-results", "task-summary", "schedule"}),
        ("TASKS", {"default": TASK_BACKEND | {"OPTIONS": {"USING": "typo"}}}, {"task-results"}),
        (
            "COORDINATION",
            DATABASE_ONLY | {"NODE": "bank", "CELERY_OUTBOX": True},
            {"celery-tasks", "celery-summary"},
        ),
        ("CACHES", {"default": {"BACKEND": "coordination.caches.WriteNotifyCache"}}, {"caches"}),
        (
            "CACHES",
            {"default": {"BACKEND": "coordination.caches.WriteMigrateCache"}},
            {"caches", "rings"},
        ),
        (
            "COORDINATION",
            DATABASE_ONLY | {"NODE": "shop", "PARTICIPANTS": [("*", "shop")]},
            {"lab", *COMMITS},
        ),
    ],
)
def test_a_setting_adds_its_pages(bare, setting, value, pages):
    setattr(bare, setting, value)
    assert unused_pages(NO_RECORDS) == OPTIONAL - pages


def test_a_redis_store_adds_rings():
    assert "rings" not in unused_pages(NO_RECORDS)


def test_a_page_stays_if_it_has_records_or_may_have(bare):
    assert unused_pages(NO_RECORDS | {"total_locks": 1}) == OPTIONAL - {"locks", "waits"}
    assert unused_pages(NO_RECORDS | {"miscounted": 1}) == OPTIONAL - {"counters"}
    assert unused_pages({}) == WITHOUT_RECORDS


@pytest.mark.cases(ci=0)
@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_unused_pages_have_no_link_but_open(bare):
    client = signed_in(viewer())
    menus = client.get("/workers/").text
    found = {result["url"] for result in client.get(reverse_page("palette")).json()["results"]}
    assert "/workers/" in found
    assert "<h2>Tools</h2>" not in menus
    for page in OPTIONAL:
        url = reverse_page(page)
        assert f'href="{url}"' not in menus
        assert url not in found
        assert re.search(r'data-page="[\w-]+" aria-current', client.get(url).text)


@pytest.mark.cases(ci=1)
@pytest.mark.django_db(transaction=True, databases=ALIASES)
@pytest.mark.parametrize(
    ("change", "has_tile"),
    [
        ({}, False),
        ({"state": "VIOLATED", "violations": 1}, True),
        ({"reason": "a data loss in redis is unacknowledged"}, True),
        ({"reason": "store redis is unreachable"}, True),
        ({"evidence": {"last_gap_at": "2026-01-01T00:00:00+00:00"}}, True),
        ({"evidence": {"overdue": "store redis was not compared"}}, True),
    ],
)
def test_an_unused_feature_has_a_tile_only_with_something_to_report(bare, change, has_tile):
    blank = {"state": "UNPROVEN", "reason": NO_GRANT, "violations": 0, "evidence": {}}
    Verdict.objects.create(
        name=EXCLUSION, checked=0, checked_at=timezone.now(), period_s=60, **(blank | change)
    )
    page = signed_in(viewer()).get("/").text
    assert (f'href="/verdicts/{EXCLUSION}/" title=' in page) == has_tile


def menu_entries(hidden, **counts):
    menu = build_menu("overview", counts=NO_RECORDS | counts, hidden=hidden)
    return {entry.page: entry for _, entries in menu.sections for entry in entries}


def test_an_entry_that_needs_attention_is_never_hidden():
    assert "caches" not in menu_entries(OPTIONAL)
    assert "caches" in menu_entries(OPTIONAL, caches=1)


def test_queues_are_a_tab_of_tasks_until_one_holds_other_messages():
    entries = menu_entries((), queues=1, failed_tasks=37)
    assert "queues" not in entries
    assert "queues" in dict(entries["task-results"].tabs)
    assert entries["task-results"].flagged == 37
    assert "queues" in menu_entries((), message_queues=1)
