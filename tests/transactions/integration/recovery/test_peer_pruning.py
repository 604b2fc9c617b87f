"""Duplicate messages for a peer's branch, after either project has pruned it."""

from types import SimpleNamespace
from typing import Any

import pytest
from django.conf import settings as django_settings
from django.test import override_settings

from coordination.runtime import clock
from coordination.transactions import tasks
from coordination.transactions.messaging import peer_signatures
from coordination.transactions.recovery import retention_loop
from tests.support.databases import ALIASES
from tests.support.http.peer_projects import (
    amounts,
    begin,
    far_tables,
    taken,
    their_project,
    work_off,
)
from tests.support.transactions import ledger
from tests.support.transactions.retention import age, forget, judge, left

__all__ = ["far_tables"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def copies() -> tuple[dict[str, Any], dict[str, Any], dict[str, Any]]:
    """Commit a transaction, and return copies of its prepare, vote and finish messages."""
    begin()
    (prepare,) = taken("far.prepare")
    with their_project():
        tasks.prepare_branches(**prepare)
    (vote,) = taken("bank.decide")
    tasks.vote(**vote)
    (finish,) = taken("far.finish")
    with their_project():
        tasks.finish_branches(**finish)
    work_off()
    assert amounts() == (90, 110)
    return prepare, vote, finish


def test_vote_for_a_pruned_transaction_does_nothing(ours: None) -> None:
    _, vote, _ = copies()
    judge()
    age(aliases=["default", "bank_a"])
    forget()

    told = tasks.vote(**vote)

    assert (told["ok"], told["applied"]) == (False, False)
    assert "is unknown" in told["message"]
    assert amounts() == (90, 110)


def test_peer_prunes_by_its_own_clock_and_rejects_old_copies(
    ours: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    prepare, _, finish = copies()
    with their_project():
        for _ in range(2):
            assert left("bank_b") == 1
            age(aliases=["bank_b"])
            retention_loop.run_once()
        assert left("bank_b") == 0

    a_week_later = SimpleNamespace(time_ms=lambda: clock.time_ms() + 7 * 86_400_000)
    monkeypatch.setattr(peer_signatures, "clock", a_week_later)
    with their_project():
        assert tasks.prepare_branches(**prepare) == "refused"
        assert tasks.finish_branches(**finish) == "refused"
    assert (amounts(), left("bank_b"), ledger.prepared("bank_b")) == ((90, 110), 0, [])


def test_branch_prepared_for_a_peer_is_never_pruned(ours: None) -> None:
    begin()
    with their_project():
        tasks.prepare_branches(**taken("far.prepare")[0])
        age(aliases=["bank_b"])
        retention_loop.run_once()
        retention_loop.run_once()
    assert len(ledger.prepared("bank_b")) == 1
    work_off()

    assert (amounts(), left("bank_b")) == ((90, 110), 1)


def test_peers_witness_is_not_checked_against_local_rows(ours: None) -> None:
    """A peer's rows are never here, so their absence does not mean that it was pruned."""
    copies()
    with their_project():
        age(aliases=["bank_b"])
        retention_loop.run_once()
        assert left("bank_b") == 1
        everyone = django_settings.COORDINATION | {"PEERS": {}}
        with override_settings(COORDINATION=everyone):
            retention_loop.run_once()
        assert left("bank_b") == 1
