"""Bad input to the public API raises an error that names the value and the rule, and writes
nothing.
"""

import math
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import current_app, shared_task
from django.db import connections, transaction

from coordination import distributed_transaction, participant
from coordination.base.observer.tables import Event
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    InvalidName,
    NotSupportedByStore,
    OutcomeUnknown,
    TransactionAborted,
    UnknownParticipant,
)
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.participants import registry
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import branch_modes, broker, ledger

pytestmark = WITH_LEDGERS

NOT_A_DURATION: list[Any] = [0, -1, 0.0, math.nan, math.inf, -math.inf, True, None, "10s", 1e300]
NOT_A_DURATION += [timedelta(0), timedelta(seconds=-1)]
NOT_A_NAME: list[Any] = ["", " ", "a\nb", "a*", "a{b}", "x" * 201, "é" * 101, None, True, b"a"]
NOT_A_KEY: list[Any] = ["", "x" * 201, "a\x00b", "a\ud800b", True, b"a", ["a"]]
NOT_JSON: list[Any] = [len, b"bytes", {1, 2}, timedelta(1), math.nan, math.inf]
NOT_JSON += [2**53, -(2**53), "a\x00b", "a\ud800b", {"a": [1, {"b": len}]}, {1: "a"}]


@participant("test.bad.anything", using="bank_a")
def anything(ctx: Any, value: Any) -> None:
    ledger.execute("bank_a", "SELECT 1")


def assert_nothing_written() -> None:
    assert not Transaction.objects.exists()
    assert not Event.objects.exists()
    assert broker.messages("bank.prepare") == []
    assert [ledger.amount(using) for using in ledger.ALIASES] == [100, 100, 100]


def refused(match: str, **options: Any) -> None:
    with pytest.raises(InvalidArgument, match=match) as told:
        distributed_transaction("bad", **options)
    assert told.value.applied is False
    assert_nothing_written()


@pytest.mark.parametrize("value", NOT_A_DURATION, ids=repr)
def test_a_deadline_is_a_positive_finite_number_of_seconds(value: Any) -> None:
    refused(r"deadline must be .*(seconds|timedelta)", deadline=value)


@pytest.mark.parametrize("seconds", [30 * 86_400, 2**53 / 1000 - 1])
def test_deadline_has_no_upper_limit(seconds: float) -> None:
    with distributed_transaction("patient", deadline=seconds) as tx:
        tx.enlist("test.a.add", cents=1)
        tx.enlist("test.b.hold", cents=1)

    assert tx.result() == "committed"


@pytest.mark.parametrize("value", NOT_A_NAME, ids=repr)
def test_invalid_or_too_long_transaction_name_is_rejected(value: Any) -> None:
    with pytest.raises(InvalidName, match="transaction name"):
        distributed_transaction(value)
    assert_nothing_written()


@pytest.mark.parametrize("value", NOT_A_KEY, ids=repr)
def test_a_key_is_text_of_1_to_200_characters(value: Any) -> None:
    refused("key must be", key=value)


def test_unsuitable_store_is_rejected_as_register() -> None:
    with pytest.raises(NotSupportedByStore, match="Store 'redis' cannot hold registers"):
        distributed_transaction("bad", register="redis")


def test_timeout_option_is_rejected_with_a_hint() -> None:
    refused(r"no timeout=.*deadline=.*wait=", timeout=5)


