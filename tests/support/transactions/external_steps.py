"""External steps whose provider is a list in this process, and that follow a script."""

from dataclasses import dataclass, field

import pytest

from coordination import TCC, Saga
from coordination.transactions.recovery import sweeper
from tests.support.transactions.ledger import execute
from tests.support.transactions.saga_runs import DUE, deliver, taken


@dataclass
class Provider:
    charges: list = field(default_factory=list)
    """The idempotency key of each request to charge."""
    refunds: list = field(default_factory=list)
    """The key and `ctx.result` of each request to refund."""
    script: list = field(default_factory=list)
    """What follows each charge: a function of `ctx`. After the last, the step returns."""
    refund_script: list = field(default_factory=list)
    """The same for each refund."""


provider = Provider()


@pytest.fixture(autouse=True)
def new_provider():
    provider.__init__()


def lose_reply(ctx):
    raise TimeoutError("no reply")


def decline(ctx):
    ctx.vote_no("declined")


class Capture(Saga):
    name = "test.external.capture"
    using = "bank_b"
    external = True

    def action(self, ctx, number=0):
        provider.charges.append(ctx.branch)
        execute(self.using, "UPDATE ledger SET amount = amount + 1")
        if provider.script:
            provider.script.pop(0)(ctx)
        return {"id": "ch_1"}


class Charge(Capture):
    name = "test.external.charge"

    def compensate(self, ctx, number=0):
        provider.refunds.append((ctx.branch, ctx.result))
        if provider.refund_script:
            provider.refund_script.pop(0)(ctx)


class Local(Charge):
    name = "test.external.local"
    external = False


class Retried(Charge):
    name = "test.external.retried"
    retry_on = (TimeoutError,)


class Authorize(TCC):
    name = "test.external.authorize"
    using = "bank_b"
    external = True
    reserve = Capture.action
    cancel = Charge.compensate

    def confirm(self, ctx, number=0):
        pass


def recover(copies=2):
    """Make everything due, and run the sweeper and the workers, who get each message twice."""
    execute("default", DUE)
    execute("default", "UPDATE concord_branch SET next_at = NULL")
    sweeper.sweep_once()
    while messages := taken():
        deliver(messages * copies)


def commit(tx):
    """Run a transaction that already has its steps."""
    with tx:
        pass


class Crash(BaseException):
    """Ends a worker's message without a vote."""


def crash(ctx):
    raise Crash
