"""Isolation for tests that list or resolve orphans."""

import pytest

from coordination.transactions.recovery import open_holds


@pytest.fixture
def without_foreign_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide every hold from a test that creates none.

    Redis and ZooKeeper outlive a test, so other tests' holds would look like orphans. The stores
    are still scanned, and unreachable ones are still reported.
    """
    list_holds = open_holds.list_holds
    monkeypatch.setattr(open_holds, "list_holds", lambda: ([], list_holds()[1]))
