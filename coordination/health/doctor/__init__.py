"""The checks (probes) of `manage.py concord doctor`, one for each kind of server or process."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING

from django.core.checks import CheckMessage, Warning  # noqa: A004
from django.utils import translation

from coordination.health.server_faults import READ_ONLY

if TYPE_CHECKING:
    from coordination.health.causes import Cause


class ProbeFinding(StrEnum):
    """Whether a background process is running, according to the server that the doctor queried."""

    PRESENT = "present"
    MISSING = "missing"
    """The background process is not running."""
    UNKNOWN = "unknown"
    """The server cannot tell whether the background process is running."""
    NOTE = "note"
    """Not about a process: a limit of the site's setup, which is no problem."""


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
    parts: tuple[Probe, ...] = ()
    """Further results of the same check, each of which gets its own line."""


def failed_probe(name: str, cause: Cause, *, alias: str, error: str, check_id: str) -> Probe:
    """Return the result for a failing server, in the words of the Overview and the alerts."""
    # System checks import this module, and must not pay for loading the rules.
    from coordination.health.rules.server_problems import title_and_fix

    title, fix = title_and_fix(cause, alias, error)
    with translation.override(None):
        message = Warning(f"{title}: {error}", hint=str(fix), id=check_id)
    return Probe(name=name, answered=False, detail=error, messages=(message,))


def read_only_hint(setting: str) -> str:
    """Return the Overview's fix for a read-only server."""
    with translation.override(None):
        return str(READ_ONLY.fix(setting))
