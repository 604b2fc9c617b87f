"""Participants that return values, use them, or fail a few times."""

from uuid import uuid4

import pytest

from coordination import TCC, Saga, participant
from tests.support.transactions.ledger import execute

calls = []
"""The name and the value of each step that ran."""


@pytest.fixture(autouse=True)
def no_calls():
    calls.clear()


def values_of(step):
    return [value for name, value in calls if name == step]


def make(using, value, failures):
    """Insert a row, and return an id that differs in each run."""
    execute(using, "INSERT INTO ledger VALUES (%s, 0)", len(calls) + 2)
    made = {"id": uuid4().hex, "value": value}
    calls.append(("make", made))
    if len(values_of("make")) <= failures:
        raise ConnectionError("bad gateway")
    return made


@participant("test.result.xa", using="bank_b", retry_on=(ConnectionError,))
def prepared(ctx, value=None, failures=0):
    return make("bank_b", value, failures)


@participant("test.result.home", retry_on=ConnectionError)
def at_home(ctx, value=None, failures=0):
    return make("default", value, failures)


@participant("test.result.last", using="bank_b", mode="last", retry_on=(ConnectionError,))
def last(ctx, value=None, failures=0):
    return make("bank_b", value, failures)


class Charge(Saga):
    name = "test.result.saga"
    using = "bank_b"
    retry_on = (ConnectionError,)
    external = False

    def action(self, ctx, value=None, failures=0):
        return make(self.using, value, failures)

    def compensate(self, ctx, **args):
        calls.append(("undo", ctx.result))


class Hold(TCC):
    name = "test.result.tcc"
    using = "bank_b"
    retry_on = (ConnectionError,)
    external = False
    reserve = Charge.action
    cancel = Charge.compensate

    def confirm(self, ctx, **args):
        calls.append(("confirm", ctx.result))


@participant("test.result.raises", using="bank_b", retry_on=(ConnectionError,))
def raises(ctx):
    calls.append(("raises", None))
    raise KeyError("card")


@participant("test.result.unstorable", using="bank_b")
def unstorable(ctx, size=0):
    make("bank_b", None, 0)
    return "x" * size or object()


@participant("test.echo", using="bank_a", retry_on=(Exception,))
def echo(ctx, value=None, refuse=False):
    calls.append(("echo", value))
    if refuse:
        ctx.vote_no("Declined: no courier")
    return value
