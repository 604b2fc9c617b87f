"""Every public call leaves the project's open cursors usable, as in a loop over `iterator()`."""

from contextlib import ExitStack, closing, contextmanager

import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction
from django.db.migrations.recorder import MigrationRecorder

import coordination as concord
from coordination.transactions.messaging import branch_requests
from coordination.transactions.stores.postgresql import store
from tests.support.interruptions.limits import GENEROUS_S
from tests.support.interruptions.rows import ROWS
from tests.support.interruptions.trial import pipelined_aliases
from tests.support.interruptions.world import Worlds
from tests.support.transactions import ledger
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

#: The calls that send statements before they need the replies.
USUAL_LABELS = ("distributed_transaction", "distributed_atomic")


def store_of(row):
    return "postgresql" if "postgresql" in row.stores else row.stores[0]


def case(row):
    is_usual = store_of(row) == "postgresql" and row.scene.label in USUAL_LABELS
    return pytest.param(row, id=row.id, marks=[pytest.mark.cases(ci="all")] if is_usual else [])


# Sorted, because neighbours with one store share its world.
CASES = [case(row) for row in sorted(ROWS, key=store_of) if not (row.scene.is_role or row.is_cold)]


@pytest.fixture(scope="module")
def worlds(request, django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), Worlds(request) as worlds:
        yield worlds


@pytest.fixture
def _django_db_helper():
    """Leave the databases to `worlds`, which empties them once."""


@contextmanager
def inside_loops():
    """Run the block between two fetches of an `iterator()` on each database."""
    with ExitStack() as stack:
        loops = []
        for alias in ledger.ALIASES:
            rows = MigrationRecorder(connections[alias]).migration_qs.iterator(chunk_size=1)
            loops.append(stack.enter_context(closing(rows)))
            next(rows)
        yield
        assert not pipelined_aliases()
        for rows in loops:
            next(rows)


@pytest.mark.parametrize("row", CASES)
def test_loop_goes_on_after_the_call(worlds, row):
    with closing(row.scene(worlds.of(store_of(row)), GENEROUS_S)) as scene:
        scene.set_up()
        if row.given:
            row.given(scene)
        call = row.bind(scene)

        async def await_call():
            return await call()

        with inside_loops():
            # With async_to_sync, the ORM's thread is the one that has the cursors.
            scene.result = async_to_sync(await_call)() if row.is_async else call()
        until(scene.recover, "the work is finished")


seen_by_hook = []


@concord.participant("iterated.hook", using="bank_b")
def add_with_hook(ctx):
    ledger.add(ctx, using="bank_b", cents=1)
    transaction.on_commit(lambda: seen_by_hook.append(pipelined_aliases()), using="bank_b")


def test_hook_runs_outside_pipeline_mode(worlds):
    worlds.of("postgresql")

    with concord.distributed_transaction("hook", deadline=GENEROUS_S) as tx:
        tx.enlist("test.a.add", cents=1)
        tx.enlist(add_with_hook)

    assert seen_by_hook.pop() == []


def test_loop_goes_on_after_an_error_between_request_and_reply(worlds, monkeypatch):
    def fail(*args, **kwargs):
        raise concord.StoreUnavailable

    worlds.of("postgresql")
    monkeypatch.setattr(branch_requests, "send_first", fail)
    tx = concord.distributed_transaction("unsent", deadline=GENEROUS_S)
    tx.enlist("bank.interrupted.a", cents=1)

    with inside_loops(), pytest.raises(concord.StoreUnavailable):
        tx.submit()


def test_commit_succeeds_if_its_results_cannot_be_recorded(worlds, monkeypatch, caplog):
    worlds.of("postgresql")
    monkeypatch.setattr(store, "FINISH", "SELECT no_such_function(%s, %s, %s)")

    with inside_loops(), concord.distributed_transaction("unrecorded", deadline=GENEROUS_S) as tx:
        tx.enlist("test.a.add", cents=1)
        tx.enlist("test.b.add", cents=1)

    assert "no_such_function" in caplog.text
