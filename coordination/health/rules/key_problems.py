"""Finds the keys that one running process uses and another lacks. Does no I/O."""

from collections.abc import Iterator, Sequence

from coordination.health import thresholds
from coordination.health.facts import HealthFacts
from coordination.health.types import Cause, HealthStatus, Problem
from coordination.workers.types import ProcessKind


def missing_key(purpose: str, key_id: str, **where: Sequence[str]) -> Problem:
    """Return the problem of a key for `encryption` or `signing`, with its places or processes."""
    return Problem(
        cause=Cause.KEY_MISSING,
        subject=f"{purpose} {key_id}".strip(),
        status=HealthStatus.DEGRADED,
        params={name: each[: thresholds.AFFECTED_MAX] for name, each in where.items()},
    )


def find(facts: HealthFacts) -> Iterator[Problem]:
    """Yield a problem for each key that a running process would need to read another's work."""
    if not facts.needs.checks_keys:
        return
    # The observer runs no work, and only Celery's workers verify signatures.
    live = [
        each
        for each in facts.heartbeats or ()
        if not each.is_silent and each.report.kind is not ProcessKind.OBSERVE
    ]
    workers = [each for each in live if each.report.kind is ProcessKind.WORKER]
    writers = [facts.needs.current_keys, *(each.report.current_keys for each in live)]
    for purpose, readers in (("encryption", live), ("signing", workers)):
        for key in sorted({keys[purpose] for keys in writers if purpose in keys}):
            lacking = [
                r.name for r in readers if key not in r.report.known_keys.get(purpose, [key])
            ]
            if lacking:
                yield missing_key(purpose, key.rpartition(":")[0], processes=lacking)
