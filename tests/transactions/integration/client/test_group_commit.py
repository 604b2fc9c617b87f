"""Batching: several transactions share one insert, one Celery message, one commit of votes and one
commit of results.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import pytest
from django.db import connections

from coordination import distributed_transaction, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.client import group_commit
from coordination.transactions.core.batching import VoteBatchSize
from coordination.transactions.execution import worker, worker_batch
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.transactions import broker, ledger
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

WAIT_S = 30
WAITS = "SELECT 1 FROM pg_locks WHERE NOT granted"
go, inside, enough = threading.Event(), threading.Event(), threading.Event()


@participant("bank.many.add", using="bank_a")
def add(ctx: Context, row: int) -> None:
    ledger.execute("bank_a", "INSERT INTO ledger VALUES (%s, 1)", row)


@participant("bank.many.too", using="bank_b")
def add_too(ctx: Context, row: int) -> None:
    ledger.execute("bank_b", "INSERT INTO ledger VALUES (%s, 1)", row)


@participant("bank.many.same", using="bank_a")
def add_to_the_same(ctx: Context, row: int) -> None:
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1 WHERE id = 1")


@participant("bank.many.raises", using="bank_a")
def raises(ctx: Context, row: int) -> None:
    add(ctx, row)
    raise RuntimeError("a bug in a body")


@participant("bank.many.refuses", using="bank_a")
def refuses(ctx: Context, row: int) -> None:
    add(ctx, row)
    ctx.vote_no("not today")


@participant("bank.many.commits", using="bank_a")
def commits_by_itself(ctx: Context, row: int) -> None:
    add(ctx, row)
    ledger.execute("bank_a", "COMMIT")


@participant("bank.many.waits", using="bank_a")
def the_first_waits(ctx: Context, row: int) -> None:
    if not inside.is_set():
        inside.set()
        assert go.wait(WAIT_S)
    add(ctx, row)


@participant("bank.many.lingers", using="bank_a")
def lingers(ctx: Context, row: int) -> None:
    assert enough.wait(WAIT_S)
    add(ctx, row)


@pytest.fixture(autouse=True)
def _none_goes(ledgers: None) -> None:
    go.clear()
    inside.clear()
    enough.clear()


def begin(row: int, *participants: str, deadline: float = 60) -> str:
    tx = distributed_transaction("many", wait=False, deadline=deadline)
    for name in participants or ("bank.many.add", "bank.many.too"):
        tx.enlist(name, row=row)
    return tx.submit()


def rows(using: str) -> set[int]:
    return {row for (row,) in ledger.execute(using, "SELECT id FROM ledger WHERE id > 1")}


def outcomes(gids: Sequence[str]) -> list[str | None]:
    found = dict(Transaction.objects.values_list("gid", "outcome"))
    return [found[gid] for gid in gids]


def prepare_together(gids: Sequence[str]) -> str:
    """Handle one prepare message for all of the transactions."""
    branches = Branch.objects.filter(transaction__in=gids).values_list("transaction", "seq")
    asked: dict[str, list[int]] = {gid: [] for gid in gids}
    for gid, seq in branches:
        asked[gid].append(seq)
    (gid, seqs), *more = asked.items()
    return worker.prepare(gid, seqs, more)


def work_off(gids: Sequence[str]) -> None:
    """Prepare them together, plus any that the worker hands off on a busy machine."""
    broker.clear()
    prepare_together(gids)
    while passed_on := broker.messages("bank.prepare"):
        broker.clear()
        for message in passed_on:
            worker.prepare(**message.kwargs)


@contextmanager
def nobody_begins() -> Iterator[Callable[[], None]]:
    """Block new begins until the yielded function is called or the block ends."""
    with connections["default"].cursor() as cursor:

        def release() -> None:
            cursor.execute("COMMIT")

        cursor.execute("BEGIN; LOCK TABLE concord_transaction IN SHARE MODE")
        try:
            yield release
        finally:
            release()


@contextmanager
def threads(*calls: Callable[[], object]) -> Iterator[None]:
    """Run calls in threads during the block, and join them at its end."""

    def run(call: Callable[[], object]) -> None:
        try:
            call()
        finally:
            connections.close_all()

    running = [threading.Thread(target=run, args=(call,)) for call in calls]
    for thread in running:
        thread.start()
    try:
        yield
    finally:
        for thread in running:
            thread.join(WAIT_S)


def gathered(number: int) -> None:
    until(lambda: len(group_commit._group_commit._waiting) == number, "they wait")


def test_concurrent_begins_share_one_message() -> None:
    gids: list[str] = []
    with nobody_begins() as release, threads(lambda: gids.append(begin(10))):
        until(lambda: len(broker.messages("bank.prepare")) == 1, "it is asked for")
        more = [lambda row=row: gids.append(begin(row)) for row in range(11, 16)]
        with threads(*more):
            gathered(5)
            release()
    first, second = broker.messages("bank.prepare")

    assert "more" not in first.kwargs
    assert {second.kwargs["gid"], *(gid for gid, _ in second.kwargs["more"])} == {*gids[1:]}
    work_off(gids)
    assert outcomes(gids) == ["committed"] * 6
    assert not Transaction.objects.filter(ended_at=None).exists()
    assert rows("bank_a") == rows("bank_b") == {*range(10, 16)}


def test_lone_begin_is_not_delayed() -> None:
    gids = [begin(row) for row in (10, 11)]

    assert [message.kwargs for message in broker.messages("bank.prepare")] == [
        {"gid": gid, "seqs": [1, 2]} for gid in gids
    ]


def test_redelivered_message_finds_nothing_to_do() -> None:
    gids = [begin(row) for row in range(10, 15)]

    for delivered in (gids[:3], gids, gids):
        work_off(delivered)

    assert outcomes(gids) == ["committed"] * 5
    assert rows("bank_a") == rows("bank_b") == {*range(10, 15)}


def test_failing_participant_does_not_affect_the_rest_of_the_batch() -> None:
    bad = ("bank.many.raises", "bank.many.refuses", "bank.many.commits", "bank.many.add")
    gids = [begin(10 + row, name, "bank.many.too") for row, name in enumerate(bad)]
    gids.append(begin(20))

    work_off(gids)

    assert outcomes(gids) == ["aborted", "aborted", "aborted", "committed", "committed"]
    assert rows("bank_b") == {13, 20}
    assert rows("bank_a") == {12, 13, 20}  # work that committed by itself stays, and is heuristic


def test_body_may_need_a_row_locked_earlier_in_the_batch() -> None:
    gids = [begin(row, "bank.many.same", "bank.many.too") for row in range(10, 16)]
    worker_batch.WorkerBatch.vote_batch = worker_batch.WorkerBatch.vote_batch.grow().grow()

    work_off(gids)

    assert outcomes(gids) == ["committed"] * 6
    assert ledger.amount("bank_a") == 106


def test_transactions_behind_a_slow_body_are_handed_off() -> None:
    gids = [begin(row, "bank.many.waits", "bank.many.too") for row in range(10, 16)]
    broker.clear()
    with threads(lambda: prepare_together(gids)):
        assert inside.wait(WAIT_S)
        until(lambda: len(broker.messages("bank.prepare")) == 2, "the rest is passed on")
        for message in broker.messages("bank.prepare"):
            worker.prepare(**message.kwargs)
        decided = outcomes(gids)
        go.set()

    assert sorted(map(str, decided)) == ["None", *["committed"] * 5]
    assert outcomes(gids) == ["committed"] * 6


def test_message_is_acked_only_after_the_watchdogs_votes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The broker must keep the message until then, because this process may die."""
    monkeypatch.setattr(worker_batch.WorkerBatch, "vote_batch", VoteBatchSize(size=16))
    monkeypatch.setattr(worker_batch, "HAND_OFF_AFTER_S", 60)  # no other worker would take it
    gids, done = ["b", "a"], threading.Event()
    while gids != sorted(gids):  # they are claimed in gid order, and gids are random
        gids = [
            begin(10, "bank.many.waits", "bank.many.too"),
            begin(11, "bank.many.lingers", "bank.many.too"),
        ]

    def work() -> None:
        prepare_together(gids)
        done.set()

    with connections["default"].cursor() as cursor, threads(work):
        assert inside.wait(WAIT_S)
        cursor.execute("BEGIN")
        cursor.execute("SELECT 1 FROM concord_transaction WHERE gid = %s FOR UPDATE", [gids[0]])
        go.set()
        until(lambda: bool(ledger.execute("default", WAITS)), "the first is voted for")
        enough.set()
        until(lambda: outcomes(gids[1:]) == ["committed"], "so is the other")
        assert not done.wait(1)
        cursor.execute("COMMIT")
        assert done.wait(WAIT_S)

    assert outcomes(gids) == ["committed"] * 2


