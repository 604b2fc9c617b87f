"""The summary of commits shows each name's errors, even if no transaction was recorded."""

import pytest

from coordination.transactions.core.endings import Ending
from dashboard.format.timestamps import now_ms
from tests.support.dashboard.users import signed_in, viewer
from tests.support.transactions.ending_counts import a_count, store

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


def test_names_errors_and_options():
    client = signed_in(viewer())
    assert "No commit was counted" in client.get("/commit-summary/").text
    store(*(a_count(error=f"<error {n}>", count=n) for n in range(1, 5)))
    store(a_count("refund", Ending.DONE, total_ms=9, longest_ms=9))

    def names(query):
        return [row.summary.name for row in client.get(f"/commit-summary/?{query}").context["rows"]]

    assert names("") == ["checkout", "refund"]
    assert names("range=15m&sort=-longest_ms") == ["refund", "checkout"]
    assert names("name=%00") == []
    overview = client.get("/commit-summary/").text
    assert "&lt;error 4&gt;" in overview
    assert "error 1" not in overview
    assert "error 1" in client.get("/commit-summary/?name=checkout").text
    assert "is not a valid range" in client.get("/commit-summary/?range=1y").text


def test_the_latest_error_comes_first():
    store(*(a_count(error=f"earlier {n}", count=9, last_ms=now_ms() - 60_000) for n in range(4)))
    store(a_count(error="read-only"))

    (row,) = signed_in(viewer()).get("/commit-summary/").context["rows"]

    assert row.errors[0].error == "read-only"
