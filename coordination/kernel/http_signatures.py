"""Signs and verifies HTTP requests and responses between services (version 1).

A signature is an HMAC-SHA256 (RFC 2104) over lines of text, none of which can contain a line feed.
A response's signature covers the request's, so it is valid for no other request.
`docs/guides/http-participants.md` is the specification, and a test checks its examples.
"""

import hashlib
import hmac
import re
from collections.abc import Mapping
from dataclasses import dataclass

from coordination.exceptions import BadSignature
from coordination.kernel.reprs import short_repr
from coordination.kernel.signed_envelopes import SKEW_MS_MAX, Keys

FROM, KEY, NONCE = "Concord-From", "Concord-Key", "Concord-Nonce"
ISSUED, EXPIRES, SIGNATURE = "Concord-Issued", "Concord-Expires", "Concord-Signature"
TTL_MS = 300_000
"""How long a signed request is valid.

HTTP requests are not queued, so the time only has to cover clock skew between the services.
"""

_REQUEST, _RESPONSE, _SCHEME = "concord-http-1", "concord-http-answer-1", "v1="
_NUMBER = re.compile(r"[0-9]{1,16}")
_NONCE = re.compile(r"[!-~]{16,100}")


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedRequest:
    """The signed parts of a request."""

    method: str
    target: str
    """The path and query, as they appear in the request line."""
    sender: str
    """The sender's node name."""
    key: str
    """The id of the signing key."""
    nonce: str
    issued_ms: int
    expires_ms: int
    """When the request expires, in milliseconds since 1970 on the sender's clock."""
    body: bytes

    def headers(self, secret: str) -> dict[str, str]:
        """Return the HTTP headers that sign this request."""
        return {
            FROM: self.sender,
            KEY: self.key,
            NONCE: self.nonce,
            ISSUED: str(self.issued_ms),
            EXPIRES: str(self.expires_ms),
            SIGNATURE: self.signature(secret),
        }

    def signature(self, secret: str) -> str:
        """Return the request's signature, prefixed with the version of the signature format."""
        return _signature(
            secret,
            _REQUEST,
            self.method,
            self.target,
            self.sender,
            self.key,
            self.nonce,
            str(self.issued_ms),
            str(self.expires_ms),
            _digest(self.body),
        )


def sender_of(headers: Mapping[str, str]) -> str:
    """Return the unverified sender of a request, so that the caller can look up its keys.

    Raises BadSignature if the header is missing.
    """
    sender = headers.get(FROM)
    if not sender:
        raise BadSignature(f"the request has no header {FROM}.")
    return sender


def verify_request(
    headers: Mapping[str, str],
    keys: Keys,
    *,
    method: str,
    target: str,
    body: bytes,
    now_ms: int,
) -> SignedRequest:
    """Return the request if one of `keys` signed it and it has not expired.

    Raises BadSignature otherwise.
    """
    request = SignedRequest(
        method=method,
        target=target,
        sender=sender_of(headers),
        key=headers.get(KEY, ""),
        nonce=_read_header(headers, NONCE, _NONCE),
        issued_ms=int(_read_header(headers, ISSUED, _NUMBER)),
        expires_ms=int(_read_header(headers, EXPIRES, _NUMBER)),
        body=body,
    )
    # An unknown key takes as long as a wrong signature.
    expected = request.signature(keys.get(request.key, ""))
    signature = headers.get(SIGNATURE, "")
    matches = hmac.compare_digest(expected.encode(), signature.encode(errors="replace"))
    if not matches or request.key not in keys:
        raise BadSignature(
            f"a request from {short_repr(request.sender, 40)} is not signed by a key of that "
            "node. Check that the sender and this project are configured with the same signing "
            "key."
        )
    if now_ms > request.expires_ms:
        late_s = (now_ms - request.expires_ms) / 1000
        raise BadSignature(f"a request from {request.sender!r} expired {late_s:.0f} s ago.")
    if request.issued_ms > now_ms + SKEW_MS_MAX:
        early_s = (request.issued_ms - now_ms) / 1000
        raise BadSignature(
            f"a request from {request.sender!r} is dated {early_s:.0f} s in the future; "
            "synchronize the clocks of both services."
        )
    return request


def response_signature(secret: str, *, request: str, status: int, body: bytes) -> str:
    """Return the signature of a response to the request whose signature is `request`."""
    return _signature(secret, _RESPONSE, request, str(status), _digest(body))


def is_valid_response(
    secret: str, signature: str, *, request: str, status: int, body: bytes
) -> bool:
    """Return whether `signature` is the correct signature of a response's `status` and `body`.

    `request` is the signature of the request that the response answers.
    """
    expected = response_signature(secret, request=request, status=status, body=body)
    return hmac.compare_digest(expected.encode(), signature.encode(errors="replace"))


def _read_header(headers: Mapping[str, str], name: str, pattern: re.Pattern[str]) -> str:
    value = headers.get(name, "")
    if pattern.fullmatch(value) is None:
        raise BadSignature(f"the header {name} has the invalid value {short_repr(value, 40)}.")
    return value


def _digest(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()


def _signature(secret: str, *lines: str) -> str:
    text = "\n".join(lines).encode(errors="replace")
    return _SCHEME + hmac.new(secret.encode(), text, hashlib.sha256).hexdigest()
