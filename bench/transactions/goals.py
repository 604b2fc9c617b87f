"""The speed goals. They are printed, never asserted."""

from collections.abc import Mapping, Sequence

from bench.harness.chunks import Series
from bench.harness.report import Goal, Table, against
from bench.transactions.case_names import (
    CELERY_1,
    CELERY_32,
    CHORDS,
    DBOS_1,
    DBOS_32,
    GETS,
    LAST_AGENT,
    PAXOS,
    RAW,
    REGISTER,
    UNAWAITED,
)


def goals(inline: Table, with_workers: Table) -> list[Goal]:
    """Return the goals, with None for figures that could not be measured."""
    register, last = inline.speed(REGISTER), inline.speed(LAST_AGENT)
    series = with_workers.series
    awaited = _faster(series, CELERY_1, (CHORDS, GETS))
    any_form = _faster(series, CELERY_1, (CHORDS, GETS, UNAWAITED))
    paxos = _faster(inline.series, PAXOS, (REGISTER,))
    dbos = _faster(series, REGISTER, (DBOS_1,))
    return [
        Goal("register form x raw, bodies by Django's cursors", 0.28, register),
        Goal("register form x raw, engine's statements pipelined outside them", 0.5, register),
        Goal("last agent x raw, bodies by Django's cursors", 0.35, last),
        Goal("last agent x raw, engine's statements pipelined outside them", 0.6, last),
        Goal("Paxos commit x register form (1/1.3)", 0.77, paxos),
        Goal("register form x DBOS at 1", 3, dbos),
        against(with_workers, "through Celery at 32 x raw", 0.7, CELERY_32, RAW),
        against(with_workers, "through Celery at 32 x DBOS at 32", 1.2, CELERY_32, DBOS_32),
        Goal("through Celery at 1 x best naive form that awaits its commits", 2, awaited),
        Goal("through Celery at 1 x best naive form of all", 2, any_form),
    ]


def _faster(series: Mapping[str, Series], name: str, others: Sequence[str]) -> float | None:
    """Return how many times faster the case is than the fastest of `others`."""
    known = [series[other] for other in others if other in series]
    if name not in series or not known:
        return None
    return min(series[name].speed_against(other) for other in known)
