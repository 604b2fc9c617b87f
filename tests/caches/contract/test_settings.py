"""Validation of `CACHES`, and the system checks."""

from pathlib import Path
from typing import Any

import pytest
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string
from django_redis.serializers.json import JSONSerializer
from pytest_django import Settings

from coordination.caches.backends.coherent import CoherentCache
from coordination.health.checks import startup
from tests.support.caches.backends import entry

LOCAL = "django.core.cache.backends.locmem.LocMemCache"
JSON = "django_redis.serializers.json.JSONSerializer"

WRONG: list[tuple[dict[str, Any], str]] = [
    ({"MAX_STALENES": 1}, r"Unknown key 'MAX_STALENES'\. Did you mean 'MAX_STALENESS'\?"),
    ({"MAX_STALENESS": -1}, r"\['MAX_STALENESS'\].* -1"),
    ({"MAX_STALENESS": "1s"}, r"\['MAX_STALENESS'\].*'1s'"),
    ({"ON_STALE": "serv"}, r"\['ON_STALE'\]: Unknown choice 'serv'\. Did you mean 'serve'\?"),
    ({"NOTIFY": "all"}, r"\['NOTIFY'\]: Unknown choice 'all'"),
    ({"L1": {"MAX_ENTRY": 5}}, r"\['L1'\]: Unknown key 'MAX_ENTRY'\. Did you mean 'MAX_ENTRIES'"),
    ({"L1": {"MAX_BYTES": 0}}, r"\['L1'\]\['MAX_BYTES'\] must be an int of at least 1, not 0"),
    ({"L1": 3}, r"\['L1'\] must be a dict, not 3"),
    ({"VALUE_BYTES_MAX": 1.5}, r"\['VALUE_BYTES_MAX'\] must be an int"),
    ({"DEADLINE": 0}, r"\['DEADLINE'\]"),
    ({"PROTOCOL": 4}, r"\['PROTOCOL'\] must be 2 or 3, not 4"),
    ({"SERIALIZER": "json"}, r"\['SERIALIZER'\] is 'json', which cannot be imported"),
    ({"COMPRESSOR": "nothing.There"}, r"\['COMPRESSOR'\] is 'nothing.There'"),
]


@pytest.mark.parametrize(("options", "rule"), WRONG)
def test_invalid_option_is_rejected_with_its_value_and_rule(
    backend: str, options: dict[str, Any], rule: str
) -> None:
    with pytest.raises(ImproperlyConfigured, match=rule):
        create_backend(entry(backend, **options)).get("key")


class OwnSerializer(JSONSerializer):
    """A project's own serializer, which may have options of its own."""


IGNORED: list[tuple[dict[str, Any], str]] = [
    ({"ON_STALE": " Raise"}, 'Write "ON_STALE": "bypass"'),
    ({"L1": False}, 'Write "MAX_STALENESS": 0'),
    ({"l1": "off", "MAX_STALENESS": 5}, 'Write "MAX_STALENESS": 0'),
    ({"L1": True}, "Remove it"),
    ({"max_entries": "300"}, 'write "L1": {"MAX_ENTRIES": 300}'),
    ({"COPY": "frozen"}, "Remove it"),
    ({"CULL_FREQUENCY": 3}, "Remove it"),
    ({"KEY_PREFIX": "a"}, "Move it out of 'OPTIONS'"),
    ({"db": 3}, "CONNECTION_POOL_KWARGS"),
    ({"REDIS_CLIENT_KWARGS": {"ssl": True}}, "Move 'ssl' to 'CONNECTION_POOL_KWARGS'"),
    ({"SENTINEL_KWARGS": {"password": "secret"}}, "without 'SENTINELS'"),
    ({"MAX_STALENESS": 0, "L1": {"MAX_BYTES": 9}}, "allows no local copies"),
    ({"MAX_STALENESS": 0, "ON_STALE": "serve"}, "allows no local copies"),
    ({"MAX_STALENESS": 0, "SERVE_STALE_FOR": 5}, "allows no local copies"),
]


@pytest.mark.parametrize(("options", "fix"), IGNORED)
def test_option_without_effect_is_an_error_that_gives_the_fix(settings, options, fix):
    for serializer in ({}, {"SERIALIZER": f"{__name__}.OwnSerializer"}):
        cache = entry("WriteNotifyCache", **options, **serializer)
        ((code, message),) = check_messages(settings, default=cache)
        assert (code, fix in message, "secret" in message) == ("concord.E050", True, False)


def test_option_of_another_backend_is_not_taken_for_the_serializers(settings):
    cache = entry("WriteNotifyCache", SERIALIZER=f"{__name__}.OwnSerializer", SOURCE="a.Source")
    ((_, message),) = check_messages(settings, default=cache)
    assert "Only WriteBackCache" in message


