"""The example service rejects badly signed requests, and Concord rejects badly signed responses."""

import json
import time
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from coordination.connections import http
from coordination.kernel.http_signatures import SignedRequest
from coordination.transactions.branches.http import prepare
from coordination.transactions.core.types import Vote
from coordination.transactions.errors import RetryLater
from tests.support.http.example_service import (
    KEYS,
    ExampleServiceProcess,
    called,
    routed_service,
    started_service,
    work,
)

__all__ = ["routed_service", "started_service"]

GID = "bank-00000001-0000000000000001"


def request(service: ExampleServiceProcess, **changes: object) -> tuple[int, bytes]:
    """Send a signed prepare, with optional changes that invalidate the signature."""
    target = urlsplit(service.url)
    body = json.dumps(
        {
            "version": 1,
            "phase": "prepare",
            "gid": GID,
            "branch": f"cc:{GID}:1",
            "participant": "far.add",
            "args": {"account": "a", "cents": -10},
            "remaining_ms": 5_000,
            "attempt": 1,
        }
    ).encode()
    signed = SignedRequest(
        method="POST",
        target=f"{target.path}?{target.query}",
        sender="bank",
        key="2026",
        nonce="n" * 24,
        issued_ms=0,
        expires_ms=2**52,
        body=body,
    )
    signed = replace(signed, **changes.pop("signed", {}))  # type: ignore[arg-type]
    secret = changes.pop("secret", KEYS["2026"])
    assert isinstance(secret, str)
    headers = signed.headers(secret) | changes.pop("headers", {})  # type: ignore[operator]
    sent = changes.pop("body", body)
    assert isinstance(sent, bytes)
    url = str(changes.pop("url", service.url))
    answer = http.post(url, sent, headers, until=time.monotonic() + 5)
    return answer.status, answer.body


def test_unmodified_request_is_accepted(service: ExampleServiceProcess) -> None:
    assert request(service)[0] == 200
    assert request(service)[0] == 200, "a replay gets the same answer"
    assert service.cents() == (90, 10)


@pytest.mark.parametrize(
    "changes",
    [
        {"secret": "x" * 32},
        {"signed": {"key": "other"}},
        {"signed": {"expires_ms": 1}},
        {"signed": {"issued_ms": 2**51}},
        {"signed": {"method": "PUT"}},
        {"signed": {"target": "/other"}},
        {"headers": {"Concord-From": "third"}},
        {"headers": {"Concord-Expires": str(2**53)}},
        {"headers": {"Concord-Nonce": "m" * 24}},
        {"headers": {"Concord-Signature": ""}},
        {"headers": {"Concord-Signature": "v1=" + "0" * 64}},
    ],
    ids=str,
)
def test_request_that_does_not_match_its_signature_has_no_effect(
    service: ExampleServiceProcess,
    changes: dict[str, object],
) -> None:
    assert request(service, **changes)[0] == 401
    assert service.states() == []


def test_request_with_a_modified_body_has_no_effect(service: ExampleServiceProcess) -> None:
    assert request(service, body=b'{"phase":"commit"}')[0] == 401
    assert service.states() == []


def test_call_with_the_wrong_secret_gets_no_signed_response(service: ExampleServiceProcess) -> None:
    with (
        called(service.url, keys={"2026": "t" * 32}),
        pytest.raises(RetryLater, match="not signed"),
    ):
        prepare(work(GID))


def test_keys_can_be_rotated_without_downtime(tmp_path: Path) -> None:
    both = ExampleServiceProcess(tmp_path, {"old": "o" * 32, "new": "n" * 32})
    both.start()
    both.fill()
    try:
        for keys in ({"old": "o" * 32}, {"new": "n" * 32, "old": "o" * 32}):
            with called(both.url, keys=keys):
                assert prepare(work(GID)).vote is Vote.YES
    finally:
        http.close_idle()
        both.kill()
