"""Encryption keys for tests, and a way to run `concord reencrypt`."""

import os
from base64 import b64encode
from collections.abc import Callable
from contextlib import redirect_stdout
from io import StringIO

import pytest
from django.core.management import call_command
from pytest_django import Settings
from redis import Redis

KEYS = {name: b64encode(name[0].encode() * 32).decode() for name in ("old", "new")}

UseKeys = Callable[..., None]


@pytest.fixture
def use_keys(settings: Settings) -> UseKeys:
    """Return a function that configures the named keys. Without names, it removes the setting."""

    def use(*names: str, **options: object) -> None:
        encryption = {"KEYS": {name: KEYS[name] for name in names}, **options} if names else {}
        settings.COORDINATION = settings.COORDINATION | {"ENCRYPTION": encryption}

    return use


@pytest.fixture
def empty_stores(settings: Settings) -> None:
    """Use stores without the values of other tests, which `concord reencrypt` would count."""
    location = f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/13"
    with Redis.from_url(location) as client:
        client.flushdb()
    stores = {
        "redis": {"BACKEND": "redis", "LOCATION": location},
        "database": {"BACKEND": "database", "USING": "default"},
    }
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}


def reencrypt(*arguments: object) -> tuple[int, str]:
    """Run the command, and return its exit status and output."""
    output, status = StringIO(), 0
    try:
        with redirect_stdout(output):
            call_command("concord", "reencrypt", *map(str, arguments))
    except SystemExit as stopped:
        status = int(stopped.code or 0)
    return status, output.getvalue()
