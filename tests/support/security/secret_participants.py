"""Participants of each mode that take a secret, and record the steps that received it."""

from celery import signature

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


class SecretHold(TCC):
    name = "test.secret.tcc"
    using = "bank_b"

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

    def action(self, ctx: Context, secret: str) -> None:
        received.append(("action", secret))

    def compensate(self, ctx: Context, secret: str) -> None:
        received.append(("compensate", secret))


class SecretLastResource(Saga):
    name = "test.secret.last"
    using = "bank_b"

    def action(self, ctx: Context, secret: str) -> None:
        received.append(("last", secret))
