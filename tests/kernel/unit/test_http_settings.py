"""Parsing HTTP_PARTICIPANTS and HTTP_CALLERS. Each error names the path of its key."""

from typing import Any

import pytest

from coordination.kernel.settings.parser import SettingsError, parse_settings

KEYS = {"2026": "s" * 32}
SERVICE: dict[str, Any] = {"URL": "https://pay.example:8443/branches?v=1", "KEYS": KEYS}
CALLER: dict[str, Any] = {"KEYS": KEYS, "PARTICIPANTS": ["stock.*"]}


def test_the_first_pattern_that_matches_counts() -> None:
    first, second = SERVICE | {"TIMEOUT": 1}, SERVICE | {"CA": "/etc/ca.pem"}
    settings = parse_settings({"HTTP_PARTICIPANTS": {"pay.card.*": first, "pay.*": second}})

    card, other = settings.http_service("pay.card.take"), settings.http_service("pay.take")
    assert card is not None
    assert other is not None
    assert (card.timeout_ms, card.ca) == (1_000, None)
    assert (other.timeout_ms, other.ca) == (5_000, "/etc/ca.pem")
    assert settings.http_service("stock.reserve") is None


def test_a_caller_may_call_what_its_patterns_match() -> None:
    settings = parse_settings({"NODE": "shop", "HTTP_CALLERS": {"orders": CALLER}})

    assert settings.http_callers["orders"].may_call("stock.reserve")
    assert not settings.http_callers["orders"].may_call("pay.take")


def test_plain_http_needs_an_opt_in() -> None:
    plain = SERVICE | {"URL": "http://10.0.0.7/"}
    with pytest.raises(SettingsError, match="PLAIN_HTTP"):
        parse_settings({"HTTP_PARTICIPANTS": {"pay.*": plain}})

    parse_settings({"HTTP_PARTICIPANTS": {"pay.*": plain | {"PLAIN_HTTP": True}}})


@pytest.mark.parametrize(
    ("changes", "pattern"),
    [
        ({"TIMOUT": 1}, "TIMEOUT"),
        ({"URL": None}, r"\['URL'\] must be a str"),
        ({"URL": "ftp://host/"}, "https://"),
        ({"URL": "https:///path"}, "https://"),
        ({"URL": "https://host/a b"}, "ASCII"),
        ({"URL": "https://host/ü"}, "ASCII"),
        ({"URL": "https://host:99999/"}, "not a valid URL"),
        ({"URL": "https://[::1/"}, "not a valid URL"),
        ({"URL": "https://user:secret@host/"}, "no user"),
        ({"URL": "https://host/#part"}, "no fragment"),
        ({"KEYS": {}}, "at least one key"),
        ({"KEYS": {"k": "short"}}, "at least 32 characters"),
        ({"KEYS": {"with space": "s" * 32}}, "header"),
        ({"KEYS": {"schlüssel": "s" * 32}}, "header"),
        ({"TIMEOUT": 0}, "TIMEOUT"),
        ({"PLAIN_HTTP": "maybe"}, "True or False"),
        ({"CA": ""}, "CA"),
    ],
    ids=str,
)
def test_invalid_service_is_reported_with_its_path(changes: dict[str, Any], pattern: str) -> None:
    with pytest.raises(SettingsError, match=pattern) as caught:
        parse_settings({"HTTP_PARTICIPANTS": {"pay.*": SERVICE | changes}})

    assert "COORDINATION['HTTP_PARTICIPANTS']['pay.*']" in str(caught.value)
    assert "secret" not in str(caught.value).replace("a secret of", "").replace("its secret", "")


@pytest.mark.parametrize(
    ("callers", "pattern"),
    [
        (["orders"], "must be a dict"),
        ({"Orders": CALLER}, "a node name must"),
        ({"shop": CALLER}, "this node itself"),
        ({"orders": {"KEYS": KEYS}}, "PARTICIPANTS"),
        ({"orders": CALLER | {"PARTICIPANT": []}}, "PARTICIPANTS"),
        ({"orders": CALLER | {"PARTICIPANTS": [1]}}, "list of str"),
        ({"orders": {"PARTICIPANTS": ["*"]}}, "at least one key"),
    ],
    ids=str,
)
def test_invalid_caller_is_reported(callers: object, pattern: str) -> None:
    with pytest.raises(SettingsError, match=pattern):
        parse_settings({"NODE": "shop", "HTTP_CALLERS": callers})


@pytest.mark.parametrize(
    "raw", [["pay.*"], {"": SERVICE}, {1: SERVICE}, {"pay.*": "https://host/"}]
)
def test_services_are_a_dict_of_patterns(raw: object) -> None:
    with pytest.raises(SettingsError, match="HTTP_PARTICIPANTS"):
        parse_settings({"HTTP_PARTICIPANTS": raw})