@pytest.mark.parametrize(
    ("options", "match"),
    [
        ({"protocol": "2cp"}, "Unknown protocol '2cp'. Did you mean '2pc'"),
        ({"protocol": None}, "Unknown protocol None"),
        ({"register": "databse"}, "Unknown register 'databse'. Did you mean 'database'"),
        ({"register": 7}, "Unknown register 7"),
        ({"register": "paxos"}, "'ACCEPTORS'] is empty"),
        ({"protocol": "paxos"}, "'ACCEPTORS'] is empty"),
        ({"protocol": "paxos", "register": "database"}, "register= out"),
        ({"deadlin": 5}, "Unknown option 'deadlin'. Did you mean 'deadline'"),
        ({"wait": 5}, "wait must be True or False, not 5: use deadline="),
        ({"then": print}, "`then` takes a Celery signature or task, not builtin"),
        ({"then": "a.task"}, "`then` takes a Celery signature or task, not str"),
    ],
    ids=str,
)
def test_unknown_option_or_value_suggests_the_closest_match(
    options: dict[str, Any], match: str
) -> None:
    refused(match, **options)


def enlisting(error: type[CoordinationError], match: str, name: Any, **args: Any) -> None:
    with pytest.raises(error, match=match), distributed_transaction("bad") as tx:
        tx.enlist("test.a.add", cents=1)
        tx.enlist(name, **args)
    assert_nothing_written()


def test_unknown_participant_suggests_the_closest_match() -> None:
    enlisting(UnknownParticipant, "Did you mean 'test.a.add'", "test.a.ad", cents=1)


def test_an_unknown_participant_of_our_own_node_is_refused_though_it_is_routed() -> None:
    enlisting(UnknownParticipant, "Unknown participant 'bank.nothing'", "bank.nothing")


@pytest.mark.parametrize("value", [*NOT_A_NAME, "a b", "a?", 7], ids=repr)
def test_invalid_participant_name_is_rejected(value: Any) -> None:
    enlisting(InvalidName, "participant name", value)


@pytest.mark.parametrize("value", NOT_JSON, ids=repr)
def test_error_names_the_argument_that_cannot_be_stored(value: Any) -> None:
    match = "argument 'value' of participant 'test.bad.anything'"
    enlisting(InvalidArgument, match, "test.bad.anything", value=value)


def test_oversized_arguments_error_names_the_limit() -> None:
    match = r"take 65548 bytes as JSON; the limit is 65536"
    enlisting(InvalidArgument, match, "test.bad.anything", value="x" * 65_536)


def test_arguments_just_within_the_size_limit_are_accepted() -> None:
    value = "x" * (65_536 - len('{"value":""}'))
    with distributed_transaction("large") as tx:
        tx.enlist("test.bad.anything", value=value)

    assert tx.result() == "committed"
    assert Transaction.objects.get().branches.get().args == {"value": value}


def test_arguments_nested_too_deep_are_refused() -> None:
    value: Any = 1
    for _ in range(sys.getrecursionlimit()):
        value = [value]
    enlisting(InvalidArgument, "deeper than 32", "test.bad.anything", value=value)


@pytest.mark.parametrize("args", [{}, {"cents": 1, "more": 2}, {"cent": 1}, {"ctx": 1, "cents": 1}])
def test_arguments_the_participant_does_not_take_are_refused(args: dict[str, Any]) -> None:
    enlisting(InvalidArgument, "participant 'test.b.add'.*argument", "test.b.add", **args)


@pytest.fixture
def _misplaced(transactional_db: None, tmp_path: Path) -> Iterator[None]:
    """Register participants on a missing database and an `xa` one on SQLite, for this test only."""
    before = dict(registry._registry)
    participant("test.bad.nowhere", using="nowhere")(lambda ctx: None)
    participant("test.bad.lite", using=branch_modes.LITE)(lambda ctx: None)
    with branch_modes.sqlite(tmp_path):
        yield
    registry._registry.clear()
    registry._registry.update(before)


@pytest.mark.usefixtures("_misplaced")
@pytest.mark.parametrize(
    ("name", "match"),
    [
        ("test.bad.nowhere", "Unknown database 'nowhere'"),
        ("test.bad.lite", "mode 'xa', but its sqlite database 'lite'"),
    ],
)
def test_participant_on_a_missing_or_unsupported_database_is_rejected(
    name: str, match: str
) -> None:
    enlisting(InvalidArgument, match, name)


