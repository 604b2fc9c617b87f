"""Transactions are pruned in the end even if the project runs no observer."""

import pytest

from coordination.base.observer.records import Violation
from coordination.transactions.recovery.pruner import RetainReason
from coordination.transactions.recovery.unobserved_transactions import skip_audits
from coordination.transactions.stores.tables import Transaction
from tests.support.observing.event_cap import dropped
from tests.support.observing.observing import an_observer, hold, move
from tests.support.transactions import ledger
from tests.support.transactions.retention import (
    ALIASES,
    _nothing_seen,
    age,
    everywhere,
    fates,
    forget,
    judge,
    remembered,
)

__all__ = ["_nothing_seen"]

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("event_cap"),
]


def test_transactions_are_pruned_after_two_retention_periods() -> None:
    move()
    hold(spend=-500)
    age(days=13)
    forget()
    assert fates() == [RetainReason.UNAUDITED] * 2

    age(days=2)
    forget()
    assert (remembered(), everywhere(), dropped()) == (0, 0, {"transaction": 2})


def test_transaction_waits_for_an_observer_that_ran_recently() -> None:
    observer = an_observer(None)
    observer.step()
    observer.maintain()
    move()
    age(days=15)
    forget()

    assert (fates(), dropped()) == ([RetainReason.UNAUDITED], {})


def test_heuristic_outcome_and_operator_action_stay() -> None:
    Transaction.objects.filter(gid=move()).update(heuristic="mixed")
    sql = """SELECT concord_emit(
        p_kind => 'transaction.resolved', p_gid => %s, p_version => 99, p_node => 'bank',
        p_by => 'ada', p_data => '{}')"""
    ledger.execute("default", sql, move())
    age(days=15)
    before = (remembered(), everywhere())
    forget()

    assert (remembered(), everywhere()) == before


def test_observer_that_starts_in_the_middle_of_pruning_finds_no_violation() -> None:
    move()
    age(days=15)
    skip_audits()
    for using in ALIASES:
        ledger.execute(using, "DELETE FROM concord_witness")
    judge()

    assert not Violation.objects.exists()
