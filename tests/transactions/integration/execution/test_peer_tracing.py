"""A transaction's trace reaches a peer project through the signed messages."""

import pytest

from coordination.transactions import tasks
from tests.support.databases import ALIASES
from tests.support.http.peer_projects import begin, far_tables, taken, their_project
from tests.support.transactions.spans import Traced, forget, trace_of

__all__ = ["far_tables"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def test_a_trace_goes_into_the_other_project_and_back(
    ours: None, traced: Traced, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin()
    forget(monkeypatch)
    with their_project():
        for kwargs in taken("far.prepare"):
            tasks.prepare_branches(**kwargs)
    forget(monkeypatch)
    for kwargs in taken("bank.decide"):
        assert tasks.vote(**kwargs)["ok"]
    forget(monkeypatch)
    with their_project():
        for kwargs in taken("far.finish"):
            tasks.finish_branches(**kwargs)

    far = [span for span in traced.spans if "test.far.add" in span["attributes"].values()]
    assert [span["name"] for span in far] == ["concord.prepare", "concord.finish"]
    assert len({trace_of(span) for span in traced.spans}) == 1
