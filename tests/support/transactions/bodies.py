"""Participant functions that follow or break the rules for XA branches, registered as
`test.rule.<name>.<alias>`.
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from celery import signature
from django.db import (
    DatabaseError,
    IntegrityError,
    close_old_connections,
    connections,
    transaction,
)

from coordination import lock, participant
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Barrier
from tests.support.transactions.ledger import ALIASES, execute

Body = Callable[[Context, str], object]

BROKEN: dict[str, str] = {}
"""Maps each body that must vote no to the text that its reason must contain."""
KEPT: dict[str, str] = {}
"""Maps each valid body to its vote."""
UNPREPARABLE: dict[str, str] = {}
"""Maps each body that fails only at PREPARE to the text that its reason must contain."""
ESCAPED: list[str] = []
"""Bodies that commit their work by themselves."""

UNENDED: list[object] = []
"""References to objects that a participant left open, so that garbage collection does not close
them.
"""

NAP = threading.Event()


def registered(body: Body) -> str:
    for using in ALIASES:
        participant(f"test.rule.{body.__name__}.{using}", using=using)(bound(body, using))
    return body.__name__


def bound(body: Body, using: str) -> Callable[[Context], object]:
    def run(ctx: Context) -> object:
        return body(ctx, using)

    run.__qualname__ = f"{body.__name__}.{using}"
    return run


def broken(reason: str) -> Callable[[Body], Body]:
    def decorate(body: Body) -> Body:
        BROKEN[registered(body)] = reason
        return body

    return decorate


def unpreparable(reason: str) -> Callable[[Body], Body]:
    def decorate(body: Body) -> Body:
        UNPREPARABLE[registered(body)] = reason
        return body

    return decorate


def kept(vote: str = "yes") -> Callable[[Body], Body]:
    def decorate(body: Body) -> Body:
        KEPT[registered(body)] = vote
        return body

    return decorate


def escaped(body: Body) -> Body:
    ESCAPED.append(registered(body))
    return body


def change(using: str) -> None:
    execute(using, "UPDATE ledger SET amount = amount - 1 WHERE id = 1")


# Broken rules


@broken("asked to refuse")
def votes_no(ctx: Context, using: str) -> None:
    change(using)
    ctx.vote_no("asked to refuse")


@broken("swallowed")
def swallows_its_own_no(ctx: Context, using: str) -> None:
    change(using)
    with suppress(Exception):
        ctx.vote_no("swallowed")


@broken("RuntimeError: it broke")
def raises(ctx: Context, using: str) -> None:
    change(using)
    raise RuntimeError("it broke")


@broken("returned a coroutine")
def hands_out_async_code(ctx: Context, using: str) -> object:
    async def work() -> None:
        change(using)

    return work()


@broken("the participant ran was cancelled")
def leaks_a_cancellation(ctx: Context, using: str) -> None:
    change(using)
    raise asyncio.CancelledError


class Speechless(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no words")


@broken("^raised Speechless$")
def raises_what_cannot_tell_of_itself(ctx: Context, using: str) -> None:
    change(using)
    raise Speechless


@broken("IntegrityError: mine")
def raises_a_database_error_of_its_own(ctx: Context, using: str) -> None:
    change(using)
    raise IntegrityError("mine")


@broken("duplicate key")
def breaks_a_constraint(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "INSERT INTO ledger VALUES (1, 1)")


@broken("aborted|rollback|transaction")
def swallows_a_database_error(ctx: Context, using: str) -> None:
    change(using)
    with suppress(DatabaseError):
        execute(using, "INSERT INTO ledger VALUES (1, 1)")


@broken("rollback|atomic")
def swallows_an_error_of_a_block_without_savepoint(ctx: Context, using: str) -> None:
    change(using)
    with suppress(RuntimeError), transaction.atomic(using=using, savepoint=False):
        raise RuntimeError("inside")


@broken("atomic")
def works_on_after_a_block_without_savepoint_failed(ctx: Context, using: str) -> None:
    swallows_an_error_of_a_block_without_savepoint(ctx, using)
    change(using)


@broken("rollback")
def marks_rollback(ctx: Context, using: str) -> None:
    change(using)
    transaction.set_rollback(True, using=using)


@broken("closed its connection")
def tidies_up_connections(ctx: Context, using: str) -> None:
    change(using)
    close_old_connections()


@broken("entered atomic.. of .* and never left it")
def never_leaves_a_block(ctx: Context, using: str) -> None:
    change(using)
    transaction.atomic(using=using).__enter__()


@broken("started copy.. or stream.. on .* and never finished it")
def never_ends_a_copy(ctx: Context, using: str) -> None:
    change(using)
    copying = connections[using].cursor().copy("COPY ledger FROM STDIN")
    copying.__enter__()
    UNENDED.append(copying)


@broken("seen enough")
def refuses_in_the_midst_of_a_stream(ctx: Context, using: str) -> None:
    change(using)
    rows = connections[using].cursor().stream("SELECT generate_series(1, 100000)")
    next(rows)
    ctx.vote_no("seen enough")  # its traceback keeps the stream alive


@broken("ended the transaction by itself$")
def rolls_back(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "ROLLBACK")


@broken("ended the transaction|no longer|not the transaction")
def rolls_back_and_works_on(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "ROLLBACK")
    change(using)


@unpreparable("NOTIFY|LISTEN")
def notifies(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "NOTIFY somebody")


@unpreparable("temporary")
def uses_a_temporary_table(ctx: Context, using: str) -> None:
    execute(using, "CREATE TEMPORARY TABLE passing (n int) ON COMMIT DROP")
    change(using)


@kept("yes")
def uses_on_commit(ctx: Context, using: str) -> None:
    change(using)
    transaction.on_commit(lambda: None, using=using)


@kept("yes")
def takes_a_lock(ctx: Context, using: str) -> None:
    with lock("test:body"):
        change(using)


@broken("statement timeout|statement_timeout")
def waits_in_a_statement(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "SELECT pg_sleep(20)")


@broken("deadline")
def returns_late(ctx: Context, using: str) -> None:
    change(using)
    NAP.wait((ctx.remaining or 0) + 0.05)


@broken("function")
def leaves_a_function_for_after_the_commit(ctx: Context, using: str) -> None:
    change(using)
    ctx.after_commit(print)  # type: ignore[arg-type]


@registered
def stops_its_process(ctx: Context, using: str) -> None:
    change(using)
    raise SystemExit


# Bodies that commit by themselves


@escaped
def commits_by_itself(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "COMMIT")


@escaped
def commits_and_begins_again(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "COMMIT")
    execute(using, "BEGIN")


@escaped
def commits_and_raises(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "COMMIT")
    raise RuntimeError("too late")


@escaped
def commits_and_refuses(ctx: Context, using: str) -> None:
    change(using)
    execute(using, "COMMIT")
    ctx.vote_no("too late")


# Valid bodies


@kept()
def only_changes(ctx: Context, using: str) -> None:
    change(using)


@kept()
def recovers_by_a_nested_block(ctx: Context, using: str) -> None:
    change(using)
    with suppress(IntegrityError), transaction.atomic(using=using):
        execute(using, "INSERT INTO ledger VALUES (1, 1)")


@kept()
def uses_a_savepoint(ctx: Context, using: str) -> None:
    change(using)
    saved = connections[using].savepoint()
    change(using)
    transaction.savepoint_rollback(saved, using=using)


def barriers(ctx: Context, *names: str) -> list[Barrier]:
    from django.utils import timezone

    return [
        Barrier(branch_gid=f"{ctx.branch}-{name}", op="try", reason="try", at=timezone.now())
        for name in names
    ]


@kept()
def uses_the_orm(ctx: Context, using: str) -> None:
    """get_or_create and bulk_create open savepoints of their own."""
    change(using)
    rows = Barrier.objects.using(using)
    rows.bulk_create(barriers(ctx, "a", "b"))
    found: tuple[Any, bool] = rows.get_or_create(branch_gid=f"{ctx.branch}-a", op="try")
    assert found[1] is False
    rows.filter(branch_gid__startswith=ctx.branch).delete()


@kept()
def locks_and_changes(ctx: Context, using: str) -> None:
    execute(using, "SELECT amount FROM ledger WHERE id = 1 FOR UPDATE")
    change(using)


@kept()
def leaves_a_message_for_after_the_commit(ctx: Context, using: str) -> None:
    change(using)
    ctx.after_commit(signature("test.mail", args=("hello",), queue="test.mail", immutable=True))


@kept()
def leaves_only_a_message(ctx: Context, using: str) -> None:
    """Write nothing, but register an after-commit task that must still be stored."""
    ctx.after_commit(signature("test.mail", args=("hello",), queue="test.mail", immutable=True))


@kept("read_only")
def only_reads(ctx: Context, using: str) -> None:
    execute(using, "SELECT amount FROM ledger")


@kept("read_only")
def touches_nothing(ctx: Context, using: str) -> None:
    assert connections[using].in_atomic_block
