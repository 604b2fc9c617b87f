"""Fixtures: the app installed, its tables, and write-back caches in front of them."""

import os
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.db import connections
from django.test.utils import modify_settings

from coordination.caches.backends.write_back import WriteBackCache
from tests.support.shop import models

__all__ = ["location", "open_cache", "row", "shop"]

Open = Callable[..., WriteBackCache]


def row(**changes: object) -> dict[str, object]:
    """Return the cached value of a product."""
    return {"name": "a", "price": 1, "stock": 0, "labels": {}, "maker_id": None} | changes


@pytest.fixture(scope="module")
def installed() -> Iterator[None]:
    with modify_settings(INSTALLED_APPS={"append": "tests.support.shop"}):
        yield


@pytest.fixture
def shop(installed: None, transactional_db: None) -> Iterator[None]:
    """Create the app's empty tables."""
    connection = connections["default"]
    with connection.schema_editor() as editor:
        for model in models.TABLES:
            editor.create_model(model)
    try:
        yield
    finally:
        with connection.cursor() as cursor:
            for model in reversed(models.TABLES):
                cursor.execute(f"DROP TABLE {model._meta.db_table}")


@pytest.fixture
def location() -> str:
    """The URL of the caches' Redis database."""
    return f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/2"


@pytest.fixture
def open_cache(shop: None, location: str) -> Iterator[Open]:
    """Open this test's cache, by default with the `Products` source, and close it at the end."""
    prefix = f"test-{uuid.uuid4().hex[:12]}"
    opened: list[WriteBackCache] = []

    def new(source: Any = "tests.support.shop.sources.Products", **options: Any) -> WriteBackCache:
        params = {"KEY_PREFIX": prefix, "OPTIONS": {"SOURCE": source, **options}}
        opened.append(WriteBackCache(location, params))
        return opened[-1]

    yield new
    for cache in opened:
        cache.tiers.close()
