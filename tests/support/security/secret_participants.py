"""Participants of each mode that take a secret, and record the steps that received it."""

from celery import shared_task, signature
from django.db import connections

from coordination import TCC, Saga, distributed_transaction, participant
from coordination.transactions.participants.context import Context

received: list[tuple[str, str]] = []
"""The (step, secret) pairs of this process."""


def callback(secret: str) -> object:
    return signature("test.secret.callback", args=[secret], queue="test.secret", immutable=True)


@participant("test.secret.xa", using="bank_a")
def prepared(ctx: Context, secret: str) -> None:
    received.append(("xa", secret))
    ctx.after_commit(callback(secret))


@participant("test.secret.home", using="default")
def home(ctx: Context, secret: str) -> None:
    received.append(("home", secret))


@participant("test.secret.outer", using="bank_a")
def outer(ctx: Context, secret: str) -> None:
    with distributed_transaction("inner") as tx:
        tx.enlist("test.secret.tcc", secret=secret)


@participant("test.secret.duplicate", using="bank_a")
def duplicate(ctx: Context, secret: str, deferred: bool = False) -> None:
    """Violate a unique constraint, at once or on commit. PostgreSQL's error quotes the value."""
    mode = "DEFERRED" if deferred else "IMMEDIATE"
    with connections["bank_a"].cursor() as cursor, connections["bank_a"].wrap_database_errors:
        cursor.execute(f"CREATE TABLE emails (email text UNIQUE DEFERRABLE INITIALLY {mode})")
        # Use the driver's cursor, because Django's debug log shows the parameters of a statement.
        cursor.cursor.execute("INSERT INTO emails VALUES (%s), (%s)", [secret, secret])


@participant("test.secret.refusing", using="bank_a")
def refusing(ctx: Context, secret: str) -> None:
    ctx.vote_no("out of stock")


@shared_task(name="test.secret.failing", ignore_result=True)
def failing(secret: str) -> None:
    raise ValueError(f"cannot use {secret}")


class FailingHold(TCC):
    name = "test.secret.failing_hold"
    using = "bank_b"
    external = False

    def reserve(self, ctx: Context, secret: str, step: str = "reserve") -> None:
        if step == "reserve":
            failing.run(secret)

    def confirm(self, ctx: Context, secret: str, step: str = "reserve") -> None:
        failing.run(secret)

    def cancel(self, ctx: Context, secret: str, step: str = "reserve") -> None:
        pass


class SecretHold(TCC):
    name = "test.secret.tcc"
    using = "bank_b"
    external = False

    def reserve(self, ctx: Context, secret: str) -> None:
        received.append(("reserve", secret))
        ctx.after_commit(callback(secret))

    def confirm(self, ctx: Context, secret: str) -> None:
        received.append(("confirm", secret))

    def cancel(self, ctx: Context, secret: str) -> None:
        received.append(("cancel", secret))


class SecretStep(Saga):
    name = "test.secret.saga"
    using = "bank_b"
    external = False

    def action(self, ctx: Context, secret: str) -> None:
        received.append(("action", secret))

    def compensate(self, ctx: Context, secret: str) -> None:
        received.append(("compensate", secret))


class SecretLastResource(Saga):
    name = "test.secret.last"
    using = "bank_b"
    external = False

    def action(self, ctx: Context, secret: str) -> None:
        received.append(("last", secret))
