"""With an external register, a no vote, an abort and the pivot's vote still give one outcome."""

from collections.abc import Callable, Iterator

import pytest

from coordination import distributed_transaction
from coordination.exceptions import TransactionAborted
from coordination.transactions import operations
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    Outcome,
    TransactionStatus,
    Vote,
)
from coordination.transactions.registers import external_decision
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.threads import at_once
from tests.support.transactions import broker, ledger, saga_steps
from tests.support.transactions.registers import by_workers
from tests.support.transactions.saga_runs import sweep_until_it_ended
from tests.support.transactions.saga_steps import hooks, journal

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

AT_THE_REGISTER = "tx.register.after"
"""The failpoint at which the register holds the outcome, but the row does not yet."""


@pytest.fixture
def ledgers(transactional_db: None) -> Iterator[None]:
    """Override the plain ledgers with ones that have a journal."""
    broker.clear()
    with saga_steps.journals():
        yield


@pytest.fixture(params=["zookeeper_registers", "redis_quorum"])
def register(request: pytest.FixtureRequest) -> str:
    name: str = request.getfixturevalue(request.param)
    return name


def order(register: str, *, refuse: bool = False) -> str:
    """Build a saga with one step followed by the pivot."""
    with distributed_transaction("order", protocol="saga", register=register, deadline=60) as tx:
        tx.enlist("test.saga.a", step="1", cents=-10, refuse=refuse)
        tx.enlist("test.saga.ship_b", pivot=True, step="2", cents=4)
    return tx.gid


def only() -> Transaction:
    return Transaction.objects.get()


def asked_to_abort() -> TransactionStatus:
    """Do the first half of a cancel or a timeout: the row returns the outcome to propose."""
    (standing,) = at_once(
        lambda: store().decide(only().gid, Outcome.ABORTED, reason="cancelled", by="a test")
    )
    assert standing is not None
    return standing


def test_no_vote_before_the_pivot_aborts_despite_any_crash(
    die_at: Callable[..., None], register: str
) -> None:
    die_at(AT_THE_REGISTER, lambda: order(register, refuse=True))
    row = sweep_until_it_ended(only().gid)

    assert (row.outcome, row.heuristic, journal()) == ("aborted", "", [])


def test_pivot_is_not_requested_while_an_abort_is_pending(register: str) -> None:
    canceller: list[TransactionStatus] = []
    hooks["1.action"] = lambda: canceller.append(asked_to_abort())
    # Paused until the pivot would have acted.
    hooks["2.action"] = lambda: at_once(lambda: _goes_on(canceller[0]))
    with pytest.raises(TransactionAborted):
        order(register)
    row = sweep_until_it_ended(only().gid)

    assert canceller[0].due is Outcome.ABORTED
    assert (row.outcome, row.heuristic) == ("aborted", "")
    assert journal() == ["action 1", "compensate 1"]


def _goes_on(standing: TransactionStatus) -> None:
    external_decision.decide(only().gid, standing, reason="cancelled", by="a test")


def test_abort_completes_if_its_caller_dies_before_the_register(
    register: str,
) -> None:
    hooks["1.action"] = lambda: asked_to_abort() and None
    with pytest.raises(TransactionAborted):
        order(register)
    row = sweep_until_it_ended(only().gid)

    assert (row.outcome, row.heuristic, row.unfinished) == ("aborted", "", 0)
    assert journal() == ["action 1", "compensate 1"]


def test_abort_waits_for_the_vote_of_a_requested_pivot(register: str) -> None:
    canceller: list[TransactionStatus] = []
    hooks["2.action"] = lambda: canceller.append(asked_to_abort())
    order(register)

    assert (canceller[0].outcome, canceller[0].due) == (None, None)
    assert (only().outcome, journal()) == ("committed", ["action 1", "action 2"])


@pytest.mark.parametrize("protocol", ["2pc", "3pc"])
def test_transaction_with_a_no_vote_cannot_be_committed(register: str, protocol: str) -> None:
    """The process that recorded the no vote died before it reached the register."""
    gid = by_workers({"protocol": protocol, "register": register})
    no = BranchBallot(seq=1, vote=Vote.NO, actual=ActualOutcome.ABORTED, reason="no room")
    store().vote(gid, [no], by="a test")
    resolution = operations.resolve(
        gid, outcome="committed", actor="ada", reason="everybody seems to agree"
    )

    assert resolution.outcome is Outcome.ABORTED
    assert (sweep_until_it_ended(gid).heuristic, ledger.amount("bank_a")) == ("", 100)
