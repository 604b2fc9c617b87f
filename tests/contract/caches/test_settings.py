"""What a project may write in `CACHES`, and what it is told of a mistake."""

from pathlib import Path
from typing import Any

import pytest
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string
from pytest_django import Settings

from coordination.caches.backend import CoherentCache
from tests.contract.caches.conftest import entry

LOCAL = "django.core.cache.backends.locmem.LocMemCache"
JSON = "django_redis.serializers.json.JSONSerializer"

WRONG: list[tuple[dict[str, Any], str]] = [
    ({"MAX_STALENES": 1}, r"Unknown key 'MAX_STALENES'\. Did you mean 'MAX_STALENESS'\?"),
    ({"MAX_STALENESS": -1}, r"\['MAX_STALENESS'\].* -1"),
    ({"MAX_STALENESS": "1"}, r"\['MAX_STALENESS'\].*'1'"),
    ({"ON_STALE": "serv"}, r"\['ON_STALE'\]: Unknown choice 'serv'\. Did you mean 'serve'\?"),
    ({"COPY": True}, r"\['COPY'\]: Unknown choice True\. Known: 'frozen', 'pickle'"),
    ({"NOTIFY": "all"}, r"\['NOTIFY'\]: Unknown choice 'all'"),
    ({"L1": {"MAX_ENTRY": 5}}, r"\['L1'\]: Unknown key 'MAX_ENTRY'\. Did you mean 'MAX_ENTRIES'"),
    ({"L1": {"MAX_BYTES": 0}}, r"\['L1'\]\['MAX_BYTES'\] must be an int of at least 1, not 0"),
    ({"L1": 3}, r"\['L1'\] must be a dict, not 3"),
    ({"MAX_ENTRIES": "many"}, r"\['MAX_ENTRIES'\] must be an int of at least 1, not 'many'"),
    ({"VALUE_BYTES_MAX": 1.5}, r"\['VALUE_BYTES_MAX'\] must be an int"),
    ({"DEADLINE": 0}, r"\['DEADLINE'\]"),
    ({"PROTOCOL": 4}, r"\['PROTOCOL'\] must be 2 or 3, not 4"),
    ({"SERIALIZER": "json"}, r"\['SERIALIZER'\] is 'json', which cannot be made"),
    ({"COMPRESSOR": "nothing.There"}, r"\['COMPRESSOR'\] is 'nothing.There'"),
]


@pytest.mark.parametrize(("options", "rule"), WRONG)
def test_a_wrong_option_is_refused_with_its_value_and_rule(
    backend: str, options: dict[str, Any], rule: str
) -> None:
    with pytest.raises(ImproperlyConfigured, match=rule):
        made(entry(backend, **options)).get("key")


@pytest.mark.parametrize(
    "location",
    [
        *("", "localhost:6379", "redis://host/1?colour=red", "redis://host/cache"),
        *(["redis://:secret@a/cache", "redis://b/1"], [], [["redis://:secret@a/1"]]),
    ],
)
def test_a_location_is_the_url_of_one_redis(backend: str, location: Any) -> None:
    with pytest.raises(ImproperlyConfigured, match=r"\['LOCATION'\]") as refusal:
        made({**entry(backend), "LOCATION": location}).get("key")
    assert "secret" not in str(refusal.value)


def made(said: dict[str, Any]) -> CoherentCache:
    """As Django makes it."""
    made: CoherentCache = import_string(said.pop("BACKEND"))(said.pop("LOCATION"), said)
    return made


def told(settings: Settings, **caches: dict[str, Any]) -> list[tuple[str, str]]:
    """Also by `manage.py check`, where Django's own checks make every cache."""
    settings.CACHES = {"default": {"BACKEND": LOCAL}, **caches}
    found = [(str(one.id), one.msg) for one in run_checks(tags=["concord", "caches"], databases=[])]
    return [
        (code, message)
        for code, message in found
        if code.startswith(("concord.E05", "concord.W05"))
    ]


def test_sound_caches_pass_the_checks(backend: str, settings: Settings) -> None:
    ours = entry(backend)
    local = {"BACKEND": LOCAL}
    json = {**entry(backend, SERIALIZER=JSON), "KEY_PREFIX": "json"}
    assert not told(settings, default=ours, second={**ours, "VERSION": 2}, json=json, local=local)


def test_the_checks_name_the_cache_and_what_is_wrong_with_it(
    backend: str, settings: Settings
) -> None:
    ours = entry(backend)
    ((code, message),) = told(settings, default=ours, pages=entry(backend, NOTIFI=1))
    assert code == "concord.E050"
    assert message.startswith("CACHES['pages']['OPTIONS']: Unknown key 'NOTIFI'. Did you mean")


def test_sessions_whose_next_request_may_not_see_them_are_warned_of(
    backend: str, settings: Settings
) -> None:
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cached_db"
    ((code, message),) = told(settings, default=entry(backend))
    assert code == "concord.W053"
    assert message.startswith("Sessions are in CACHES['default']")
    assert not told(settings, default=entry(backend, L1=False))
    settings.MIDDLEWARE = ["coordination.caches.read_your_writes", *settings.MIDDLEWARE]
    assert not told(settings, default=entry(backend))


def test_a_write_back_cache_without_a_source_is_named(settings: Settings) -> None:
    products = {"BACKEND": "coordination.caches.WriteBackCache", "LOCATION": "redis://host/2"}
    ((code, message),) = told(settings, products=products)
    assert code == "concord.E050"
    assert message.startswith("CACHES['products']['OPTIONS']['SOURCE'] is needed")


def test_one_cache_is_not_written_in_two_ways(backend: str, settings: Settings) -> None:
    ours = entry(backend)
    ((code, message),) = told(settings, default=ours, json=entry(backend, SERIALIZER=JSON))
    assert code == "concord.E051"
    assert "CACHES['json'] and CACHES['default'] are one cache" in message


@pytest.mark.parametrize("clearing", ["django.core.cache.backends.redis", "django_redis.cache"])
def test_no_other_cache_may_empty_the_database_of_ours(
    backend: str, settings: Settings, clearing: str
) -> None:
    ours = entry(backend)
    other = {"BACKEND": f"{clearing}.RedisCache", "LOCATION": entry(backend)["LOCATION"]}
    ((code, message),) = told(settings, default=ours, other=other)
    assert code == "concord.E052"
    assert "CACHES['default'] shares its Redis database with CACHES['other']" in message


@pytest.mark.parametrize("location", ["valkey://host/1", Path("/var/cache/site")], ids=str)
def test_caches_that_are_no_redis_are_nobodys_business(
    backend: str, settings: Settings, location: Any
) -> None:
    other = {"BACKEND": "django.core.cache.backends.dummy.DummyCache", "LOCATION": location}
    assert told(settings, default=entry(backend), other=other) == []


def test_a_store_of_locks_and_queues_has_a_database_of_its_own(
    backend: str, settings: Settings
) -> None:
    store = settings.COORDINATION["STORES"]["redis"]
    settings.CACHES = {"default": {**entry(backend), "LOCATION": store["LOCATION"]}}
    found = [one for one in run_checks(tags=["concord"], databases=[]) if one.id == "concord.E009"]
    assert [one.msg for one in found] == [
        "The store 'redis' shares its Redis database with CACHES['default']."
    ]
