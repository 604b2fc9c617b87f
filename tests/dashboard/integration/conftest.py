"""Isolate tests from earlier workers, and fail those that use an undefined template variable."""

from collections.abc import Iterator

import pytest

from coordination.runtime.retry import RetryBackoff
from dashboard.limits import OUTAGE_S
from dashboard.workers import queries as worker_queries
from tests.support.dashboard import freshness
from tests.support.dashboard.template_variables import undefined_variables
from tests.support.dashboard.workers import forget_workers

current_observer = freshness.current_observer


@pytest.fixture(autouse=True)
def _no_earlier_workers(django_db_setup: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Discard the heartbeats and the Redis backoff that an earlier test may have left."""
    forget_workers()
    monkeypatch.setattr(worker_queries._Outage, "pause", RetryBackoff(OUTAGE_S, OUTAGE_S))


@pytest.fixture(autouse=True)
def undefined() -> Iterator[list[str]]:
    with undefined_variables() as names:
        yield names
    assert not names, f"Undefined template variables: {sorted(set(names))}"
