"""Explains why a TLS connection failed, in the same words for every kind of server."""

import re
from collections.abc import Iterable
from pathlib import Path

_ADVICE = {
    "key values mismatch": "the client's key does not belong to its certificate",
    "PEM lib|no certificate or crl found": "a TLS file is not a certificate or key in PEM format",
    "(Hostname|IP address) mismatch|does not match host name": (
        "wrong host name: connect to a name that the server's certificate lists"
    ),
    "verify failed: certificate (has expired|is not yet valid)": (
        "renew the server's certificate, or correct this machine's clock"
    ),
    "certificate verify failed": "unknown CA: trust the CA that signed the server's certificate",
    "alert (certificate|bad certificate|unknown ca|handshake failure)": (
        "the server requires a valid client certificate from a CA that it trusts"
    ),
    "wrong version number|record layer failure": "the server does not use TLS on this port",
    # In TLS 1.3 the client's handshake ends before the server has checked the client's certificate.
    # If the client has written by then, the server's alert can be lost in a reset.
    "by peer|broken pipe|EOF occurred|connection (broken|closed|lost)|closed (the )?connection": (
        "check that the server uses TLS on this port and accepts the client certificate"
    ),
}
"""Maps patterns in the messages of OpenSSL and the client libraries to advice. The first wins."""


def with_advice(reason: str) -> str:
    """Return the reason why a TLS connection could not be opened, with the fix if it is known."""
    for pattern, advice in _ADVICE.items():
        if re.search(pattern, reason, re.IGNORECASE):
            return f"{reason} ({advice})"
    return reason


def file_problem(paths: Iterable[str], *, has_password: bool = False) -> str | None:
    """Describe the first TLS file that cannot be used, or return None.

    OpenSSL's own error does not name a missing file. For an encrypted key without a password, it
    would prompt on the terminal and wait.
    """
    for path in paths:
        try:
            content = b"" if Path(path).is_dir() else Path(path).read_bytes()
        except OSError, ValueError:
            return f"cannot read the TLS file {path}"
        if not has_password and re.search(rb"BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED", content):
            return f"the TLS key {path} is encrypted; use a key that needs no password"
    return None
