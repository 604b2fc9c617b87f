"""Fenced rows, versioned rows and optimistic values while the database server is paused.

The table of interruptions covers the cases marked `soak`, with a looser time limit.
"""

import os
import signal
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

import pytest
from django.db import connections, transaction
from pytest_django import Settings

from coordination import optimistic
from coordination.connections.django_db import deadlines
from coordination.exceptions import ConflictError, OutcomeUnknown, StoreUnavailable
from coordination.versions.client.attempt import Attempt
from tests.support.deadlines import SHORT_S, within
from tests.support.guarded.installing import (
    _django_db_helper,
    name_stores,
    sqlite,
)
from tests.support.guarded.models import Account, Document, Savings
from tests.support.locks.frozen_stores import soak_except
from tests.support.runtime.forked_child import fork
from tests.support.transactions.branch_modes import LITE

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _stores(settings: Settings) -> None:
    name_stores(settings)


@pytest.fixture
def hurry(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Return a function that shortens the deadline. Tests call it after their setup."""
    return lambda: monkeypatch.setattr(deadlines, "STATEMENT_MS", int(SHORT_S * 1000))


@pytest.fixture
def frozen(on_postgresql: None, hurry: Callable[[], None]) -> Iterator[Callable[[], None]]:
    """Return a function that pauses our connection's server process. Resume it afterwards."""
    stopped: list[int] = []

    def freeze() -> None:
        hurry()
        with connections["default"].cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            stopped.append(cursor.fetchone()[0])
        os.kill(stopped[-1], signal.SIGSTOP)

    yield freeze
    for pid in stopped:
        os.kill(pid, signal.SIGCONT)


def fenced_calls() -> dict[str, Callable[[], object]]:
    row = Account()
    row.save(token=5)
    child = Savings()
    child.save(token=5)
    rows = Account.objects.fenced(6)
    return {
        "save": partial(row.save, token=6),
        "save of two tables": partial(child.save, token=6),
        "insert": partial(Account().save, token=6),
        "delete": partial(row.delete, token=6),
        "create": partial(rows.create, balance=1),
        "get or create": partial(rows.get_or_create, pk=row.pk),
        "update or create": partial(rows.update_or_create, {"balance": 2}, pk=row.pk),
        "update": partial(rows.update, balance=3),
        "bulk_update": partial(rows.bulk_update, [row], ["balance"]),
        "bulk_create": partial(rows.bulk_create, [Account()]),
        "delete rows": rows.delete,
    }


def versioned_calls() -> dict[str, Callable[[], object]]:
    row = Document(title="a")
    row.save()
    rows = Document.objects.all()
    return {
        "save": row.save,
        "insert": Document(title="b").save,
        "delete": row.delete,
        "update": partial(rows.update, title="c"),
        "bulk_update": partial(rows.bulk_update, [row], ["title"]),
        "bulk_create": partial(rows.bulk_create, [Document(title="d")]),
    }


FENCED = (
    "save",
    "save of two tables",
    "insert",
    "delete",
    "create",
    "update or create",
    "update",
    "bulk_update",
    "bulk_create",
    "delete rows",
    "get or create",
)
VERSIONED = ("save", "insert", "delete", "update", "bulk_update", "bulk_create")


@pytest.mark.alone
@pytest.mark.parametrize("verb", soak_except("save", FENCED))
def test_a_frozen_server_is_an_error_within_the_deadline_of_fenced_rows(
    frozen: Callable[[], None], verb: str
) -> None:
    call = fenced_calls()[verb]
    frozen()
    with within(SHORT_S), pytest.raises((OutcomeUnknown, StoreUnavailable)):
        call()
    assert Account.objects.count() == 2  # on a new connection


@pytest.mark.alone
@pytest.mark.parametrize("verb", soak_except("save", VERSIONED))
def test_a_frozen_server_is_an_error_within_the_deadline_of_versioned_rows(
    frozen: Callable[[], None], verb: str
) -> None:
    call = versioned_calls()[verb]
    frozen()
    with within(SHORT_S), pytest.raises((OutcomeUnknown, StoreUnavailable)):
        call()
    assert Document.objects.count() == 1


@pytest.mark.alone
def test_inside_a_transaction_a_save_that_got_no_answer_was_not_applied(
    frozen: Callable[[], None],
) -> None:
    row = Account()
    row.save(token=5)
    with within(SHORT_S), pytest.raises(StoreUnavailable) as told:
        with transaction.atomic():
            frozen()
            row.save(token=6)

    assert told.value.applied is False
    assert row.fence_token == 5
    assert Account.objects.get().fence_token == 5


def test_a_save_that_got_no_answer_may_have_been_applied(frozen: Callable[[], None]) -> None:
    row = Document(title="a")
    row.save()
    frozen()
    with pytest.raises(OutcomeUnknown) as told:
        row.save()
    assert told.value.applied is None
    assert row.version == 1


@pytest.mark.alone
def test_ordinary_queries_have_no_deadline(on_postgresql: None, hurry: Callable[[], None]) -> None:
    """Only writes to fenced and versioned rows have the deadline."""
    hurry()
    Account().save(token=5)
    with connections["default"].cursor() as cursor:
        cursor.execute("SELECT pg_sleep(%s)", [SHORT_S + 0.2])
    assert "wait" not in connections["default"].connection.__dict__


@pytest.mark.alone
@pytest.mark.parametrize("moment", soak_except("commit", ["read", "write", "verify", "commit"]))
def test_a_frozen_server_is_an_error_within_the_deadline_of_an_attempt(
    frozen: Callable[[], None],
    moment: str,
    monkeypatch: pytest.MonkeyPatch,
    hurry: Callable[[], None],
) -> None:
    timed = ExitStack()

    def freeze() -> None:
        frozen()
        timed.enter_context(within(SHORT_S))

    def body(attempt: Attempt) -> None:
        if moment in ("write", "commit"):
            attempt.set(1)
        if moment == "commit":
            freeze_before_the_commit()
        elif moment != "read":
            freeze()

    def freeze_before_the_commit() -> None:
        connection = connections["default"]
        monkeypatch.setattr(connection, "_commit", partial(frozen_commit, connection._commit))

    def frozen_commit(commit: Callable[[], None]) -> None:
        hurry()
        pid = connections["default"].connection.info.backend_pid
        os.kill(pid, signal.SIGSTOP)
        timed.enter_context(within(SHORT_S))
        try:
            commit()
        finally:
            os.kill(pid, signal.SIGCONT)

    if moment == "read":
        freeze()
    with timed, pytest.raises((OutcomeUnknown, StoreUnavailable)) as told:
        optimistic.run(body, "frozen", using="default")

    assert (told.value.applied is None) == (moment == "commit")


@pytest.mark.alone
def test_on_commit_callbacks_have_no_deadline(
    on_postgresql: None, hurry: Callable[[], None]
) -> None:
    hurry()

    def slowly() -> None:
        with connections["default"].cursor() as cursor:
            cursor.execute("SELECT pg_sleep(%s)", [SHORT_S + 0.2])

    def body(attempt: Attempt) -> None:
        transaction.on_commit(slowly)
        attempt.set(1)

    optimistic.run(body, "slow", using="default")


@pytest.fixture
def hasty_file(
    app: None, transactional_db: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """Provide a SQLite database whose `timeout` option is the deadline."""
    with sqlite(tmp_path_factory.mktemp("lite")):
        connections[LITE].close()
        connections.settings[LITE]["OPTIONS"] = {"timeout": SHORT_S}
        del connections[LITE]
        yield LITE


@pytest.mark.alone
def test_a_process_frozen_while_it_writes_a_file_is_an_error_within_the_deadline(
    hasty_file: str,
) -> None:
    row, versioned = Account(), Document(title="a")
    row.save(token=5, using=LITE)
    versioned.save(using=LITE)
    path = str(connections.settings[LITE]["NAME"])
    reading, writing = os.pipe()

    def freezes() -> bool:
        other = sqlite3.connect(path, isolation_level=None)
        other.execute("BEGIN IMMEDIATE")
        os.write(writing, b"x")
        os.kill(os.getpid(), signal.SIGSTOP)
        return True

    child = fork(freezes)
    try:
        os.read(reading, 1)
        for write in (partial(row.save, token=6), versioned.save):
            with within(SHORT_S), pytest.raises(Exception, match="locked"):
                write()
        with within(SHORT_S), pytest.raises((ConflictError, StoreUnavailable)):
            optimistic.run(lambda a: a.set(1), "a", using=LITE, retries=0)
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
    row.save(token=6)
