"""A transaction that begins in a participant's body joins the outer transaction."""

import secrets
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from coordination import counter, distributed_transaction
from coordination.exceptions import TransactionAborted
from coordination.transactions.core.types import BranchWork, Form, Mode, Vote
from coordination.transactions.execution import action_runner
from coordination.transactions.observe.audit_queries import named
from coordination.transactions.observe.verifier import AtomicityVerifier
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.transactions import broker
from tests.support.transactions.ledger import amount, prepared
from tests.support.transactions.orders import TO_B, TO_HOME
from tests.support.transactions.saga_runs import by_workers, work_off
from tests.support.transactions.saga_steps import hooks

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TOO_MUCH = ("test.b.add", {"cents": -500})


@pytest.fixture(autouse=True)
def _no_hooks(ledgers: None) -> Iterator[None]:
    hooks.clear()
    yield
    hooks.clear()
    broker.clear()


def amounts() -> tuple[int, ...]:
    return tuple(amount(using) for using in ("bank_a", "bank_b", "default"))


def ordered(*parts: Any, using: str = "bank_a", **args: Any) -> str:
    """Run a transaction with a single order, and return its gid."""
    with distributed_transaction("order") as tx:
        tx.enlist(f"test.order.{using}", parts=parts, cents=10 * len(parts), **args)
    assert tx.result(until="applied") == "committed"
    return tx.gid


def shape(gid: str) -> list[tuple[int | None, str, str | None]]:
    rows = Branch.objects.filter(transaction=gid).order_by("seq")
    return list(rows.values_list("parent", "form", "actual"))


def test_nested_branches_commit_with_their_parent() -> None:
    gid = ordered(TO_B, TO_HOME)

    assert amounts() == (80, 110, 110)
    nested = (1, "prepare", "committed")
    assert shape(gid) == [(None, "prepare", "committed"), nested, nested]
    assert Transaction.objects.count() == 1


def test_nested_transaction_may_be_empty() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.bank_a", parts=[], cents=10)

    assert amounts() == (90, 100, 100)


@pytest.mark.parametrize("using", ["bank_a", "default"])
def test_nested_no_vote_aborts_the_outer_transaction(using: str) -> None:
    with pytest.raises(TransactionAborted, match="insufficient funds"):
        ordered(TOO_MUCH, using=using)

    assert (amounts(), prepared("bank_a"), prepared("default")) == ((100, 100, 100), [], [])


def test_outer_no_aborts_the_nested_branches() -> None:
    with pytest.raises(TransactionAborted, match="sold out"):
        ordered(TO_B, no="sold out")

    assert (amounts(), Branch.objects.count()) == ((100, 100, 100), 1)


def test_last_agent_waits_for_nested_branches() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.bank_a", parts=[TO_B], cents=10)
        tx.enlist("test.home.add", cents=0)

    assert tx.result(until="applied") == "committed"
    assert amounts() == (90, 110, 100)
    assert [form for _, form, _ in shape(tx.gid)] == ["prepare"] * 3


def test_last_agent_may_nest() -> None:
    ordered(TO_B, using="default")

    assert amounts() == (100, 110, 90)


def test_nesting_can_be_repeated() -> None:
    inner = ("test.order.bank_b", {"parts": [TO_HOME], "cents": 0})

    gid = ordered(inner)

    assert amounts() == (90, 100, 110)
    assert [parent for parent, _, _ in shape(gid)] == [None, 1, 2]


def test_tcc_branch_may_nest() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.held", parts=[TO_HOME])
    assert tx.result(until="applied") == "committed"
    assert amounts() == (100, 90, 110)

    with pytest.raises(TransactionAborted), distributed_transaction("order") as tx:
        tx.enlist("test.order.held", parts=[("test.home.add", {"cents": -500})])
    assert tx.result(until="applied") == "aborted"
    assert amounts() == (100, 90, 110)


def test_read_only_parent_may_have_nested_branches() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.bank_a", parts=[TO_B])

    assert tx.result(until="applied") == "committed"
    assert amounts() == (100, 110, 100)


def test_nested_branches_get_the_remaining_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    passed_s = [0]
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + passed_s[0])
    monkeypatch.setattr("coordination.transactions.execution.branch_group.clock", clock)
    hooks["order"] = lambda: passed_s.append(passed_s.pop() + 11)

    ordered(("test.b.hold", {"cents": 10}))

    assert amounts() == (90, 90, 100)


def test_worker_requests_the_branches_that_its_body_nested() -> None:
    with by_workers(participants="test.*"):
        tx = distributed_transaction("order", wait=False)
        tx.enlist("test.order.bank_a", parts=[TO_B, TO_HOME], cents=20)
        tx.submit()
        work_off()  # each message twice

    assert tx.result(until="applied") == "committed"
    assert amounts() == (80, 110, 110)


def test_a_body_may_publish_and_add() -> None:
    sold = counter(f"sold:{secrets.token_hex(4)}")
    hooks["order"] = lambda: adds(sold.name)

    ordered(TO_B)

    assert sold.get() == 1


def adds(name: str) -> None:
    with distributed_transaction("count") as tx:
        tx.add(name, 1)


@pytest.mark.parametrize("protocol", ["2pc", "3pc"])
def test_nested_transaction_passes_the_audit(protocol: str) -> None:
    with distributed_transaction("order", protocol=protocol) as tx:
        tx.enlist("test.order.bank_a", parts=[TO_B], cents=10)
        tx.enlist("test.home.add", cents=0)
    tx.result(until="applied")

    found = AtomicityVerifier(node="bank").verify(named("default", [tx.gid], within_ms=60_000))

    assert (len(found.checked), found.findings, amounts()) == (1, (), (90, 110, 100))


def refused(match: str, **args: Any) -> None:
    with pytest.raises(TransactionAborted, match=match):
        ordered(TO_B, **args)
    assert (amounts(), Branch.objects.filter(parent=1).count()) == ((100, 100, 100), 0)


def test_nested_transaction_rejects_outer_options() -> None:
    refused("joins .* its own deadline and key", deadline=5, key="k")
    hooks["order"] = lambda: distributed_transaction("inner").result()
    refused("cannot be waited for")


def test_nesting_votes_no_in_protocols_with_fixed_voters() -> None:
    tx = distributed_transaction("order", protocol="saga")
    tx.enlist("test.order.bank_a", parts=[TO_B], cents=10)
    tx.submit()

    assert tx.result(until="applied") == "aborted"
    assert "protocol 'saga' does not support" in Transaction.objects.get(gid=tx.gid).reason
    assert amounts() == (100, 100, 100)


def test_nesting_votes_no_in_another_projects_branch() -> None:
    args = {"parts": [TO_B], "cents": 10}
    theirs = BranchWork(
        gid="shop-00000000-0000000000000000",
        seq=1,
        participant="test.order.bank_a",
        using="bank_a",
        mode=Mode.XA,
        form=Form.PREPARE,
        args=args,
        remaining_ms=10_000,
    )

    ballot = action_runner.prepare_branch(theirs)

    assert (ballot.vote, "another project" in ballot.reason) == (Vote.NO, True)
    assert (amounts(), prepared("bank_a")) == ((100, 100, 100), [])


def test_nesting_is_rejected_after_the_decision() -> None:
    hooks["confirm"] = lambda: distributed_transaction("late")
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.held", parts=[TO_HOME])

    assert tx.result() == "committed"
    told = Branch.objects.get(transaction=tx.gid, seq=1).last_error
    assert "was decided" in told
    assert "in a Celery task, sent with delay()" in told