@pytest.mark.parametrize("key", ["MAX_STALENESS", "password", "max_entries", "key_prefix"])
def test_misplaced_key_is_an_error_also_in_a_process_that_runs_no_checks(backend, key):
    create_backend(entry(backend))  # another alias, with the same OPTIONS
    with pytest.raises(ImproperlyConfigured, match=key):
        create_backend(entry(backend) | {key: "1"}).get("key")


@pytest.mark.parametrize(
    "location",
    [
        "",
        "localhost:6379",
        "redis://host/1?colour=red",
        "redis://host/cache",
        ["redis://:secret@a/cache", "redis://b/1"],
        [],
        [["redis://:secret@a/1"]],
    ],
)
def test_location_must_be_a_redis_url(backend: str, location: Any) -> None:
    with pytest.raises(ImproperlyConfigured, match=r"\['LOCATION'\]") as error:
        create_backend({**entry(backend), "LOCATION": location}).get("key")
    assert "secret" not in str(error.value)


def create_backend(params: dict[str, Any]) -> CoherentCache:
    """Create the backend as Django does."""
    create_backend: CoherentCache = import_string(params.pop("BACKEND"))(
        params.pop("LOCATION"), params
    )
    return create_backend


def check_messages(settings: Settings, **caches: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the cache check messages. Django's own checks run too, and instantiate every cache."""
    settings.CACHES = {"default": {"BACKEND": LOCAL}, **caches}
    found = [(str(one.id), one.msg) for one in run_checks(tags=["concord", "caches"], databases=[])]
    return [
        (code, message)
        for code, message in found
        if code.startswith(("concord.E05", "concord.W05"))
    ]


def test_valid_caches_pass_the_checks(backend: str, settings: Settings) -> None:
    ours = entry(backend)
    local = {"BACKEND": LOCAL}
    json = {**entry(backend, SERIALIZER=JSON), "KEY_PREFIX": "json"}
    assert not check_messages(
        settings, default=ours, second={**ours, "VERSION": 2}, json=json, local=local
    )


def test_the_checks_name_the_cache_and_what_is_wrong_with_it(
    backend: str, settings: Settings
) -> None:
    ours = entry(backend)
    ((code, message),) = check_messages(settings, default=ours, pages=entry(backend, NOTIFI=1))
    assert code == "concord.E050"
    assert message.startswith("CACHES['pages']['OPTIONS']: Unknown key 'NOTIFI'. Did you mean")


def test_sessions_need_no_middleware(backend: str, settings: Settings) -> None:
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.cached_db"
    assert not check_messages(settings, default=entry(backend))

    settings.MIDDLEWARE = ["coordination.caches.read_your_writes", *settings.MIDDLEWARE]
    with pytest.raises(ImproperlyConfigured, match=r"Remove .* from MIDDLEWARE"):
        startup.check_before_start()


def test_check_reports_a_write_back_cache_without_a_source(settings: Settings) -> None:
    products = {"BACKEND": "coordination.caches.WriteBackCache", "LOCATION": "redis://host/2"}
    ((code, message),) = check_messages(settings, products=products)
    assert code == "concord.E050"
    assert message.startswith("CACHES['products']['OPTIONS']['SOURCE'] is required")


def test_aliases_of_one_cache_must_use_the_same_serializer(
    backend: str, settings: Settings
) -> None:
    ours = entry(backend)
    ((code, message),) = check_messages(
        settings, default=ours, json=entry(backend, SERIALIZER=JSON)
    )
    assert code == "concord.E051"
    assert "CACHES['json'] and CACHES['default'] are one cache" in message


@pytest.mark.parametrize("clearing", ["django.core.cache.backends.redis", "django_redis.cache"])
def test_sharing_a_database_with_a_cache_that_flushes_it_is_an_error(
    backend: str, settings: Settings, clearing: str
) -> None:
    ours = entry(backend)
    other = {"BACKEND": f"{clearing}.RedisCache", "LOCATION": entry(backend)["LOCATION"]}
    ((code, message),) = check_messages(settings, default=ours, other=other)
    assert code == "concord.E052"
    assert "CACHES['default'] shares its Redis database with CACHES['other']" in message


@pytest.mark.parametrize("location", ["valkey://host/1", Path("/var/cache/site")], ids=str)
def test_non_redis_caches_are_ignored(backend: str, settings: Settings, location: Any) -> None:
    other = {"BACKEND": "django.core.cache.backends.dummy.DummyCache", "LOCATION": location}
    assert check_messages(settings, default=entry(backend), other=other) == []


def test_lock_and_queue_store_needs_its_own_redis_database(
    backend: str, settings: Settings
) -> None:
    store = settings.COORDINATION["STORES"]["redis"]
    settings.CACHES = {"default": {**entry(backend), "LOCATION": store["LOCATION"]}}
    found = [one for one in run_checks(tags=["concord"], databases=[]) if one.id == "concord.E009"]
    assert [one.msg for one in found] == [
        "The store 'redis' shares its Redis database with CACHES['default']."
    ]
