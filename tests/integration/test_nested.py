"""A transaction begun in a participant's body is a part of the one that the body works for."""

import secrets
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from coordination import counter, distributed_transaction
from coordination.exceptions import TransactionAborted
from coordination.transactions import runner
from coordination.transactions.ended import named
from coordination.transactions.examination import Examiner
from coordination.transactions.tables import Branch, Transaction
from coordination.transactions.types import Form, Mode, Vote, Work
from tests.databases import ALIASES
from tests.integration import broker
from tests.integration.ledger import amount, prepared
from tests.integration.orders import TO_B, TO_HOME
from tests.integration.saga_runs import by_workers, work_off
from tests.integration.saga_steps import hooks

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
    """Run an order alone; returns its gid."""
    with distributed_transaction("order") as tx:
        tx.enlist(f"test.order.{using}", parts=parts, cents=10 * len(parts), **args)
    assert tx.result(until="applied") == "committed"
    return tx.gid


def shape(gid: str) -> list[tuple[int | None, str, str | None]]:
    rows = Branch.objects.filter(transaction=gid).order_by("seq")
    return list(rows.values_list("parent", "form", "actual"))


def test_what_a_body_begins_commits_with_its_branch() -> None:
    gid = ordered(TO_B, TO_HOME)

    assert amounts() == (80, 110, 110)
    nested = (1, "prepare", "committed")
    assert shape(gid) == [(None, "prepare", "committed"), nested, nested]
    assert Transaction.objects.count() == 1


def test_a_body_may_find_nothing_to_enlist() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.bank_a", parts=[], cents=10)

    assert amounts() == (90, 100, 100)


@pytest.mark.parametrize("using", ["bank_a", "default"])
def test_a_nested_no_aborts_all(using: str) -> None:
    with pytest.raises(TransactionAborted, match="insufficient funds"):
        ordered(TOO_MUCH, using=using)

    assert (amounts(), prepared("bank_a"), prepared("default")) == ((100, 100, 100), [], [])


def test_the_outer_no_aborts_what_was_begun_in_it() -> None:
    with pytest.raises(TransactionAborted, match="sold out"):
        ordered(TO_B, no="sold out")

    assert (amounts(), Branch.objects.count()) == ((100, 100, 100), 1)


def test_a_last_agent_waits_for_what_others_have_begun() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.bank_a", parts=[TO_B], cents=10)
        tx.enlist("test.home.add", cents=0)

    assert tx.result(until="applied") == "committed"
    assert amounts() == (90, 110, 100)
    assert [form for _, form, _ in shape(tx.gid)] == ["prepare"] * 3


def test_a_last_agent_may_begin_more_itself() -> None:
    ordered(TO_B, using="default")

    assert amounts() == (100, 110, 90)


def test_nested_in_nested_is_a_part_too() -> None:
    inner = ("test.order.bank_b", {"parts": [TO_HOME], "cents": 0})

    gid = ordered(inner)

    assert amounts() == (90, 100, 110)
    assert [parent for parent, _, _ in shape(gid)] == [None, 1, 2]


def test_a_reserved_branch_may_begin_more() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.held", parts=[TO_HOME])
    assert tx.result(until="applied") == "committed"
    assert amounts() == (100, 90, 110)

    with pytest.raises(TransactionAborted), distributed_transaction("order") as tx:
        tx.enlist("test.order.held", parts=[("test.home.add", {"cents": -500})])
    assert tx.result(until="applied") == "aborted"
    assert amounts() == (100, 90, 110)


def test_an_order_that_wrote_nothing_itself_leaves_it_to_its_parts() -> None:
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.bank_a", parts=[TO_B])

    assert tx.result(until="applied") == "committed"
    assert amounts() == (100, 110, 100)


def test_what_a_slow_body_has_begun_has_what_is_left_of_the_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    passed_s = [0]
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + passed_s[0])
    monkeypatch.setattr("coordination.transactions.together.clock", clock)
    hooks["order"] = lambda: passed_s.append(passed_s.pop() + 11)

    ordered(("test.b.hold", {"cents": 10}))

    assert amounts() == (90, 90, 100)


def test_workers_are_asked_for_what_a_body_of_theirs_has_begun() -> None:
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
def test_the_audit_finds_nothing_broken(protocol: str) -> None:
    with distributed_transaction("order", protocol=protocol) as tx:
        tx.enlist("test.order.bank_a", parts=[TO_B], cents=10)
        tx.enlist("test.home.add", cents=0)
    tx.result(until="applied")

    found = Examiner(node="bank").examine(named("default", [tx.gid], within_ms=60_000))

    assert (len(found.judged), found.findings, amounts()) == (1, (), (90, 110, 100))


def refused(match: str, **args: Any) -> None:
    with pytest.raises(TransactionAborted, match=match):
        ordered(TO_B, **args)
    assert (amounts(), Branch.objects.filter(parent=1).count()) == ((100, 100, 100), 0)


def test_what_only_the_outer_transaction_can_have_is_refused() -> None:
    refused("a part of .* its own deadline and key: leave that out", deadline=5, key="k")
    hooks["order"] = lambda: distributed_transaction("inner").result()
    refused("cannot be waited for in the body that began it")


def test_where_the_voters_are_fixed_before_it_begins_a_body_begins_nothing() -> None:
    tx = distributed_transaction("order", protocol="saga")
    tx.enlist("test.order.bank_a", parts=[TO_B], cents=10)
    tx.submit()

    assert tx.result(until="applied") == "aborted"
    assert "protocol 'saga' cannot take in" in Transaction.objects.get(gid=tx.gid).reason
    assert amounts() == (100, 100, 100)


def test_the_body_of_another_projects_branch_begins_nothing() -> None:
    args = {"parts": [TO_B], "cents": 10}
    theirs = Work(
        gid="shop-00000000-0000000000000000",
        seq=1,
        participant="test.order.bank_a",
        using="bank_a",
        mode=Mode.XA,
        form=Form.PREPARE,
        args=args,
        remaining_ms=10_000,
    )

    ballot = runner.answer(theirs)

    assert (ballot.vote, "another project's" in ballot.reason) == (Vote.NO, True)
    assert (amounts(), prepared("bank_a")) == ((100, 100, 100), [])


def test_a_step_after_the_decision_begins_nothing() -> None:
    hooks["confirm"] = lambda: distributed_transaction("late")
    with distributed_transaction("order") as tx:
        tx.enlist("test.order.held", parts=[TO_HOME])

    assert tx.result() == "committed"
    told = Branch.objects.get(transaction=tx.gid, seq=1).last_error
    assert "follows the decision" in told
    assert "begin it in a Celery task, sent by its delay()" in told
