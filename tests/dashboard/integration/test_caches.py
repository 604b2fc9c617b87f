"""The content of the cache pages, and the key lookup across tiers."""

import os
import secrets
from http import HTTPStatus

import pytest
from pytest_django import Settings

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.backends.write_migrate import WriteMigrateCache
from dashboard.caches import queries as query
from dashboard.caches.rows import CacheRow, CacheState
from dashboard.format.timestamps import now_ms
from tests.support.caches import audit
from tests.support.caches.audit import entry, read_copies
from tests.support.dashboard.caches import ago, cache_operator, figures, process, record
from tests.support.dashboard.page_content import navigation_count
from tests.support.dashboard.users import make_user, signed_in, viewer

rates, sessions = audit.rates, audit.sessions

pytestmark = pytest.mark.django_db(transaction=True)


def state(**fields: object) -> CacheState:
    row = record(secrets.token_hex(4), **fields)
    figures(row)
    (found,) = (each for each in query.all_caches(now_ms()) if each.key == row.key)
    return found.state_at(now_ms())


def test_the_state_is_never_green_without_recent_evidence() -> None:
    assert state() == "within"
    assert state(seen_at=None) == "unknown"
    assert state(seen_at=ago(60)) == "unknown"
    assert state(heard_at=None) == "idle"
    assert state(heard_at=ago(100)) == "idle"
    assert state(gap_at=ago(10)) == "gap"
    assert state(disputed="late", seen_at=None) == "disputed"


def test_copies_that_are_read_long_after_a_change_are_near_their_bound() -> None:
    figures(record("a", max_staleness_ms=1_000), stale_us=700_000)
    (row,) = query.all_caches(now_ms())
    assert row.state_at(now_ms()) == "near_bound"
    assert row.hit_share is not None
    assert 0.9 < row.hit_share < 1


def test_the_list_shows_each_cache_disputed_ones_first() -> None:
    figures(record("a"))
    record("b", disputed="web-1 read an old one", policy="write-back")
    page = signed_in(viewer()).get("/caches/")
    assert [each["id"] for each in page.context["data"]["rows"]] == ["b", "a"]
    text = page.content.decode()
    assert "Bound exceeded" in text
    assert "write-back" in text
    assert navigation_count(text, "caches") == 1


def test_the_page_escapes_process_names_and_rejects_unknown_caches() -> None:
    record("a/b", processes=dict([process("<b>web</b>:1")]))
    client = signed_in(viewer())
    text = client.get("/caches/a/b/").content.decode()
    assert "&lt;b&gt;web&lt;/b&gt;:1" in text
    assert "<b>web</b>" not in text
    for unknown in ("c", "%00", "a"):
        assert client.get(f"/caches/{unknown}/").status_code == HTTPStatus.NOT_FOUND
    nobody = signed_in(make_user("nora"))
    assert nobody.get("/caches/").status_code == HTTPStatus.FORBIDDEN


@pytest.mark.cases(ci=0)
def test_a_key_is_looked_up_in_redis_and_in_every_process(rates: CoherentCache) -> None:
    record("rates")
    rates.set("eur", 1.08)
    read_copies(rates, "eur")
    client = signed_in(viewer())
    page = client.get("/caches/rates/", {"key": "eur"})
    redis, process_ = page.context["tiers"]
    assert (redis["where"], redis["status"]) == ("Redis", "newest")
    assert (process_["status"], process_["version"]) == ("newest", redis["version"])
    assert str(os.getpid()) in process_["where"]
    assert 0 <= process_["bound_us"] < 60_000_000
    page = client.get("/caches/rates/", {"key": "gbp"})
    assert [tier["status"] for tier in page.context["tiers"]] == ["absent", "absent"]


def test_the_owner_of_a_key_has_the_newest_version(sessions: WriteMigrateCache) -> None:
    record("sessions", policy="write-migrate")
    assert sessions.migrate("a", sessions.node)
    tiers = signed_in(viewer()).get("/caches/sessions/", {"key": "a"}).context["tiers"]
    assert [(tier["status"], tier["bound_us"]) for tier in tiers] == [("newest", 0)] * 2


@pytest.mark.cases(ci=0)
def test_a_key_that_cannot_be_looked_up_says_why(rates: CoherentCache, settings: Settings) -> None:
    settings.CACHES = {"away": entry(LOCATION="redis://127.0.0.1:1/2")}
    record("away")
    record("gone")
    client = signed_in(viewer())
    assert "127.0.0.1" in client.get("/caches/away/", {"key": "x"}).context["error"]
    assert "gone" in client.get("/caches/gone/", {"key": "x"}).context["error"]
    assert "500" in client.get("/caches/away/", {"key": "x" * 501}).context["error"]


def test_search_finds_a_cache() -> None:
    record("rates")
    found = signed_in(cache_operator()).get("/find", {"q": "rates"})
    assert found["Location"] == "/caches/rates/"


def test_a_row_reads_what_the_auditor_writes() -> None:
    made = record("a", above=3)
    row = CacheRow.from_record(
        {field.attname: getattr(made, field.attname) for field in made._meta.fields}
    )
    assert (row.above, row.copies) == (3, 824)
    assert [each.name for each in row.processes] == ["web-1:4711", "web-2:4712"]
