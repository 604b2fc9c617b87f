"""The time limits and the time budget of comparing records with a store."""

from datetime import UTC, datetime

import pytest

from coordination.base.observer.guarantee_checks.comparisons import (
    TIME_SHARE,
    Comparison,
    TimeBudget,
    as_evidence,
    resume_comparisons,
)


def at(seconds: float) -> datetime:
    return datetime.fromtimestamp(1_000 + seconds, UTC)


def test_long_round_over_many_names_stays_recent() -> None:
    progress = Comparison("redis", 1_000).advanced(at(0), 100_000)
    for second in range(1, 1_000):
        progress = progress.advanced(at(second), 100, after="a")
        assert progress.is_complete(at(second))
        assert not progress.overdue_reason(at(second))


def test_round_that_never_ends_is_overdue() -> None:
    progress = Comparison("redis", 1_000).advanced(at(0), 1, after="a")
    assert progress.advanced(at(61), 1, after="b").overdue_reason(at(61))


def test_round_starts_again_after_an_outage() -> None:
    saved = Comparison("redis", 1_000).advanced(at(0), 5).advanced(at(1), 2, after="a")
    progress = resume_comparisons(as_evidence([saved]), ["redis"], at(600))["redis"]
    assert not progress.after
    progress = progress.advanced(at(600), 2, after="a")
    assert not progress.is_complete(at(600))
    assert not progress.overdue_reason(at(600))


def test_budget_limits_the_share_of_time() -> None:
    budget, batches = TimeBudget(), 0
    for tick in range(10_000):
        if budget.allows(tick / 10):
            budget.spend(tick / 10, (tick + 1) / 10)
            batches += 1
    assert batches / 10_000 == pytest.approx(TIME_SHARE, rel=0.02)
