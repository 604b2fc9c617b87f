"""`tx.publish()` and `tx.add()` use holds on a PostgreSQL server that cannot prepare."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import psycopg
import pytest
from django.core.management import call_command
from django.db import OperationalError, connections, transaction

from coordination import TCC, Saga, counter, distributed_transaction, participant, queue
from coordination.base.observer.records import Verdict
from coordination.exceptions import BoundExceeded, InvalidArgument, QueueFull, StoreUnavailable
from coordination.kernel.json_values import INTEGER_MAX
from coordination.models import CounterHold, QueueHold
from coordination.transactions.branches import nested_enlistment
from coordination.transactions.core.types import ActualOutcome, Mode, Outcome, Vote
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import lookup
from coordination.transactions.stores.pending_begin import PendingBegin
from coordination.transactions.stores.tables import Branch
from tests.support.counters import counter_observing
from tests.support.databases import ALIASES, switch_database
from tests.support.queues import observation
from tests.support.queues.encryption import use_keys
from tests.support.queues.postgresql_waiters import add_waiters, waiters
from tests.support.threads import at_once
from tests.support.transactions.effects import Added, Published, finish, prepare, prepared
from tests.support.transactions.ledger import execute
from tests.support.transactions.retention import judge
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("plain_queues"),
]
REFUSALS = (BoundExceeded, QueueFull)


@participant("test.plain.last", mode="last")
def last(ctx, refuse=False):
    if refuse:
        ctx.vote_no("asked to refuse")


class Order(Saga):
    name = "test.plain.saga"
    external = False

    def action(self, ctx): ...

    def compensate(self, ctx): ...


class Seat(TCC):
    name = "test.plain.tcc"
    external = False

    def reserve(self, ctx, nested=""):
        if nested:
            with distributed_transaction("inner") as tx:
                tx.add(nested, using="database")

    def confirm(self, ctx, nested=""): ...

    def cancel(self, ctx, nested=""): ...


@pytest.fixture(params=[Added, Published])
def target(request):
    return request.param(using="database")


def submit(*effects, protocol="saga", steps=(), **options):
    tx = distributed_transaction("sale", protocol=protocol, deadline=30, **options)
    for step in steps:
        tx.enlist(f"test.plain.{step}")
    for effect in effects:
        effect.enlist(tx)
    tx.submit()
    return tx


def modes(tx):
    branches = Branch.objects.filter(transaction=tx.gid, participant__startswith="concord.")
    return [branch.mode for branch in branches]


def restart(server, *, max_prepared):
    server.set_max_prepared(max_prepared)
    switch_database("default", connections["default"].settings_dict["NAME"])


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("protocol", "steps"),
    [("saga", ["saga"]), ("2pc", ["tcc"]), ("2pc", ["tcc", "last"]), ("3pc", ["tcc"]), ("2pc", [])],
)
def test_transaction_commits_with_both_effects(protocol, steps):
    effects = [Added(using="database"), Published(using="database")]

    tx = submit(*effects, protocol=protocol, steps=steps)

    assert tx.result(until="applied") == "committed"
    assert [effect.seen() for effect in effects] == [1, 1]


def test_refusal_of_the_last_resource_releases_the_hold(target):
    target.room = 1
    tx = distributed_transaction("sale")
    tx.enlist("test.plain.last", refuse=True)
    target.enlist(tx)
    tx.submit()

    assert tx.result(until="applied") == "aborted"
    target.do()
    assert target.seen() == 1


def test_lone_effect_commits_without_a_hold(target):
    assert modes(submit(target, protocol="2pc")) == ["xa"]
    assert target.seen() == 1


def test_staging_does_not_connect_and_its_body_writes_in_place(target):
    connections["default"].close()
    target.enlist(distributed_transaction("sale"))
    staged = target.part()
    assert staged.mode is Mode.XA
    assert connections["default"].connection is None

    work = target.work()
    with transaction.atomic():
        context = Context(gid=work.gid, branch=work.gid, remaining_ms=30_000)
        context.call(lookup(staged.participant).body, work.args)

    assert target.seen() == 1


def test_async_caller_commits(target):
    async def sell():
        async with distributed_transaction("sale", protocol="saga") as tx:
            target.enlist(tx)

    asyncio.run(sell())

    assert target.seen() == 1


def test_nested_and_outer_effects_commit(target):
    inner = Added(using="database")
    with distributed_transaction("sale") as tx:
        tx.enlist("test.plain.tcc", nested=inner.name)
        target.enlist(tx)

    assert (inner.seen(), target.seen()) == (1, 1)


def test_held_participant_cannot_be_enlisted():
    with pytest.raises(InvalidArgument):
        distributed_transaction("sale").enlist("concord.counter.add.held", counter="sold")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("encrypted", [False, True])
def test_key_matches_after_the_setting_has_changed(plain_server, settings, encrypted):
    if encrypted:
        use_keys(settings, "k1")
    effects = [Added(using="database"), Published(using="database")]
    submit(*effects, key="held").result(until="applied")

    plain_server.set_max_prepared(8)
    assert modes(submit(*effects, key="prepared")) == ["xa", "xa"]
    assert modes(submit(*effects, key="held")) == ["tcc", "tcc"]
    plain_server.set_max_prepared(0)
    assert modes(submit(*effects, key="new")) == ["tcc", "tcc"]
    assert modes(submit(*effects, key="prepared")) == ["xa", "xa"]

    assert [effect.seen() for effect in effects] == [3, 3]


@pytest.mark.cases(ci=1)
def test_branch_keeps_its_hold_once_the_server_can_prepare(plain_server, target):
    target.room = 2
    before = prepared(target.work())
    after = target.work()
    restart(plain_server, max_prepared=8)

    prepared(after)
    assert target.seen() == 0
    assert submit(target).result() == "aborted"  # an XA branch counts the holds too
    finish(before, Outcome.COMMITTED)
    finish(after, Outcome.ABORTED)

    assert target.seen() == 1


def test_retried_parent_keeps_the_stored_mode_of_its_nested_effect(plain_server):
    tx = distributed_transaction("sale", deadline=60)
    tx.enlist("test.plain.tcc")
    new = tx._driver.plan()
    PendingBegin(new).wait()
    work = new.first_attempt(new.branches[0])
    context = Context(gid=tx.gid, branch=work.branch_gid, enlisted=[Added("database").part()])
    nested_enlistment.enlist(work, context)
    restart(plain_server, max_prepared=8)

    nested_enlistment.enlist(replace(work, attempt=2), context)

    assert modes(tx) == ["tcc"]


@pytest.mark.parametrize("level", ["READ_COMMITTED", "REPEATABLE_READ", "SERIALIZABLE"])
def test_concurrent_sagas_fill_the_bound_exactly(target, level, monkeypatch):
    options = connections["default"].settings_dict["OPTIONS"]
    monkeypatch.setitem(options, "isolation_level", psycopg.IsolationLevel[level])
    target.room = 7

    def sell():
        return [submit(target).result(until="applied") for _ in range(2)].count("committed")

    assert sum(at_once(sell, sell, sell, sell)) == target.seen() == 7


def test_sagas_and_ordinary_calls_share_the_bound(target):
    target.room = 12

    def sell():
        for _ in range(5):
            submit(target).result(until="applied")
            with suppress(*REFUSALS):
                target.do()

    at_once(sell, sell, sell)

    assert target.seen() == 12


def test_snapshot_from_before_the_hold_cannot_take_its_capacity():
    added = Added(using="database", room=2)
    added.do()

    with transaction.atomic():
        execute("default", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        added.seen()
        at_once(lambda: prepared(added.work()))
        with pytest.raises(OperationalError):
            added.do()


@pytest.mark.cases(ci=1)
def test_lock_timeout_is_a_no_vote(target, settings):
    store = {"BACKEND": "database", "USING": "default", "OPTIONS": {"DEADLINE": 2}}
    observation.only(settings, {"database": store})
    # A queue waits only for a transaction that has its last capacity.
    is_queue = isinstance(target, Published)
    target.room = 1 if is_queue else 2
    work = target.work()

    with transaction.atomic():
        target.do()
        (ballot,) = at_once(lambda: prepare(work))

    assert (ballot.vote, ballot.actual) == (Vote.NO, ActualOutcome.ABORTED)
    assert ("max_length" if is_queue else "waiting for another open transaction") in ballot.reason


def test_outage_during_the_choice_applies_nothing(plain_server, settings):
    observation.only(settings, {"database": {"BACKEND": "database", "USING": "default"}})
    added = Added(using="database")
    with plain_server.stopped(), pytest.raises(StoreUnavailable):
        submit(added)

    assert submit(added).result(until="applied") == "committed"
    assert added.seen() == 1


def test_hold_counts_towards_the_largest_value():
    added = Added(using="database")
    prepared(added.work(units=INTEGER_MAX))

    with pytest.raises(BoundExceeded):
        added.do()


def test_sharded_counter_must_be_declared_with_its_shards():
    added = Added(using="database")
    sharded = counter(added.name, using="database", shards=4)
    for number in range(8):
        sharded.add(op_id=f"op-{number}")

    with distributed_transaction("sale", protocol="saga") as tx:
        tx.add(sharded, 2)

    assert prepare(added.work()).vote is Vote.NO
    assert sharded.get() == 10


def test_commit_wakes_a_consumer():
    published = Published(using="database")
    add_waiters(published.queue, 1)
    assert waiters() == 1

    submit(published)

    until(lambda: waiters() == 0)
    assert published.seen() == 1


def test_messages_keep_their_ids_and_options():
    with distributed_transaction("sale", protocol="saga") as tx:
        low = tx.publish("mail", 1, using="database", dedup_id="once")
        tx.publish("mail", 2, using="database", dedup_id="once")
        tx.publish("mail", 3, using="database", delay=60)
        high = tx.publish("mail", 4, using="database", priority=5)

    assert [message.id for message in queue("mail", using="database").reserve(9)] == [high, low]


def test_lost_hold_is_heuristic_and_not_applied(target):
    work = prepared(target.work())
    CounterHold.objects.all().delete()
    QueueHold.objects.all().delete()

    assert finish(work, Outcome.COMMITTED).actual is ActualOutcome.HEURISTIC_ROLLBACK
    assert target.seen() == 0


@pytest.mark.cases(ci=1)
def test_hold_is_dumped_flushed_and_loaded(target, tmp_path):
    target.room = 1
    work = prepared(target.work())
    dump = str(tmp_path / "all.json")

    call_command("dumpdata", "coordination", output=dump, verbosity=0)
    call_command("flush", interactive=False, verbosity=0)
    assert CounterHold.objects.count() == QueueHold.objects.count() == 0
    call_command("loaddata", dump, verbosity=0)

    with pytest.raises(REFUSALS):
        target.do()
    assert finish(work, Outcome.COMMITTED).actual is ActualOutcome.COMMITTED
    assert target.seen() == 1


def test_audits_hold_after_a_commit_and_an_abort_and_with_open_holds(settings):
    observation.only(settings, {"database": {"BACKEND": "database", "USING": "default"}})
    effects = [Added(using="database"), Published(using="database", room=2)]
    for effect in (*effects, Added(using="database")):
        prepared(effect.work())
    outcomes = [submit(*effects, steps=["saga"]).result(until="applied") for _ in range(2)]

    judge(node="test")
    counter_observing.audit()
    observation.audit()

    assert outcomes == ["committed", "aborted"]
    for name in ("atomicity", "counter_history", "queue_balance"):
        verdict = Verdict.objects.get(name=name)
        assert verdict.state == "HOLDS", (name, verdict.reason)
