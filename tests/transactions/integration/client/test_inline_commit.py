"""Transactions whose participants run in the calling process."""

from collections.abc import Iterator
from datetime import timedelta
from select import select

import pytest
from django.conf import settings
from django.db import connections
from django.test import override_settings

from coordination import TCC, distributed_transaction, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Branch, Transaction, Witness
from tests.support.databases import WITH_LEDGERS
from tests.support.environment import lacks
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS


bounds: list[int] = []


@participant("test.inline.first", using="bank_a")
def first(ctx: Context) -> None:
    ledger.execute("bank_a", "SELECT pg_sleep(0.2)")
    ledger.add(ctx, using="bank_a", cents=1)


SERVERS_LIMIT_S = 0.5


@participant("test.inline.slow.xa", using="bank_a")
def slow(ctx: Context) -> None:
    ledger.execute("bank_a", "SELECT pg_sleep(%s)", SERVERS_LIMIT_S + 0.1)
    ledger.add(ctx, using="bank_a", cents=1)


class Slow(TCC):
    name = "test.inline.slow.tcc"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        slow(ctx)

    def confirm(self, ctx: Context) -> None:
        """Do nothing."""

    def cancel(self, ctx: Context) -> None:
        ledger.add(ctx, using="bank_a", cents=-1)


@participant("test.inline.behind", using="default")
def behind(ctx: Context) -> None:
    asked = "SELECT setting::int FROM pg_settings WHERE name = 'statement_timeout'"
    bounds.append(ledger.execute("default", asked)[0][0])


runs: list[str] = []


@participant("test.inline.idle", using="bank_a")
def idle(ctx: Context) -> None:
    """Leave the transaction idle until the database ends it."""
    runs.append(ctx.branch)
    ledger.execute("bank_a", "SELECT 1")
    select([connections["bank_a"].connection.pgconn.socket], [], [], 30)
    ledger.execute("bank_a", "SELECT 1")


def test_two_databases_commit_together() -> None:
    with distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)

    row = Transaction.objects.get(gid=tx.gid)
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (90, 110)
    assert (row.outcome, row.unfinished, row.ended_at is not None) == ("committed", 0, True)
    assert ledger.prepared("bank_a") == ledger.prepared("bank_b") == []
    assert Witness.objects.using("bank_a").get().kind == "W"


def test_node_with_an_underscore_commits_without_a_router() -> None:
    changed = {**settings.COORDINATION, "NODE": "my_site", "PARTICIPANTS": []}
    with override_settings(COORDINATION=changed, DATABASE_ROUTERS=[]):
        with distributed_transaction("move") as tx:
            tx.enlist("test.a.add", cents=-10)
            tx.enlist("test.b.add", cents=10)
        tx.result(until="applied")

    assert tx.gid.startswith("my_site-")
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (90, 110)


def test_eager_celery_runs_worker_participants_inline() -> None:
    changed = {**settings.COORDINATION, "PARTICIPANTS": [("test.*", settings.COORDINATION["NODE"])]}
    eager = override_settings(COORDINATION=changed, CELERY_TASK_ALWAYS_EAGER=True)
    with eager, distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=-10)
        tx.enlist("test.b.add", cents=10)

    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (90, 110)


def test_default_deadline_comes_from_the_settings() -> None:
    changed = {**settings.COORDINATION, "TRANSACTIONS": {"DEADLINE": 77}}
    with override_settings(COORDINATION=changed), distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=1)

    row = Transaction.objects.get(gid=tx.gid)
    assert row.deadline_at - row.created_at == timedelta(seconds=77)


def test_later_body_gets_the_remaining_deadline() -> None:
    with distributed_transaction("slow", deadline=5) as tx:
        tx.enlist("test.inline.first")
        tx.enlist("test.inline.behind")

    assert 0 < bounds.pop() <= 4_800


@pytest.fixture
def _servers_limit(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make bank_a's server drop any connection whose transaction exceeds a time limit."""
    connection = connections["bank_a"]
    if connection.pg_version < 170_000:
        pytest.skip(lacks("transaction_timeout needs PostgreSQL 17"))
    connection.close()
    limit = f"-c transaction_timeout={int(SERVERS_LIMIT_S * 1000)}"
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "options", limit)
    yield
    connection.close()


@pytest.mark.usefixtures("_servers_limit")
@pytest.mark.parametrize("mode", ["xa", "tcc"])
def test_body_ignores_the_servers_transaction_timeout(mode: str) -> None:
    with distributed_transaction("slow", deadline=5) as tx:
        tx.enlist(f"test.inline.slow.{mode}")
        tx.enlist("test.b.add", cents=1)

    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (101, 101)


def test_retried_body_gets_no_new_deadline() -> None:
    runs.clear()
    with pytest.raises(TransactionAborted, match=r"deadline .* passed before .* voted$"):
        with distributed_transaction("idle", deadline=0.2) as tx:
            tx.enlist("test.inline.idle")
            tx.enlist("test.b.add", cents=1)

    assert len(runs) <= 1  # on a busy machine, the deadline can pass before the first run


