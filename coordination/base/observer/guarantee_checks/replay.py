"""Rechecks all stored events of one kind of object, such as locks, for violated guarantees.

`manage.py concord verify` uses this module.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from coordination.base.observer.storage.reading import history_pages
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayResult:
    """The result of checking all retained events, or the current state of the stores."""

    counts: Mapping[str, int]
    """The number of items that were checked, by kind, such as "queues" and "messages"."""
    findings: Sequence[Mapping[str, Any]]
    """The violations as JSON objects with `key`, `kind`, `sentence` and `evidence`."""
    skipped: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Lists of messages, each naming a store or object that could not be checked and the reason.

    Each key, such as "unread", becomes a top-level key in the result of `as_json()`.
    """
    unproven: bool
    """Whether the check was incomplete, so that it may have missed a violation.

    That is the case if events were lost, or a store or object could not be checked.
    """

    def as_json(self) -> dict[str, Any]:
        """Return the result as a JSON object."""
        return {**self.counts, **self.skipped, "findings": self.findings}


def retained_events(using: str, object_type: str) -> Iterator[StoreEvent]:
    """Yield the stored events of one object type, in feed order.

    Events that the observer has not processed yet are left out.
    """
    for page in history_pages(using, object_type):
        yield from page


def replay_result(
    counts: Mapping[str, int], findings: Sequence[Finding], *, last: str
) -> ReplayResult:
    """Build a `ReplayResult` from a checker's counts and the violations that it found.

    `last` names the one entry of `counts` that is a timestamp instead of a count, such as
    "last_grant_us". That entry is left out of the result.
    """
    return ReplayResult(
        counts={name: count for name, count in counts.items() if name != last},
        findings=[each.as_json() for each in findings],
        unproven=counts["gaps"] > 0,
    )
