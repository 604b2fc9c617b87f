"""``manage.py concord flush``, and the system checks of write-back caches."""

import json
import signal
import subprocess
import sys
import uuid
from typing import Any

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from pytest_django import Settings

from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.checks import check_journals, check_sources
from tests.support.connections.own_redis import OwnRedis
from tests.support.management.concord_command import ROOT
from tests.support.shop.fixtures import row
from tests.support.shop.models import Product
from tests.support.waiting import until

BACKEND = "coordination.caches.WriteBackCache"
PROGRAM = """
import json, sys
from config import settings
settings.CACHES = json.loads(sys.argv.pop(1))
settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "tests.support.shop"]
from django.core.management import execute_from_command_line
execute_from_command_line(["manage.py", *sys.argv[1:]])
"""


def entry(location: str, **options: Any) -> dict[str, Any]:
    source = {"SOURCE": "tests.support.shop.sources.Products"}
    prefix = f"test-{uuid.uuid4().hex[:12]}"
    return {
        "BACKEND": BACKEND,
        "LOCATION": location,
        "KEY_PREFIX": prefix,
        "OPTIONS": source | options,
    }


def test_flushes_until_stopped_and_then_drains_the_journal(
    shop: None, location: str, process_environment: dict[str, str]
) -> None:
    settings = entry(location)
    cache = WriteBackCache(location, {key: settings[key] for key in ("KEY_PREFIX", "OPTIONS")})
    process = subprocess.Popen(
        [
            sys.executable,
            "-c",
            PROGRAM,
            json.dumps({"default": settings}),
            "concord",
            "flush",
            "--json",
        ],
        cwd=ROOT,
        env=process_environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        cache.set("product:1", row())
        until(Product.objects.exists, "it is in the database")
        process.send_signal(signal.SIGSTOP)
        cache.set_many({f"product:{number}": row() for number in range(100)})
        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGCONT)
        out, errors = process.communicate(timeout=60)
    finally:
        process.kill()
        cache.tiers.close()

    assert process.returncode == 0, errors
    assert Product.objects.count() == 100
    balance = json.loads(out)["default"]
    assert (balance["acknowledged"], balance["database"], balance["journal"]) == (101, 101, 0)


def test_once(shop: None, location: str, settings: Settings, capsys: Any) -> None:
    settings.CACHES = {"default": entry(location)}
    from django.core.cache import caches

    caches["default"].set("product:1", row())
    call_command("concord", "flush", "--once")

    assert "acknowledged 1, database 1, journal 0" in capsys.readouterr().out
    assert Product.objects.count() == 1


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("tests.support.shop.sources.Nothing", "Nothing"),
        ("tests.support.shop.sources.Misspelt", "prise"),
        ("tests.support.shop.models.Product", "store"),
    ],
)
def test_e060_reports_an_invalid_source(
    installed: None, location: str, settings: Settings, source: str, expected: str
) -> None:
    settings.CACHES = {"default": entry(location, SOURCE=source)}
    (found,) = check_sources(None)
    assert found.id == "concord.E060"
    assert expected in found.msg


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"SOURCE": None}, "SOURCE"),
        ({"DURABILITY": "disk"}, "disk"),
        ({"JOURNAL": {"HIGHWATER": 1}}, "HIGH_WATER"),
        ({"JOURNAL": {"WHEN_FULL": "drop"}}, "drop"),
    ],
)
def test_invalid_option_is_rejected_by_name(
    location: str, options: dict[str, Any], expected: str
) -> None:
    wrong = entry(location, **options)
    with pytest.raises(ImproperlyConfigured, match=expected):
        WriteBackCache(location, {key: wrong[key] for key in ("KEY_PREFIX", "OPTIONS")}).flush()


def test_e160_reports_durability_that_redis_cannot_provide(
    installed: None, own_redis: OwnRedis, settings: Settings
) -> None:
    with own_redis.client() as client:
        client.config_set("maxmemory-policy", "allkeys-lru")
    for durability, expected in (
        ("aof", "appendonly"),
        ("fsync", "always"),
        ("replica", "replica"),
    ):
        settings.CACHES = {"default": entry(own_redis.url, DURABILITY=durability)}
        evicting, faint = check_journals(None, databases=["default"])
        assert (evicting.id, faint.id) == ("concord.E160", "concord.E160")
        assert "allkeys-lru" in evicting.msg
        assert expected in faint.msg

    own_redis.process.kill()
    own_redis.process.wait()
    (found,) = check_journals(None, databases=["default"])
    assert found.id == "concord.W160"


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_doctor_fails_until_redis_provides_the_durability(installed, own_redis, settings, capsys):
    settings.CACHES = {"default": entry(own_redis.url, DURABILITY="aof")}
    with pytest.raises(SystemExit):
        call_command("concord", "doctor")
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "concord.E160" in line]
    assert "appendonly yes" in line

    with own_redis.client() as client:
        client.config_set("appendonly", "yes")
    call_command("concord", "doctor")
    assert "concord.E160" not in capsys.readouterr().out