def test_no_vote_rolls_back_the_other_branch_and_reports_its_reason() -> None:
    with pytest.raises(TransactionAborted, match="insufficient funds"):
        with distributed_transaction("move") as tx:
            tx.enlist("test.a.add", cents=500)
            tx.enlist("test.b.add", cents=-500)

    row = Transaction.objects.get(gid=tx.gid)
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (100, 100)
    assert (row.outcome, row.unfinished) == ("aborted", 0)
    assert ledger.prepared("bank_a") == []


def test_no_vote_before_the_last_agent_frees_its_connection() -> None:
    with (
        pytest.raises(TransactionAborted, match="insufficient funds"),
        distributed_transaction("move") as tx,
    ):
        tx.enlist("test.a.add", cents=-500)
        tx.enlist("test.home.add", cents=500)

    row = Transaction.objects.get(gid=tx.gid)
    assert (ledger.amount("bank_a"), ledger.amount("default")) == (100, 100)
    assert (row.outcome, row.unfinished) == ("aborted", 0)


def test_block_exits_cleanly_after_submit_or_cancel() -> None:
    with distributed_transaction("early") as tx:
        tx.enlist("test.a.add", cents=1)
        tx.submit()
    with (
        pytest.raises(TransactionAborted, match="insufficient"),
        distributed_transaction("a") as tx,
    ):
        tx.enlist("test.a.add", cents=-500)
        tx.submit()
    with distributed_transaction("never") as tx:
        tx.enlist("test.a.add", cents=1)
        tx.cancel()
    assert ledger.amount("bank_a") == 101


def test_last_agent_decides_in_its_own_commit() -> None:
    with distributed_transaction("move") as tx:
        tx.enlist("test.home.add", cents=10)
        tx.enlist("test.a.add", cents=-10)

    forms = dict(Branch.objects.filter(transaction=tx.gid).values_list("seq", "form"))
    assert (ledger.amount("bank_a"), ledger.amount("default")) == (90, 110)
    assert forms == {1: "last", 2: "prepare"}
    assert Transaction.objects.get(gid=tx.gid).ended_at is not None


def test_last_agent_decides_after_the_effects() -> None:
    with distributed_transaction("sell") as tx:
        tx.enlist("test.home.add", cents=10)
        tx.publish("sold", 1, using="redis")
        tx.add("sold", using="redis")

    assert (tx.result(until="applied"), ledger.amount("default")) == ("committed", 110)


def test_single_branch_needs_no_prepare() -> None:
    with distributed_transaction("alone") as tx:
        tx.enlist("test.a.add", cents=1)

    branch = Branch.objects.get(transaction=tx.gid)
    assert (branch.form, branch.vote, branch.actual) == ("one_phase", "yes", "committed")
    assert ledger.amount("bank_a") == 101


def test_read_only_branch_is_never_prepared() -> None:
    with distributed_transaction("look") as tx:
        tx.enlist("test.a.read")
        tx.enlist("test.b.add", cents=1)

    votes = dict(Branch.objects.filter(transaction=tx.gid).values_list("seq", "vote"))
    assert votes == {1: "read_only", 2: "yes"}
    assert not Witness.objects.using("bank_a").exists()


def test_tcc_confirms_with_an_xa_branch() -> None:
    with distributed_transaction("hold") as tx:
        tx.enlist("test.b.hold", cents=40)
        tx.enlist("test.a.add", cents=40)

    assert (ledger.amount("bank_b"), ledger.amount("bank_a")) == (60, 140)
    assert ledger.execute("bank_b", "SELECT amount FROM ledger WHERE id = 2") == [(40,)]
    assert Transaction.objects.get(gid=tx.gid).ended_at is not None


def test_tcc_cancels_when_another_branch_refuses() -> None:
    with pytest.raises(TransactionAborted):
        with distributed_transaction("hold") as tx:
            tx.enlist("test.b.hold", cents=40)
            tx.enlist("test.a.add", cents=-500)

    assert (ledger.amount("bank_b"), ledger.amount("bank_a")) == (100, 100)
    assert Transaction.objects.get(gid=tx.gid).ended_at is not None


def test_caller_aborts_and_rolls_back_without_workers_or_sweeper() -> None:
    changed = {
        **settings.COORDINATION,
        "PARTICIPANTS": [("test.b.*", settings.COORDINATION["NODE"])],
    }
    with pytest.raises(TransactionAborted, match="passed before"):
        with override_settings(COORDINATION=changed):
            with distributed_transaction("move", deadline=0.5) as tx:
                tx.enlist("test.a.add", cents=-10)
                tx.enlist("test.b.add", cents=10)

    assert ledger.prepared("bank_a") == []
    assert ledger.amount("bank_a") == 100
