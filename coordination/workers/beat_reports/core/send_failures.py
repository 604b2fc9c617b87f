"""The entries of a beat that have failed since their last successful send."""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

REPEATED_MS: Final = 30_000
"""How long an entry must have been failing, if it has failed again. A failover fits in."""
SINGLE_MS: Final = 90_000
"""How long after a single failure an entry counts as failing. Its next run may be a day away."""
ENTRIES_MAX: Final = 100
"""How many failing entries a beat's record holds. In an outage, all of them fail."""


class SendFailure(NamedTuple):
    """The failed sends of one entry in a row. Times are ages."""

    error: str
    """The class of the latest exception. Its message could quote the task's arguments."""
    first_ago_ms: int
    last_ago_ms: int

    @property
    def is_lasting(self) -> bool:
        """Whether health reports it."""
        is_repeated = self.first_ago_ms > self.last_ago_ms
        return self.first_ago_ms >= (REPEATED_MS if is_repeated else SINGLE_MS)


class EntrySends(NamedTuple):
    """What one process has seen of an entry since its last report."""

    has_succeeded: bool
    failure: SendFailure | None = None
    """The failures that have followed the last success."""


def merge(
    stored: Mapping[str, SendFailure], sends: Mapping[str, EntrySends]
) -> dict[str, SendFailure]:
    """Return the failures after these sends, the oldest first. It is idempotent."""
    failures = dict(stored)
    for name, (has_succeeded, failure) in sends.items():
        if has_succeeded:
            failures.pop(name, None)
        if failure is not None:
            first_ago_ms = max(failure.first_ago_ms, failures.get(name, failure).first_ago_ms)
            failures[name] = failure._replace(first_ago_ms=first_ago_ms)
    oldest_first = sorted(failures.items(), key=lambda item: -item[1].first_ago_ms)
    return dict(oldest_first[:ENTRIES_MAX])


def to_json(failures: Mapping[str, SendFailure], *, now_ms: int) -> str:
    """Serialize the failures, with times instead of ages."""
    return json.dumps(
        {
            name: [failure.error, now_ms - failure.first_ago_ms, now_ms - failure.last_ago_ms]
            for name, failure in failures.items()
        }
    )


def from_json(text: str | None, *, now_ms: int) -> dict[str, SendFailure]:
    """Parse the result of `to_json`. A record without failures has none."""
    return {
        name: SendFailure(error, first_ago_ms=now_ms - first_ms, last_ago_ms=now_ms - last_ms)
        for name, (error, first_ms, last_ms) in json.loads(text or "{}").items()
    }
