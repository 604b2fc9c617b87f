"""The system checks for HTTP participants, each of which has a hint."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings as django_settings
from django.test import override_settings

from coordination.http import checks
from tests.support.transactions import ledger  # noqa: F401  registers test.*

KEYS = {"2026": "s" * 32}


@contextmanager
def changed(**changes: Any) -> Iterator[None]:
    nobody = {"HTTP_PARTICIPANTS": {}, "HTTP_CALLERS": {}}
    with override_settings(COORDINATION=django_settings.COORDINATION | nobody | changes):
        yield


def found() -> list[str]:
    messages = checks.check_http(None) + checks.check_plain_http(None)
    assert all(message.hint for message in messages)
    return [str(message.id) for message in messages]


def service(**changes: Any) -> dict[str, Any]:
    return {"far.*": {"URL": "https://far.example/", "KEYS": KEYS} | changes}


def test_valid_configuration_passes(tmp_path: Path) -> None:
    ca = tmp_path / "ca.pem"
    ca.write_text("")
    callers = {"shop": {"KEYS": KEYS, "PARTICIPANTS": ["test.*"]}}
    urls = override_settings(ROOT_URLCONF="tests.support.http.urls")
    with changed(HTTP_PARTICIPANTS=service(CA=str(ca)), HTTP_CALLERS=callers), urls:
        assert found() == []


def test_missing_ca_file_is_reported() -> None:
    with changed(HTTP_PARTICIPANTS=service(CA="/nowhere/ca.pem")):
        assert found() == ["concord.E040"]


def test_plain_http_is_a_deployment_warning() -> None:
    with changed(HTTP_PARTICIPANTS=service(URL="http://far.example/", PLAIN_HTTP=True)):
        assert found() == ["concord.W043"]


def test_missing_url_and_unmatched_pattern_are_reported() -> None:
    callers = {"shop": {"KEYS": KEYS, "PARTICIPANTS": ["test.*", "tset.*"]}}
    with changed(HTTP_CALLERS=callers):
        assert found() == ["concord.W041", "concord.W042"]


@pytest.mark.parametrize("name", ["HTTP_PARTICIPANTS", "HTTP_CALLERS"])
def test_invalid_settings_are_left_to_the_settings_check(name: str) -> None:
    with changed(**{name: "nonsense"}):
        assert found() == []
