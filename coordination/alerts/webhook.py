"""Posts alerts as JSON, signed as the Standard Webhooks specification defines.

Concord's own signature scheme for HTTP participants is not used here. That scheme signs the
request's path, which gateways rewrite, and webhook receivers have no library to verify it.
"""

import hmac
import json
from base64 import b64encode
from collections.abc import Sequence

from django.utils import translation

from coordination.alerts.content import Alert, webhook_payload
from coordination.alerts.errors import AlertNotSent, describe_failure
from coordination.connections import http
from coordination.kernel.settings.values import WebhookSettings
from coordination.runtime import clock


def send(alert: Alert, webhook: WebhookSettings, *, timeout_s: float) -> None:
    """Post the alert in English. Raises AlertNotSent unless the response has a 2xx status."""
    with translation.override(None):
        body = json.dumps(webhook_payload(alert)).encode()
    headers = signature_headers(alert.id, clock.time_ns() // 10**9, body, webhook.keys)
    headers["Content-Type"] = "application/json"
    # Alerts are rare, and the client sends a request again if a reused connection breaks.
    headers["Connection"] = "close"
    until = clock.monotonic() + timeout_s
    try:
        reply = http.post(webhook.url, body, headers, until=until, ca=webhook.ca)
    except http.NoHttpReply as error:
        raise AlertNotSent(describe_failure(error.__cause__ or error)) from None
    if not 200 <= reply.status < 300:
        raise AlertNotSent(f"HTTP status {reply.status}")


def signature_headers(
    delivery_id: str, timestamp_s: int, body: bytes, keys: Sequence[bytes]
) -> dict[str, str]:
    """Return the headers that identify a request and sign it with each key."""
    signed = f"{delivery_id}.{timestamp_s}.".encode() + body
    digests = (b64encode(hmac.digest(key, signed, "sha256")).decode() for key in keys)
    return {
        "webhook-id": delivery_id,
        "webhook-timestamp": str(timestamp_s),
        "webhook-signature": " ".join(f"v1,{digest}" for digest in digests),
    }
