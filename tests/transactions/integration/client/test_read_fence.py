"""After `read_fence`, every transaction that was decided earlier is fully visible."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from coordination import distributed_transaction, read_fence
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.transactions.client import read_fence as fence
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import broker
from tests.support.transactions.ledger import amount
from tests.support.transactions.saga_runs import sweep_until_it_ended

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _no_messages(ledgers: None) -> Iterator[None]:
    yield
    broker.clear()


def move() -> None:
    with distributed_transaction("move", deadline=60) as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)


def test_fence_waits_until_decided_transactions_are_applied(
    die_at: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    die_at("branch.finish.before", move)
    waits = threading.Event()
    asked = fence._unapplied

    def ask_and_report(*args):
        unapplied = asked(*args)
        waits.set()
        return unapplied

    monkeypatch.setattr(fence, "_unapplied", ask_and_report)

    def read() -> tuple[int, int]:
        read_fence("bank_a", "bank_b", wait=30)
        return amount("bank_a"), amount("bank_b")

    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(partial(disconnected, read))
        assert waits.wait(30)
        assert not reading.done()
        sweep_until_it_ended(Transaction.objects.get().gid)

        assert reading.result(30) == (90, 110)


def test_timeout_names_the_unapplied_transactions(die_at: Callable[..., None]) -> None:
    die_at("branch.finish.before", move)

    with pytest.raises(OutcomeUnknown, match=Transaction.objects.get().gid):
        read_fence(wait=0)


def test_fence_ignores_other_databases(die_at: Callable[..., None]) -> None:
    die_at("branch.finish.before", move)

    read_fence("default", wait=0)


def test_fence_ignores_undecided_transactions(die_at: Callable[..., None]) -> None:
    die_at("branch.vote.before", move)

    read_fence(wait=0)


def test_an_unknown_database_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="Did you mean 'bank_a'"):
        read_fence("bank_c_a")


def test_a_rejected_query_raises_store_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fence, "UNAPPLIED", fence.UNAPPLIED + " LIMIT -1")

    with pytest.raises(StoreUnavailable):
        read_fence()
