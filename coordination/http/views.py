"""The view that other services call. It verifies the request, handles it and signs the response."""

import json
import logging

from django.contrib.auth.decorators import login_not_required
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST

from coordination import conf
from coordination.connections import tracing
from coordination.exceptions import BadSignature
from coordination.http import branch_handler
from coordination.http.branch_handler import BranchResponse
from coordination.kernel import http_signatures
from coordination.kernel.http_signatures import SignedRequest
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.values import HttpCaller
from coordination.runtime import clock

logger = logging.getLogger(__name__)

BODY_BYTES_MAX = 1024 * 1024


# The signature rules out CSRF, and a branch must be prepared outside any database transaction.
@csrf_exempt
@login_not_required
@require_POST
@transaction.non_atomic_requests
def participants(request: HttpRequest) -> HttpResponse:
    """Prepare, commit or cancel one branch of a caller's transaction.

    Respond with an unsigned 401 if the signature is not valid, and with 413 if the body is too
    large or has no Content-Length.
    """
    size = request.headers.get("Content-Length", "")
    if not size.isdecimal() or int(size) > BODY_BYTES_MAX:
        return HttpResponse(status=413)
    try:
        verified, caller = _verify(request)
    except BadSignature as error:
        logger.error("Rejected an HTTP participant request: %s", error)  # noqa: TRY400
        return HttpResponse(status=401)
    secret = caller.keys[verified.key]
    reply = branch_handler.handle_request(
        verified, caller, traceparent=request.headers.get(tracing.HEADER)
    )
    return _signed_response(reply, verified.signature(secret), secret)


def _verify(request: HttpRequest) -> tuple[SignedRequest, HttpCaller]:
    """Verify the request's signature, and return the request and its caller.

    Raises BadSignature.
    """
    sender = http_signatures.sender_of(request.headers)
    caller = conf.current().http_callers.get(sender)
    if caller is None:
        raise BadSignature(
            f"The sender {short_repr(sender, 40)} is not listed in COORDINATION['HTTP_CALLERS']."
        )
    verified = http_signatures.verify_request(
        request.headers,
        caller.keys,
        method=request.method or "",
        target=request.get_full_path(),
        body=request.body,
        now_ms=clock.time_ms(),
    )
    return verified, caller


def _signed_response(reply: BranchResponse, request: str, secret: str) -> HttpResponse:
    body = json.dumps(dict(reply.body)).encode()
    signature = http_signatures.response_signature(
        secret, request=request, status=reply.status, body=body
    )
    headers = {http_signatures.SIGNATURE: signature}
    if reply.retry_after_s:
        headers["Retry-After"] = str(reply.retry_after_s)
    return HttpResponse(body, status=reply.status, content_type="application/json", headers=headers)
