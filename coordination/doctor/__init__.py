"""The checks (probes) of `manage.py concord doctor`, one for each kind of server or process."""

from dataclasses import dataclass
from enum import StrEnum

from django.core.checks import CheckMessage

from coordination.health.login_failures import is_login_failure


class ProbeFinding(StrEnum):
    """Whether a background process is running, according to the server that the doctor queried."""

    PRESENT = "present"
    MISSING = "missing"
    """The background process is not running."""
    UNKNOWN = "unknown"
    """The server cannot tell whether the background process is running."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe:
    """The result of checking one server or background process."""

    name: str
    """What was checked, such as ``broker``, ``database <alias>`` or ``redis <store alias>``."""
    answered: bool
    detail: str
    """The server's version and relevant settings, or the reason why it did not respond."""
    messages: tuple[CheckMessage, ...] = ()
    """The problems that were found, as system check messages."""
    finding: ProbeFinding = ProbeFinding.PRESENT


def failure_phrase(error: str) -> str:
    """Return "rejects the login" or "is unreachable", whichever describes the server's `error`."""
    return "rejects the login" if is_login_failure(error) else "is unreachable"


def failure_hint(error: str, server: str, setting: str) -> str:
    """Return advice on fixing a failed connection: correct the login, or check the server."""
    if is_login_failure(error):
        return f"Correct the user and the password in {setting}."
    return f"Check that {server} is running and that {setting} is correct."
