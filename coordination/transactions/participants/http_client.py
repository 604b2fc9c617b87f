"""The HTTP client for participant services: signed requests, timeouts and verified responses.

`HTTP_PARTICIPANTS` lists the services and their shared secrets. `docs/guides/http-participants.md`
specifies the protocol for their authors.
"""

import json
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from coordination import conf
from coordination.connections import http, tracing
from coordination.connections.http import HttpReply, NoHttpReply
from coordination.exceptions import UnknownParticipant
from coordination.kernel.http_signatures import SIGNATURE, TTL_MS, SignedRequest, is_valid_response
from coordination.kernel.settings.values import HttpService
from coordination.kernel.typed_values import without_types
from coordination.runtime import clock, deadlines
from coordination.transactions.core import results
from coordination.transactions.core.results import Returned
from coordination.transactions.errors import RetryLater, ServiceNotReady

NONCE_BYTES = 12
DONE, REFUSED, NOT_YET = 200, 409, 425
"""The HTTP statuses of a participant service: success, rejection (a no vote) and "retry later".

Any other status counts as no response.
"""
RESULT_FIELDS = {"value": "result", "error": "result_error", "raised": "exception_class"}
RESULT_BYTES_MAX = http.REPLY_BYTES_MAX // 2
RETRY_AFTER_S_MAX = 60
"""The upper limit applied to a service's Retry-After header."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceResponse:
    """A service's verified response: accepted, or rejected with a reason."""

    accepted: bool
    vote: str
    reason: str
    committed: bool
    """Whether the service reports that it committed its work although it voted no.

    That violates the protocol.
    """
    returned: Returned | None = None


def call(
    participant: str,
    payload: Mapping[str, Any],
    *,
    remaining_ms: int | None,
    on_failure: Callable[[object], None] | None = None,
) -> ServiceResponse:
    """Call a participant's service, waiting at most `remaining_ms`.

    Raises RetryLater if it asks for more time, or if its response is missing, unsigned or
    malformed. `on_failure` gets the field "failure" of a signed response that is no success.
    """
    service = conf.current().http_service(participant)
    if service is None:
        raise UnknownParticipant(
            f"participant {participant!r} is not in this process's "
            "COORDINATION['HTTP_PARTICIPANTS'].",
            name=participant,
        )
    timeout_ms = service.timeout_ms
    if remaining_ms is not None:
        timeout_ms = min(timeout_ms, remaining_ms)
    until = deadlines.cap(clock.monotonic() + timeout_ms / 1000)
    request, secret = build_request(service, payload)
    headers = request.headers(secret) | {"Content-Type": "application/json"}
    if traceparent := tracing.traceparent():
        headers[tracing.HEADER] = traceparent  # not signed, because proxies insert their own spans
    try:
        response = http.post(service.url, request.body, headers, until=until, ca=service.ca)
    except NoHttpReply as error:
        raise RetryLater(str(error)) from error
    _require_signed(response, request.signature(secret), secret, participant)
    if response.status != DONE and on_failure is not None:
        with suppress(RetryLater):
            on_failure(_parse_body(response.body, participant).get("failure"))
    return _parse_response(response, participant)


def build_request(service: HttpService, payload: Mapping[str, Any]) -> tuple[SignedRequest, str]:
    """Return the request for a service, and the secret to sign it with."""
    key, secret = next(iter(service.keys.items()))
    now_ms = clock.time_ms()
    request = SignedRequest(
        method="POST",
        target=http.target_of(service.url),
        sender=conf.current().node,
        key=key,
        nonce=secrets.token_hex(NONCE_BYTES),
        issued_ms=now_ms,
        expires_ms=now_ms + TTL_MS,
        body=json.dumps(dict(payload), separators=(",", ":"), allow_nan=False).encode(),
    )
    return request, secret


def _require_signed(response: HttpReply, request: str, secret: str, participant: str) -> None:
    """Raise RetryLater unless the participant's service signed the response.

    Otherwise an error page from a proxy could be mistaken for the service's vote.
    """
    signature = response.headers.get(SIGNATURE.lower(), "")
    if is_valid_response(
        secret, signature, request=request, status=response.status, body=response.body
    ):
        return
    raise RetryLater(
        f"the {response.status} response of {participant} is not signed by the service"
    )


def _parse_response(response: HttpReply, participant: str) -> ServiceResponse:
    if response.status == NOT_YET:
        raise ServiceNotReady(f"{participant} asked for more time", retry_ms=_retry_ms(response))
    if response.status not in (DONE, REFUSED):
        raise RetryLater(f"{participant} answered {response.status}")
    fields = _parse_body(response.body, participant)
    return ServiceResponse(
        accepted=response.status == DONE,
        vote=str(fields.get("vote", "")),
        reason=str(fields.get("reason", "")),
        committed=fields.get("committed") is True,
        returned=_parse_result(fields, accepted=response.status == DONE),
    )


def _parse_result(fields: Mapping[str, Any], *, accepted: bool) -> Returned | None:
    keys = ("value", "error") if accepted else ("raised",)
    reported = {key: fields[RESULT_FIELDS[key]] for key in keys if RESULT_FIELDS[key] in fields}
    bytes_max = conf.current().transactions.arguments_bytes_max
    return results.from_remote(reported or None, bytes_max=bytes_max)


def result_fields(returned: Returned | None) -> dict[str, Any]:
    """Return the fields that carry a result in an HTTP request or response."""
    if returned is None:
        return {}
    fields = {RESULT_FIELDS[key]: without_types(value) for key, value in returned.items()}
    if len(json.dumps(fields)) > RESULT_BYTES_MAX:
        return {"result_error": f"a result over HTTP may take at most {RESULT_BYTES_MAX} bytes."}
    return fields or {"result": None}


def _parse_body(body: bytes, participant: str) -> dict[str, Any]:
    if not body:
        return {}
    try:
        fields = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise RetryLater(f"the response of {participant} is not valid JSON") from error
    if not isinstance(fields, dict):
        raise RetryLater(f"the response of {participant} is not a JSON object")
    return fields


def _retry_ms(response: HttpReply) -> int:
    """Return the response's Retry-After header in milliseconds, capped at `RETRY_AFTER_S_MAX`.

    Return 0 unless the header is a whole number of seconds. A date is ignored, because clocks
    differ.
    """
    header = response.headers.get("retry-after", "")
    return min(int(header), RETRY_AFTER_S_MAX) * 1000 if header.isdecimal() else 0
