"""Badly signed HTTP requests that a participant service must reject without changing anything."""

from collections.abc import Iterator
from dataclasses import replace

from coordination import conf
from coordination.connections import http
from coordination.connections.http import NoHttpReply
from coordination.kernel.http_signatures import SIGNATURE, SignedRequest
from coordination.runtime import clock
from coordination.transactions.branches.http import PREPARE, request_body
from coordination.transactions.core.types import BranchWork
from coordination.transactions.participants import http_client

TIMEOUT_S = 10
WRONG_SECRET = "x" * 64


def send_forged_requests(work: BranchWork) -> Iterator[tuple[str, int]]:
    """Send an HTTP participant forged prepare requests, all of which it should reject.

    Yield each request's description and the HTTP status of its response (0 for no response).
    """
    service = conf.current().http_service(work.participant)
    assert service is not None
    valid, secret = http_client.build_request(service, request_body(work, PREPARE))
    other_body = valid.body.replace(b'"prepare"', b'"commit"')
    headers = valid.headers(secret)
    hour_ms = 3_600_000
    expired = replace(valid, issued_ms=valid.issued_ms - hour_ms, expires_ms=valid.issued_ms - 1)
    future = replace(
        valid, issued_ms=valid.issued_ms + hour_ms, expires_ms=valid.expires_ms + hour_ms
    )
    unknown = replace(valid, key="no-such-key")
    for description, body, sent_headers in (
        ("an unsigned request", valid.body, _without_signature(headers)),
        ("a request signed with the wrong secret", valid.body, valid.headers(WRONG_SECRET)),
        ("a request with an unknown key", valid.body, unknown.headers("")),
        ("a request whose body differs from the signed one", other_body, headers),
        ("an expired request", valid.body, expired.headers(secret)),
        ("a request issued an hour in the future", valid.body, future.headers(secret)),
        ("a request signed for another path", valid.body, _with_other_path(valid).headers(secret)),
    ):
        until = clock.monotonic() + TIMEOUT_S
        try:
            yield (
                description,
                http.post(service.url, body, sent_headers, until=until, ca=service.ca).status,
            )
        except NoHttpReply:
            yield description, 0


def _without_signature(headers: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name != SIGNATURE}


def _with_other_path(request: SignedRequest) -> SignedRequest:
    return replace(request, target=f"{request.target}-elsewhere")