def test_the_same_work_twice_in_one_transaction_is_refused() -> None:
    enlisting(InvalidArgument, "'test.a.add' is already enlisted", "test.a.add", cents=1)


def test_the_same_participant_with_other_arguments_is_another_branch() -> None:
    with distributed_transaction("twice") as tx:
        tx.enlist("test.b.hold", cents=1)
        tx.enlist("test.bad.anything", value=1)
        tx.enlist("test.bad.anything", value=2)

    assert Transaction.objects.get(gid=tx.gid).branches.count() == 3


def test_a_transaction_has_at_most_64_branches() -> None:
    with pytest.raises(InvalidArgument, match="at most 64 branches"):
        with distributed_transaction("bad") as tx:
            for value in range(65):
                tx.enlist("test.bad.anything", value=value)
    assert_nothing_written()


def test_an_empty_transaction_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="'bad' is empty"), distributed_transaction("bad"):
        pass
    with pytest.raises(InvalidArgument, match="'bad' is empty"):
        distributed_transaction("bad").submit()
    assert_nothing_written()


def test_an_exception_in_the_block_sends_nothing_and_closes_it() -> None:
    with pytest.raises(KeyError, match="mine"):
        with distributed_transaction("bad") as tx:
            tx.enlist("test.a.add", cents=1)
            raise KeyError("mine")

    with pytest.raises(InvalidArgument, match="closed"):
        tx.submit()
    assert_nothing_written()


@pytest.mark.parametrize(
    "use",
    [
        lambda tx: tx.enlist("test.b.add", cents=1),
        lambda tx: tx.submit(),
        lambda tx: tx.__enter__(),
    ],
    ids=["enlist", "submit", "enter"],
)
def test_a_closed_transaction_is_refused(use: Any) -> None:
    with distributed_transaction("once") as tx:
        tx.enlist("test.a.add", cents=1)

    with pytest.raises(InvalidArgument, match=f"{tx.gid}.* is closed"):
        use(tx)
    assert ledger.amount("bank_a") == 101


def test_a_cancelled_transaction_is_closed_and_was_never_written() -> None:
    tx = distributed_transaction("never")
    tx.enlist("test.a.add", cents=1)

    assert tx.cancel() is None
    with pytest.raises(InvalidArgument, match="closed"):
        tx.submit()
    assert_nothing_written()


def keyed(key: str, cents: int) -> DistributedTransaction:
    tx = distributed_transaction("keyed", key=key, wait=False)
    tx.enlist("test.a.add", cents=cents)
    tx.submit()
    return tx


def test_the_same_key_with_the_same_work_is_the_same_transaction() -> None:
    first, second = keyed("one", 1), keyed("one", 1)

    assert first.gid == second.gid
    assert second.result() == "committed"
    assert (Transaction.objects.count(), ledger.amount("bank_a")) == (1, 101)


def test_the_same_key_with_other_arguments_is_refused() -> None:
    keyed("one", 1)
    with pytest.raises(InvalidArgument, match=r"key 'one' .*other branches or arguments"):
        keyed("one", 2)
    assert (Transaction.objects.count(), ledger.amount("bank_a")) == (1, 101)


def test_a_key_after_an_abort_returns_that_abort() -> None:
    for _ in range(2):
        with pytest.raises(TransactionAborted, match="insufficient funds") as told:
            with distributed_transaction("keyed", key="poor") as tx:
                tx.enlist("test.a.add", cents=-500)
                tx.enlist("test.b.add", cents=500)
        assert told.value.gid == tx.gid
    assert Transaction.objects.count() == 1


