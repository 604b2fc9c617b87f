"""The references of settings, cache options and checks list exactly what the code has."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from coordination.caches.client import options as cache_options
from coordination.caches.client.write_back import options as write_back
from coordination.caches.client.write_migrate import options as write_migrate
from coordination.caches.client.write_migrate.initial_owner import _POLICIES
from coordination.caches.core.types import NotifyMode, OnStale
from coordination.kernel.settings import alerts, http, parser, stores

ROOT = Path(__file__).resolve().parents[3]
SETTINGS = {
    "Top-level keys": parser.KEYS,
    "Stores": stores.STORE_KEYS,
    "Store options": {*stores.CACHE_SERVER_OPTIONS}.union(*stores.STORE_OPTIONS.values()),
    "Routes": parser._PRIMITIVES,
    "Locks": parser.SECTION_KEYS["LOCKS"],
    "Queues": parser.SECTION_KEYS["QUEUES"],
    "Transactions": parser.SECTION_KEYS["TRANSACTIONS"],
    "A quorum of acceptors": parser.SECTION_KEYS["CONSENSUS"],
    "HTTP participants": http.SERVICE_KEYS,
    "HTTP callers": http.CALLER_KEYS,
    "Alerts": alerts.KEYS,
    "Alert webhook": alerts.WEBHOOK_KEYS,
    "Alert e-mail": alerts.EMAIL_KEYS,
}
CACHE_OPTIONS = {
    "All backends": cache_options.KEYS,
    "ON_STALE": OnStale,
    "L1": cache_options.L1_KEYS,
    "NOTIFY": NotifyMode,
    "WriteBackCache": write_back.WRITE_BACK_KEYS,
    "DURABILITY": write_back.Durability,
    "JOURNAL": write_back.JOURNAL_KEYS,
    "WHEN_FULL": write_back.WhenFull,
    "WriteMigrateCache": write_migrate.WRITE_MIGRATE_KEYS,
    "OWNER": _POLICIES,
    "READS": write_migrate.NonOwnerReads,
    "Options of django-redis": (*cache_options.DJANGO_REDIS_KEYS, "IGNORE_EXCEPTIONS"),
}


def read(page):
    return (ROOT / "docs" / "reference" / f"{page}.md").read_text()


def rows(page, heading):
    """Return the cells of each row in the table under a heading."""
    section = re.search(rf"^#+ {heading}\n(.*?)(?=^#|\Z)", read(page), re.MULTILINE | re.DOTALL)[1]
    lines = [line for line in section.splitlines() if line.startswith("| `")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def defaults(page, heading):
    """Return the defaults that a table gives as literals, as the strings that the parsers take."""
    literals = [row for row in rows(page, heading) if re.fullmatch("`[^`]+`", row[2])]
    assert literals
    return {row[0].strip("`"): row[2].strip('`"') for row in literals}


@pytest.mark.parametrize(
    ("page", "tables"), [("settings", SETTINGS), ("cache-options", CACHE_OPTIONS)]
)
def test_tables_list_the_keys_and_choices_of_the_code(page, tables):
    documented = {
        heading: {name for row in rows(page, heading) for name in re.findall("`(.+?)`", row[0])}
        for heading in tables
    }

    assert documented == {heading: set(names) for heading, names in tables.items()}


def test_documented_defaults_of_the_settings_are_the_real_ones():
    sections = {
        heading.upper(): heading for heading in ("Locks", "Queues", "Transactions", "Alerts")
    }
    sections["CONSENSUS"] = "A quorum of acceptors"
    documented = defaults("settings", "Top-level keys") | {
        key: defaults("settings", heading) for key, heading in sections.items()
    }

    assert parser.parse_settings(documented) == parser.parse_settings({})


def test_documented_defaults_of_the_cache_options_are_the_real_ones():
    common, sizes, writes, journal = (
        defaults("cache-options", heading)
        for heading in ("All backends", "L1", "WriteBackCache", "JOURNAL")
    )
    source = {"SOURCE": "shop.Source"}

    for documented in (common, {"L1": sizes}):
        parsed = cache_options.parse_options(documented)
        assert replace(parsed, raw={}) == cache_options.parse_options({})
    parsed = write_back.parse_journal_options(source | writes | {"JOURNAL": journal})
    assert parsed == write_back.parse_journal_options(source)


def test_checks_page_lists_the_ids_of_the_code():
    in_code = {
        found
        for package in ("coordination", "dashboard", "concord_dashboard")
        for path in (ROOT / package).rglob("*.py")
        for found in re.findall(r'"(?:concord\.)?([EWI]\d{3}(?:\.[a-z]+)?)"', path.read_text())
    }
    first_cells = " ".join(re.findall(r"^\| ([EWI]\d{3}.*?) \|", read("checks"), re.MULTILINE))
    documented = set(re.findall(r"[EWI]\d{3}(?:\.[a-z]+)?", first_cells))

    assert documented | {name.partition(".")[0] for name in documented} == in_code
