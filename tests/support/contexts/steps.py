"""The contexts of participants and of saga and TCC steps, which all use the default database.

The program's step is the last that can vote, and `outside` surrounds the whole transaction.
"""

from contextlib import suppress

from coordination import (
    TCC,
    Saga,
    TransactionAborted,
    distributed_atomic,
    distributed_transaction,
    participant,
)
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.contexts.programs import TRANSACTION, call, dump, load, recording
from tests.support.transactions import recovery
from tests.support.transactions.block.writes import elsewhere
from tests.support.transactions.ledger import execute
from tests.support.waiting import BEFORE_EXPIRY_S, DEADLINE_S, until

INLINE = "test.contexts.inline"
IN_WORKER = "test.contexts.worker"
OTHER = "test.contexts.other"


def _wait_for_other_vote(prefix: str, gid: str) -> None:
    """Let a worker's step vote last. The caller runs the other participant at the same time."""
    if prefix == IN_WORKER:
        pending = Branch.objects.filter(transaction__gid=gid, participant=OTHER, vote=None)
        # Another thread, so that the program finds the step's transaction unused.
        elsewhere(lambda: until(lambda: not pending.exists()))


def _register_participants(prefix):
    @participant(f"{prefix}.prepared", using="default")
    def prepared(ctx, data):
        _wait_for_other_vote(prefix, ctx.gid)
        load(data).inside()

    @participant(f"{prefix}.last", using="default", mode="last")
    def last(ctx, data):
        load(data).inside()


def _register_steps(prefix):
    class Action(Saga):
        name = f"{prefix}.action"
        using = "default"
        external = False

        def action(self, ctx, data):
            load(data).inside()

        def compensate(self, ctx, data):
            load(data).undo()

    class Compensate(Saga):
        name = f"{prefix}.compensate"
        using = "default"
        external = False

        def action(self, ctx, data):
            pass

        def compensate(self, ctx, data):
            load(data).inside()

    class Reserve(TCC):
        name = f"{prefix}.reserve"
        using = "default"
        external = False

        def reserve(self, ctx, data):
            _wait_for_other_vote(prefix, ctx.gid)
            load(data).inside()

        def confirm(self, ctx, data):
            pass

        def cancel(self, ctx, data):
            load(data).undo()

    class Finish(TCC):
        name = f"{prefix}.finish"
        using = "default"
        external = False

        def reserve(self, ctx, data):
            pass

        def confirm(self, ctx, data):
            load(data).inside()

        def cancel(self, ctx, data):
            load(data).inside()


for _prefix in (INLINE, IN_WORKER):
    _register_participants(_prefix)
    _register_steps(_prefix)


@participant(OTHER, using="bank_b")
def other(ctx):
    _write("bank_b")


class OtherStep(Saga):
    name = "test.contexts.other_step"
    using = "bank_b"
    external = False

    def action(self, ctx, refuses=False):
        if refuses:
            ctx.vote_no("as planned")

    def compensate(self, ctx, refuses=False):
        pass


def _write(using):
    """Make the transaction count as a writer, without needing a table."""
    execute(using, "SELECT pg_current_xact_id()")


def alone(tx, name, data):
    tx.enlist(name, data=data)


def after_participant(tx, name, data):
    tx.enlist(OTHER)
    tx.enlist(name, data=data)


def after_step(tx, name, data):
    tx.enlist(OtherStep.name)
    tx.enlist(name, data=data)


def as_pivot(tx, name, data):
    tx.enlist(OtherStep.name)
    tx.enlist(name, data=data, pivot=True)


def after_pivot(tx, name, data):
    tx.enlist(OtherStep.name, pivot=True)
    tx.enlist(name, data=data)


def before_no_vote(tx, name, data):
    tx.enlist(name, data=data)
    tx.enlist(OtherStep.name, refuses=True)


def step(program, site, *, name, enlist, protocol="2pc", waits=False):
    """Run the program in a `distributed_transaction()`, and wait until that has ended.

    With `waits`, that wait is inside `outside` too.
    """
    tx = distributed_transaction("contexts", protocol=protocol, deadline=DEADLINE_S)
    planned = [TransactionAborted] if enlist is before_no_vote else []

    def transaction(program):
        with recording(program, TRANSACTION), suppress(*planned), tx:
            enlist(tx, name, dump(program))
        if waits:
            _wait_until_ended(tx, name)

    try:
        call(program, transaction)
    finally:
        _wait_until_ended(tx, name)


def step_of_block(program, site, *, name):
    """Enlist the program in a `distributed_atomic()` that also queries the default database."""
    blocks = []

    def transaction(program):
        block = distributed_atomic("default", deadline=DEADLINE_S)
        with recording(program, TRANSACTION), block as tx:
            blocks.append(tx)
            execute("default", "SELECT 1")
            tx.enlist(name, data=dump(program))

    try:
        call(program, transaction)
    finally:
        for tx in blocks:
            _wait_until_ended(tx, name)


def _wait_until_ended(tx, name):
    """Wait for the transaction's end. If a step fails meanwhile, retry it once without a pause."""
    unfinished = Transaction.objects.filter(gid=tx.gid, ended_at=None)
    failed = Branch.objects.filter(transaction__in=unfinished).exclude(last_error="")

    def wait(condition):
        until(condition, "the transaction ends before its deadline", within_s=BEFORE_EXPIRY_S)

    wait(lambda: failed.exists() or not unfinished.exists())
    if unfinished.exists():
        recovery.sweep()
        if name.startswith(INLINE):  # a retry always goes to a worker, but none may be running
            recovery.work_off()
        wait(lambda: not unfinished.exists())
