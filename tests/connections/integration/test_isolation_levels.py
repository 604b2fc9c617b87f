"""Above READ COMMITTED, Concord's own tables do not make transactions conflict."""

import threading
from functools import partial

import pytest
from celery import signature
from django.db import connections
from psycopg import IsolationLevel

from coordination import TCC, Saga, counter, distributed_transaction, participant
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import TransactionAborted
from coordination.transactions.execution import worker
from coordination.transactions.participants import registry
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.threads import at_once
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS

CALLERS = 3
LEVEL = "SHOW transaction_isolation"
in_step = threading.Barrier(CALLERS)
levels_seen = set()


@pytest.fixture(
    params=[
        "OPTIONS serializable",
        "default serializable",
        "default repeatable read",
    ]
)
def level(request, ledgers, monkeypatch):
    source, name = request.param.split(" ", 1)
    monkeypatch.setattr(registry, "_registry", dict(registry._registry))
    connections.close_all()
    in_step.reset()
    levels_seen.clear()
    for using in ALIASES:
        options = connections[using].settings_dict["OPTIONS"]
        if source == "OPTIONS":
            monkeypatch.setitem(options, "isolation_level", IsolationLevel[name.upper()])
        else:
            escaped = name.replace(" ", r"\ ")
            monkeypatch.setitem(options, "options", f"-c default_transaction_isolation={escaped}")
    yield name
    connections.close_all()
    monkeypatch.undo()


def insert(using, row):
    """Insert a row while every other caller also has its transaction open for the same step."""
    levels_seen.add(ledger.execute(using, LEVEL)[0][0])
    ledger.execute(using, "INSERT INTO ledger VALUES (%s, 0)", row)
    in_step.wait(20)


@participant("test.level.a", using="bank_a")
def insert_in_bank(ctx, row):
    insert("bank_a", row)


@participant("test.level.home")
def insert_at_coordinator(ctx, row):
    insert("default", row)


@participant("test.level.refuse", using="bank_a")
def refuse(ctx, row):
    ctx.vote_no("asked to refuse")


class Reservation(TCC):
    name = "test.level.tcc"
    using = "bank_b"
    external = False

    def reserve(self, ctx, row):
        insert(self.using, row)
        ctx.after_commit(signature("test.mail", queue="test.mail"))

    def confirm(self, ctx, row):
        insert(self.using, row + 100)

    def cancel(self, ctx, row):
        insert(self.using, row + 200)


class Step(Saga):
    name = "test.level.step"
    using = "bank_b"
    external = False

    def action(self, ctx, row):
        insert(self.using, row)

    def compensate(self, ctx, row):
        insert(self.using, row + 200)


def run(names, protocol, row):
    tx = distributed_transaction("level", protocol=protocol, deadline=60)
    for name in names:
        tx.enlist(f"test.level.{name}", row=row)
    tx.submit()
    return tx.result(until="applied")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("names", "protocol"),
    [
        (["a"], "2pc"),
        (["home"], "2pc"),
        (["a", "home"], "2pc"),
        (["a", "home"], "3pc"),
        (["tcc", "a"], "2pc"),
        (["tcc", "refuse"], "2pc"),
        (["step", "a"], "saga"),
        (["step", "refuse"], "saga"),
    ],
    ids=str,
)
def test_overlapping_transactions_that_share_no_row_do_not_conflict(level, names, protocol):
    outcomes = at_once(*(partial(run, names, protocol, 10 + n) for n in range(CALLERS)))

    assert outcomes == ["aborted" if "refuse" in names else "committed"] * CALLERS
    assert not Transaction.objects.filter(ended_at=None).exists()
    assert not Branch.objects.filter(actual__startswith="heuristic").exists()
    assert levels_seen == {level}


def test_sweeper_update_does_not_abort_a_running_participant(level):
    @participant("test.level.swept")
    def swept(ctx):
        ledger.execute("default", "UPDATE ledger SET amount = 7")
        touch = "UPDATE concord_transaction SET attempts = attempts + 1"
        at_once(partial(ledger.execute, "default", touch))

    with distributed_transaction("swept") as tx:
        tx.enlist("test.level.swept")

    assert ledger.amount("default") == 7


def test_workers_that_vote_at_once_record_every_vote(level):
    @participant("bank.level.a", using="bank_a")
    def remote(ctx, row):
        insert("bank_a", row)

    with distributed_transaction("votes", wait=False, deadline=60) as tx:
        for n in range(CALLERS):
            tx.enlist("bank.level.a", row=10 + n)

    answers = at_once(*(partial(worker.prepare, tx.gid, [n + 1]) for n in range(CALLERS)))

    assert (answers, tx.result(wait=0)) == (["done"] * CALLERS, "committed")


def test_additions_to_one_counter_wait_for_each_other_instead_of_aborting(level):
    def add():
        for _ in range(5):
            with distributed_transaction("add", deadline=60) as tx:
                tx.add("level:sold", using="database")

    at_once(*[add] * CALLERS)

    assert counter("level:sold", using="database").get() == 5 * CALLERS


def test_real_conflict_aborts_with_the_reason_of_the_database(level):
    @participant("test.level.stale", using="bank_a")
    def stale(ctx):
        at_once(partial(ledger.execute, "bank_a", "UPDATE ledger SET amount = 1"))
        ledger.execute("bank_a", "UPDATE ledger SET amount = 2")

    with pytest.raises(TransactionAborted, match="could not serialize access"):
        with distributed_transaction("stale") as tx:
            tx.enlist("test.level.stale")
            tx.enlist("test.home.add", cents=1)

    assert (ledger.amount("bank_a"), ledger.amount("default")) == (1, 100)


def test_statements_outside_a_transaction_run_at_read_committed(level):
    for _ in range(2):  # before and after the session's default is known
        assert database.run("default", Statement(LEVEL))[0].rows == [("read committed",)]
