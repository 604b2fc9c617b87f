"""A body writes only to its own database, and reads committed data from the others."""

from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest
from celery import signature
from django.conf import settings
from django.core.cache import caches
from django.core.management import call_command
from django.db import connections, transaction
from django.test import override_settings

from coordination import TCC, distributed_transaction, participant
from coordination.exceptions import InvalidArgument, TransactionAborted
from coordination.transactions.participants.context import Context
from tests.support.databases import ALIASES
from tests.support.transactions import broker, ledger
from tests.support.transactions.bodies import change
from tests.support.transactions.saga_steps import hooks

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@participant("test.confined", using="bank_a")
def works(ctx: Context) -> None:
    change("bank_a")
    hooks["confined"]()


@participant("test.confined.last", using="default")
def works_last(ctx: Context) -> None:
    change("default")
    hooks["confined"]()


class Reserves(TCC):
    name = "test.confined.tcc"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        works(ctx)

    def confirm(self, ctx: Context) -> None:
        hooks.get("confirm", lambda: None)()

    cancel = confirm


@participant("test.autonomous", using="bank_a", autonomous=["bank_b"])
def notes(ctx: Context) -> None:
    change("bank_a")
    ledger.execute("bank_b", "INSERT INTO ledger VALUES (2, 1)")
    ctx.vote_no("noted")


@pytest.fixture(autouse=True)
def _no_hooks(ledgers: None) -> Iterator[None]:
    yield
    hooks.clear()


def run(body: Callable[[], object], *names: str) -> None:
    hooks["confined"] = body
    with distributed_transaction("confined") as tx:
        for name in names:
            tx.enlist(name, **({"cents": 1} if name.endswith("add") else {}))


def amounts() -> list[int]:
    return [ledger.amount(using) for using in ALIASES]


@pytest.mark.parametrize(
    "names",
    [
        ["test.confined"],
        ["test.confined", "test.b.add"],
        ["test.b.add", "test.confined"],
        ["test.b.add", "test.confined.last"],
        ["test.b.add", "test.confined.tcc"],
    ],
    ids=" ".join,
)
def test_write_to_another_database_votes_no_with_the_fix(names: list[str]) -> None:
    def writes() -> None:
        with suppress(Exception):
            change("bank_b")

    with pytest.raises(TransactionAborted, match=r"writes to 'bank_b'.*enlist a participant"):
        run(writes, *names)

    assert amounts() == [100, 100, 100]


def test_step_after_the_pivot_may_write_anywhere() -> None:
    hooks["confined"] = lambda: change("bank_b")
    with distributed_transaction("confined", protocol="saga") as tx:
        tx.enlist("test.home.add", cents=1, pivot=True)
        tx.enlist("test.confined")

    assert tx.result("applied") == "committed"
    assert amounts() == [101, 99, 99]


@pytest.mark.parametrize("last", ["test.confined", "test.confined.last"])
def test_body_reads_committed_data_where_another_branch_is_open(last: str) -> None:
    seen: list[int] = []

    def reads() -> None:
        with transaction.atomic(using="bank_b"):
            seen.append(ledger.amount("bank_b"))

    run(reads, "test.b.add", last)

    assert (seen, ledger.amount("bank_b")) == ([100], 101)
    assert not connections["bank_b"].in_atomic_block


def test_body_cannot_break_its_callers_open_transaction() -> None:
    def closes() -> None:
        connections["bank_b"].close()

    with transaction.atomic(using="bank_b"):
        change("bank_b")
        run(closes, "test.confined")

    assert amounts() == [100, 99, 99]


@pytest.mark.parametrize("names", [["test.confined"], ["test.b.add", "test.confined"]])
def test_on_commit_hook_on_another_database_waits_for_the_commit(names: list[str]) -> None:
    ran: list[str] = []

    def hooks_up() -> None:
        transaction.on_commit(lambda: ran.append("hook"), using="bank_b")
        ran.append("body")

    run(hooks_up, *names)

    assert ran == ["body", "hook"]


class Tells(TCC):
    name = "test.confined.tells"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        change("bank_a")
        transaction.on_commit(hooks["confined"], using="bank_a")
        ctx.after_commit(signature("test.mail", queue="test.mail", immutable=True))

    def confirm(self, ctx: Context) -> None:
        pass

    cancel = confirm


@pytest.mark.parametrize("cents", [1, -500], ids=["committed", "aborted"])
def test_reserve_runs_hooks_immediately_and_tasks_after_the_decision(cents: int) -> None:
    broker.clear()
    sent: list[int] = []
    hooks["confined"] = lambda: sent.append(len(broker.messages("test.mail")))
    with suppress(TransactionAborted), distributed_transaction("confined") as tx:
        tx.enlist("test.confined.tells")
        tx.enlist("test.home.add", cents=cents)

    assert sent == [0]
    assert len(broker.messages("test.mail")) == (cents > 0)


def test_atomic_block_leaked_by_a_confirm_is_closed() -> None:
    hooks["confirm"] = lambda: transaction.atomic(using="bank_a").__enter__()
    run(lambda: None, "test.confined.tcc")
    assert not connections["bank_a"].in_atomic_block

    run(lambda: None, "test.confined")


@pytest.mark.parametrize("names", [["test.autonomous"], ["test.b.add", "test.autonomous"]])
def test_write_to_an_autonomous_database_survives_an_abort(names: list[str]) -> None:
    with pytest.raises(TransactionAborted, match="noted"):
        run(lambda: None, *names)

    assert ledger.execute("bank_b", "SELECT * FROM ledger ORDER BY id") == [(1, 100), (2, 1)]


def test_a_body_may_use_djangos_cache_in_another_database() -> None:
    backend = "django.core.cache.backends.db.DatabaseCache"
    rows = {"BACKEND": backend, "LOCATION": "cached_rows"}
    with override_settings(CACHES=settings.CACHES | {"rows": rows}):
        call_command("createcachetable", "cached_rows")
        try:
            caches["rows"].set("expired", 1, timeout=-1)
            run(lambda: caches["rows"].get_or_set("expired", 2), "test.confined")
            assert caches["rows"].get("expired") == 2
        finally:
            ledger.execute("default", "DROP TABLE cached_rows")


def test_autonomous_databases_are_a_list() -> None:
    with pytest.raises(InvalidArgument, match="a list of database aliases, not 'bank_b'"):
        participant("test.misnamed", autonomous="bank_b")(works)


def test_spare_connection_follows_a_change_of_the_settings(monkeypatch) -> None:
    run(lambda: None, "test.b.add", "test.confined")  # caches a spare connection to bank_b
    monkeypatch.setitem(connections["bank_b"].settings_dict["OPTIONS"], "application_name", "new")
    seen = []

    def reads() -> None:
        seen.append(connections["bank_b"].get_connection_params().get("application_name"))

    run(reads, "test.b.add", "test.confined")

    assert seen == ["new"]
