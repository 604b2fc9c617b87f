"""The incident numbers and alert ids of outages. Does no I/O.

A number is the UTC date and a count, such as 20260131002 for that day's second outage. It is far
above the numbers of other incidents, and a process that knows only the date can guess the first.
"""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final
from uuid import UUID

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.crypto import salted_hmac

from coordination import conf

PER_DAY: Final = 1_000


@dataclass(frozen=True, slots=True, order=True)
class NumberedOutage:
    """The current outage, or the next one if the times (epoch milliseconds) are 0."""

    number: int
    seen_ms: int = 0
    started_ms: int = 0


def first_number(at_ms: int) -> int:
    """Return the number of the first outage on the day of `at_ms`."""
    return int(f"{datetime.fromtimestamp(at_ms / 1000, UTC):%Y%m%d}") * PER_DAY + 1


def project_uuid(label: str) -> str:
    """Return a UUID that is the same on all hosts of the project, and differs between projects."""
    # Not the database's HOST, which each machine may spell differently.
    name = settings.DATABASES[conf.current().transactions.using]["NAME"]
    try:
        secret = settings.SECRET_KEY
    except ImproperlyConfigured:  # a project without a web server may have none
        secret = conf.current().node
    digest = salted_hmac("concord.outage", f"{name} {label}", secret, algorithm="sha256").digest()
    return str(UUID(bytes=digest[:16], version=4))


def alert_id(number: int, channel: str) -> str:
    """Return the id of the alert that the outage with this number has begun."""
    return project_uuid(f"{number} {channel}")
