"""Switches encryption keys in tests of cached, optimistic and fenced values."""

from base64 import b64encode
from collections.abc import Callable, Iterable
from hashlib import sha256

import pytest
from pytest_django import Settings

from coordination.security.reencryption import ScannedBatch, ValueLocation

MARKER = "marker-4711"
UseKeys = Callable[..., None]


@pytest.fixture
def use_keys(settings: Settings) -> UseKeys:
    """Configure the keys with these ids, of which the first encrypts. None turns encryption off."""

    def use(*ids: str, **options: bool) -> None:
        keys = {each: b64encode(sha256(each.encode()).digest()).decode() for each in ids}
        encryption = {"KEYS": keys, **options} if keys else {}
        settings.COORDINATION = settings.COORDINATION | {"ENCRYPTION": encryption}

    return use


def scan_all(locations: Iterable[ValueLocation], *, rewrite: bool = True) -> ScannedBatch:
    """Visit every batch of the locations, and return the totals."""
    total = ScannedBatch()
    for location in locations:
        cursor = None
        while True:
            batch = location.scan(cursor, rewrite)
            total.rewritten += batch.rewritten
            total.unreadable += batch.unreadable
            total.by_key += batch.by_key
            if (cursor := batch.cursor) is None:
                break
    return total