@pytest.mark.parametrize("using", ["default", "bank_a"])
def test_transaction_is_rejected_inside_atomic_of_a_database_it_uses(using: str) -> None:
    """ATOMIC_REQUESTS wraps a whole view in such a block."""
    entered = False
    with transaction.atomic(using=using):
        with pytest.raises(InvalidArgument, match=rf"inside atomic\(\) of database '{using}'"):
            with distributed_transaction("bad") as tx:
                entered = True
                tx.enlist("test.b.add", cents=1)
                tx.enlist("test.a.add", cents=1)
        assert entered == (using != "default")
    assert_nothing_written()


def test_submit_is_refused_inside_atomic_and_may_be_repeated_outside() -> None:
    tx = distributed_transaction("later")
    tx.enlist("test.a.add", cents=1)
    with transaction.atomic():
        with pytest.raises(InvalidArgument, match="inside atomic"):
            tx.submit()
        assert not Transaction.objects.exists()

    tx.submit()
    assert tx.result() == "committed"


@pytest.mark.parametrize("using", ["default", "bank_a"])
def test_transaction_is_rejected_with_autocommit_off(using: str) -> None:
    connections[using].set_autocommit(False)
    try:
        with pytest.raises(InvalidArgument, match="autocommit off"):
            with distributed_transaction("bad") as tx:
                tx.enlist("test.a.add", cents=1)
    finally:
        connections[using].rollback()
        connections[using].set_autocommit(True)
    assert_nothing_written()


@pytest.mark.parametrize("wait", [-1, math.nan, True, "1s", None], ids=repr)
def test_wait_is_a_duration_or_zero(wait: Any) -> None:
    tx = distributed_transaction("any")
    with pytest.raises(InvalidArgument, match="wait must be"):
        tx.result(wait=wait)


def test_result_takes_only_decided_or_applied() -> None:
    with pytest.raises(InvalidArgument, match="until must be 'decided' or 'applied', not 'done'"):
        distributed_transaction("any").result(until="done")  # type: ignore[arg-type]


@pytest.mark.parametrize("until", ["decided", "applied"])
def test_result_of_an_unknown_transaction_is_unknown_not_aborted(until: Any) -> None:
    with pytest.raises(InvalidArgument, match="was not submitted"):
        distributed_transaction("never-begun").result(until=until)
    tx = distributed_transaction("never-begun", key="by-somebody-else")
    with pytest.raises(OutcomeUnknown, match=f"resolve {tx.gid} --explain") as told:
        tx.result(until=until, wait=0.05)
    assert told.value.applied is None


def test_cancel_with_any_reason_returns_the_real_outcome() -> None:
    tx = keyed("one", 1)

    assert tx.cancel("a\x00b") == "committed"


@shared_task(name="test.waits_in_a_task")
def waits_in_a_task(participant_name: str, args: dict[str, Any], wait: bool) -> str:
    with distributed_transaction("from-a-task", wait=wait) as tx:
        tx.enlist(participant_name, **args)
    return tx.gid


def in_a_task(participant_name: str, args: dict[str, Any], *, wait: bool) -> str:
    """Run the task through Celery's own tracer, as a worker would."""
    task = current_app.tasks["test.waits_in_a_task"]
    gid: str = task.apply((participant_name, args, wait), throw=True).get()
    return gid


DEPOSIT = ("bank.a.deposit", {"account": 1, "cents": 1})


def test_waiting_in_a_celery_task_for_another_worker_is_refused() -> None:
    with pytest.raises(InvalidArgument, match=r"'bank.a.deposit' has voted; pass wait=False"):
        in_a_task(*DEPOSIT, wait=True)
    assert_nothing_written()


def test_celery_task_may_submit_without_waiting_or_run_inline_branches() -> None:
    begun = in_a_task(*DEPOSIT, wait=False)
    run = in_a_task("test.a.add", {"cents": 1}, wait=True)

    outcomes = dict(Transaction.objects.values_list("gid", "outcome"))
    assert outcomes == {begun: None, run: "committed"}
    assert [each.kwargs for each in broker.messages("bank.prepare")] == [
        {"gid": begun, "seqs": [1]}
    ]
