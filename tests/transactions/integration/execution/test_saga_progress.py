"""A saga's runner reads the rows only when its own writes do not show the saga's state."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from celery import signature
from django.db import connections

from coordination import Saga, distributed_transaction
from coordination.connections.django_db import database
from coordination.exceptions import StoreUnavailable
from coordination.transactions.core import saga_progress
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import broker, ledger, saga_steps
from tests.support.transactions.saga_runs import by_workers, enlist_three, taken, work_off
from tests.support.transactions.saga_steps import hooks, journal

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

saga = partial(distributed_transaction, "order", protocol="saga", deadline=60)


@pytest.fixture(autouse=True)
def _journals(transactional_db: None) -> Iterator[None]:
    broker.clear()
    with saga_steps.journals():
        yield
    broker.clear()


class Picks(Saga):
    """A step whose action empties the list that it is given."""

    name = "test.saga.picks"
    using = "bank_a"
    external = False

    def action(self, ctx, items):
        while items:
            saga_steps.write(self.using, items.pop(), "action", 0)

    def compensate(self, ctx, items):
        for item in items:
            saga_steps.write(self.using, item, "compensate", 0)


def in_other_thread(call):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(disconnected, call).result(20)


@pytest.mark.parametrize(("first", "finishes"), [("test.saga.a", 0), ("test.saga.xa_a", 1)])
def test_inline_saga_sends_only_its_writes_to_the_coordinator(first, finishes, monkeypatch):
    sent, start = [], database.start

    def record(using, *statements, **options):
        if using == "default":
            sql = statements[0].sql.strip()
            sent.append(sql.removeprefix("SELECT * FROM concord_").partition("(")[0])
        return start(using, *statements, **options)

    monkeypatch.setattr(database, "start", record)
    with saga() as tx:
        tx.enlist(first, step="1", cents=-10)
        tx.enlist("test.saga.b", step="2", cents=10)

    assert sent == ["begin", "vote", "vote", *["finish"] * finishes]
    assert tx.result(until="applied") == "committed"


def test_derived_snapshots_match_the_rows(monkeypatch):
    pairs, derive = [], saga_progress.after_votes

    def state(snapshot):
        steps = [(b.vote, b.actual, b.after_commit, b.after, b.form) for b in snapshot.branches]
        return snapshot.outcome, snapshot.ended, snapshot.continue_due, steps

    def compare(before, *args, **options):
        derived = derive(before, *args, **options)
        pairs.append((derived and state(derived), state(*store().snapshots([before.gid]))))
        return derived

    monkeypatch.setattr(saga_progress, "after_votes", compare)
    with saga(then=signature("test.then", queue="test.then")) as tx:
        tx.enlist("test.saga.home", step="1", cents=0)
        tx.enlist("test.saga.signs_b", step="2", cents=0)
        tx.enlist("test.saga.xa_a", step="3", cents=0)
        tx.enlist("test.saga.ship_b", pivot=True, step="4", cents=0)
        tx.enlist("test.saga.home", step="5", cents=0)

    assert len(pairs) == 4
    assert [derived for derived, _ in pairs] == [stored for _, stored in pairs]
    assert tx.result(until="applied") == "committed"


def test_step_that_a_worker_ran_meanwhile_unblocks_the_common_successor():
    hooks["1.action"] = partial(in_other_thread, work_off)
    with by_workers(participants="test.saga.b"):
        tx = saga()
        one = tx.enlist("test.saga.a", step="1", cents=-10)
        two = tx.enlist("test.saga.b", after=[], step="2", cents=4)
        tx.enlist("test.saga.home", after=[one, two], step="3", cents=6)
        tx.submit()

    assert (journal(), taken()) == (["action 1", "action 2", "action 3"], [])


def test_abort_during_a_step_stops_the_next_step():
    tx = saga()
    enlist_three(tx)
    hooks["1.action"] = partial(in_other_thread, tx.cancel)
    tx.submit()

    assert journal() == ["action 1", "compensate 1"]
    assert tx.result(until="applied") == "aborted"


def test_action_that_changes_its_arguments_does_not_affect_the_compensation():
    tx = saga()
    tx.enlist("test.saga.picks", items=["1"])
    tx.enlist("test.saga.b", step="2", cents=10, refuse=True)
    tx.submit()

    assert journal() == ["action 1", "compensate 1"]


@pytest.mark.parametrize("first", ["test.saga.a", "test.saga.xa_a"])
def test_saga_that_cannot_begin_leaves_nothing_and_may_be_submitted_again(first, monkeypatch):
    tx = saga()
    tx.enlist(first, step="1", cents=-10)
    tx.enlist("test.saga.b", step="2", cents=10)
    connections["default"].close()
    with monkeypatch.context() as patch, pytest.raises(StoreUnavailable):
        patch.setitem(connections["default"].settings_dict, "PORT", 1)
        tx.submit()

    assert (journal(), ledger.prepared("bank_a")) == ([], [])
    assert Transaction.objects.get(gid=tx.submit()).outcome == "committed"
