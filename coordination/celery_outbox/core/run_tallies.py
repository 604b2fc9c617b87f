"""Adds up the runs of Celery tasks, and combines saved sums with the rows between them."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from coordination.celery_outbox.core.states import CeleryState

OUTCOMES: Final = {
    "success": (CeleryState.SUCCEEDED,),
    # An operator moves rows between these states, so they are always summed up together.
    "failure": (CeleryState.FAILED, CeleryState.RETRIED, CeleryState.DISCARDED),
}


class Period(NamedTuple):
    """The times from `from_us` up to, but without, `until_us`."""

    from_us: int
    until_us: int


class RunTally(NamedTuple):
    """The sums of some runs. A wait counts from the later of creation and ETA."""

    runs: int = 0
    resent: int = 0
    started: int = 0
    """The runs that have a wait, and a duration once they have ended."""
    run_us: int = 0
    longest_run_us: int = 0
    wait_us: int = 0
    longest_wait_us: int = 0
    last_failure_us: int = 0
    last_error: str = ""
    last_failure_id: str = ""


def add_up(tallies: Iterable[RunTally]) -> RunTally:
    """Return the tally of all these runs."""
    parts = [RunTally(), *tallies]
    latest = max(parts, key=lambda part: part.last_failure_us)
    return latest._replace(
        runs=sum(part.runs for part in parts),
        resent=sum(part.resent for part in parts),
        started=sum(part.started for part in parts),
        run_us=sum(part.run_us for part in parts),
        longest_run_us=max(part.longest_run_us for part in parts),
        wait_us=sum(part.wait_us for part in parts),
        longest_wait_us=max(part.longest_wait_us for part in parts),
    )


def by_key[Key](tallies: Iterable[tuple[Key, RunTally]]) -> dict[Key, RunTally]:
    """Add up the tallies that have the same key."""
    groups: dict[Key, list[RunTally]] = {}
    for key, tally in tallies:
        groups.setdefault(key, []).append(tally)
    return {key: add_up(group) for key, group in groups.items()}


def split(period: Period, saved: Sequence[Period]) -> list[Period]:
    """Cut a period into saved periods and the gaps between them, the newest first.

    Two sweepers may have saved periods that overlap. Only one of those is used.
    """
    parts, until_us = [], period.until_us
    for each in sorted(saved, key=lambda each: each.until_us, reverse=True):
        if each.until_us <= until_us and each.from_us >= period.from_us:
            parts += [Period(each.until_us, until_us), each]
            until_us = each.from_us
    parts.append(Period(period.from_us, until_us))
    return [part for part in parts if part.from_us < part.until_us]
