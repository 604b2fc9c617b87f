"""An invalid saga raises an error that names the rule, before any I/O."""

from collections.abc import Iterator
from typing import Any

import pytest

from coordination import Saga, distributed_transaction
from coordination.exceptions import InvalidArgument, UnknownParticipant
from coordination.transactions import tasks
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.participants import registry
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.transactions import saga_steps
from tests.support.transactions.saga_steps import journal

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _journals(transactional_db: None) -> Iterator[None]:
    with saga_steps.journals():
        yield
        assert journal() == []
        assert not Transaction.objects.exists()


def saga() -> DistributedTransaction:
    return distributed_transaction("order", protocol="saga")


def refused(match: str, tx: DistributedTransaction, name: str, **options: Any) -> None:
    with pytest.raises(InvalidArgument, match=match):
        tx.enlist(name, step="x", cents=1, **options)


@pytest.mark.parametrize("option", [{"after": []}, {"pivot": True}])
def test_after_and_pivot_are_rejected_outside_a_saga(option: dict[str, Any]) -> None:
    refused('pass protocol="saga"', distributed_transaction("plain"), "test.saga.a", **option)


@pytest.mark.parametrize("after", [1, "1", [1], ["1"], [None], True])
def test_after_takes_the_steps_that_enlist_returned(after: Any) -> None:
    refused("that enlist", saga(), "test.saga.a", after=after)


def test_after_rejects_a_bare_step() -> None:
    tx = saga()
    refused("a list", tx, "test.saga.a", after=tx.enlist("test.saga.b", step="1", cents=1))


def test_step_of_another_transaction_is_rejected() -> None:
    refused("of another", saga(), "test.saga.a", after=[saga().enlist("test.a.add", cents=1)])


def test_second_pivot_is_rejected() -> None:
    tx = saga()
    tx.enlist("test.saga.a", pivot=True, step="1", cents=1)
    refused("step 1 is already the pivot", tx, "test.saga.b", pivot=True)
    refused("True or False", tx, "test.saga.b", pivot="yes")


def test_step_without_compensate_must_be_at_or_after_the_pivot() -> None:
    tx = saga()
    refused("no compensate", tx, "test.saga.ship_a")
    one = tx.enlist("test.saga.a", step="1", cents=1)
    tx.enlist("test.saga.ship_a", pivot=True, step="2", cents=1)
    refused("no compensate", tx, "test.saga.ship_b", after=[one])
    tx.enlist("test.saga.ship_b", step="3", cents=1)


def test_a_refused_step_leaves_the_order_as_it_was() -> None:
    tx = saga()
    first = tx.enlist("test.saga.a", step="1", cents=1)
    refused("no compensate", tx, "test.saga.ship_a")
    with pytest.raises(UnknownParticipant):
        tx.enlist("test.saga.nobody", step="2")

    assert (first.number, tx.enlist("test.saga.b", step="2", cents=1).number) == (1, 2)


def test_a_saga_without_action_is_refused_where_it_is_defined() -> None:
    with pytest.raises(InvalidArgument, match="Nothing lacks action"):
        type("Nothing", (Saga,), {"name": "test.saga.nothing"})
    with pytest.raises(InvalidArgument, match="compensate must be a method"):
        body = {"name": "test.saga.odd", "action": lambda self, ctx: None, "compensate": 7}
        type("Odd", (Saga,), body)

    assert not {"test.saga.nothing", "test.saga.odd"} & set(registry.registered())


@pytest.mark.parametrize("after", ["1", [0], [2], ["1"], [3], [1.0], [True], [[1]], {}])
def test_begin_task_takes_predecessors_as_step_numbers(after: Any) -> None:
    step = {"participant": "test.saga.a", "args": {"step": "1", "cents": 1}}
    told = tasks.begin("order", [step, step | {"after": after}], op_id="1", protocol="saga")

    assert (told["ok"], told["applied"]) == (False, False)
    assert "from 1" in told["message"]


def test_begin_task_rejects_reserved_argument_names() -> None:
    step = {"participant": "test.saga.a", "args": {"step": "1", "cents": 1, "pivot": True}}
    told = tasks.begin("order", [step], op_id="1", protocol="saga")

    assert "cannot be called 'pivot'" in told["message"]
