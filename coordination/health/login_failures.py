"""Distinguishes a server that rejects the login from a server that is unreachable."""

import re
from typing import Final

# Client libraries report a rejected login as a connection error, so only its text differs.
_LOGIN_FAILURE: Final = re.compile(
    "authentication (failed|required)|no password supplied|access denied for user|wrongpass|noauth"
    "|invalid (username-)?password|access_refused|login was refused",
    re.IGNORECASE,
)


def is_login_failure(error: str) -> bool:
    """Return whether a server's error message says that the user or the password is wrong."""
    return _LOGIN_FAILURE.search(error) is not None
