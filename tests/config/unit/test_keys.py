"""Keys are read from the environment, and errors never show them."""

import pytest
from django.core.exceptions import ImproperlyConfigured

from config.keys import keys_from


@pytest.mark.parametrize(
    ("typed", "pairs"),
    [("", []), ("1:a=", [("1", "a=")]), (" 2: b, 1:a:c,\n", [("2", "b"), ("1", "a:c")])],
)
def test_keys_keep_their_order(monkeypatch, typed, pairs):
    monkeypatch.setenv("SIGNING_KEYS", typed)

    assert list(keys_from("SIGNING_KEYS").items()) == pairs


@pytest.mark.parametrize("typed", ["", "hunter2", "1:a,hunter2", "1:hunter2,1:b"])
def test_missing_or_malformed_keys_are_refused(monkeypatch, typed):
    monkeypatch.setenv("SIGNING_KEYS", typed)

    with pytest.raises(ImproperlyConfigured, match="SIGNING_KEYS") as raised:
        keys_from("SIGNING_KEYS", required=True)

    assert "hunter2" not in str(raised.value)