def test_deadline_counts_from_when_the_rows_are_written() -> None:
    """The transaction waits for the group commit and then for a worker, is aborted, and its caller
    is notified.
    """
    heard: list[str] = []

    def call() -> None:
        try:
            with distributed_transaction("late", deadline=0.2) as tx:
                tx.enlist("bank.many.add", row=11)
        except TransactionAborted as error:
            heard.append(error.reason or "")

    with nobody_begins() as release, threads(lambda: begin(10)):
        until(lambda: len(broker.messages("bank.prepare")) == 1, "it is asked for")
        with threads(call):
            gathered(1)
            release()
            until(lambda: Transaction.objects.count() == 2, "it is begun")
            late = Transaction.objects.get(name="late")
            until(lambda: expired(late.gid), "it is late")
            until(lambda: len(broker.messages("bank.prepare")) == 2, "it is asked for")
            worker.prepare(**broker.messages("bank.prepare")[1].kwargs)

    assert outcomes([late.gid]) == ["aborted"]
    assert "deadline" in heard[0]
    assert rows("bank_a") == set()


def expired(gid: str) -> bool:
    sql = "SELECT deadline_at < clock_timestamp() FROM concord_transaction WHERE gid = %s"
    return bool(ledger.execute("default", sql, gid)[0][0])


def test_child_forked_during_a_group_commit_begins_alone() -> None:
    def child() -> bool:
        group_commit._group_commit._perform = lambda begun: True
        return group_commit._group_commit.join(None)  # type: ignore[arg-type]

    with nobody_begins() as release, threads(lambda: begin(10)):
        until(lambda: len(broker.messages("bank.prepare")) == 1, "it is asked for")
        pid = fork(child)
        release()

        assert succeeded(pid)
