"""A block's message or task never starts before the block's rows are visible."""

import os
import secrets
from contextlib import ExitStack, suppress

import pytest
from celery import signature
from django.db import connections, transaction

from coordination import distributed_atomic, participant, queue
from coordination.queues.outbox import relay
from coordination.transactions import operations
from coordination.transactions.block import commit as block_commit
from coordination.transactions.core.types import Outcome
from coordination.transactions.execution import worker
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.tables import Transaction
from tests.support.django_tasks import task_bodies
from tests.support.queues.consumption import drained
from tests.support.transactions import broker
from tests.support.transactions.block.callers import DECIDED, at_step
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    four_ledgers,
    list_databases,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.crashes.grid_runner import _start, all_ended
from tests.support.transactions.crashes.outages import coordinator_closed, out_of_reach
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.saga_runs import EXPIRED
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BANKS = ("bank_a", "bank_b")
ALL = ("default", *BANKS, LITE)
MAIL = "test.mail"


class Checkout:
    """A block that sends its messages in one of several ways, and then writes to both banks."""

    def __init__(self, way):
        name = f"test:{secrets.token_hex(6)}"
        self.in_database = queue(name, using="database")
        self.in_redis = queue(name, using="redis")
        self.send = getattr(self, way)

        @participant("test.mailer")
        def mailer(ctx):
            ctx.after_commit(signature(MAIL, queue=MAIL, immutable=True))

    def __call__(self, aliases=ALL, **options):
        with distributed_atomic(*aliases, **options) as tx:
            self.send(tx)
            add(*BANKS)
        return tx

    def started(self):
        """Return the number of messages that a consumer could receive, once the relay has run."""
        relay.relay_all()
        queues = (self.in_database, self.in_redis)
        return sum(each.stats().ready for each in queues) + len(broker.messages(MAIL))

    def directly(self, tx):
        self.in_database.publish("hello")

    def within_two_databases(self, tx):
        self.in_redis.publish("hello", within="bank_a")
        self.in_redis.publish("again", within="bank_b")

    def within_the_last_resource(self, tx):
        self.in_redis.publish("hello", within=LITE)

    def as_a_hold(self, tx):
        tx.publish(self.in_redis, "hello")

    def as_a_prepared_branch(self, tx):
        tx.publish(self.in_database, "hello")

    def after_commit(self, tx):
        tx.enlist("test.mailer")


WAYS = {
    "directly": ALL,
    "within_two_databases": BANKS,
    "within_the_last_resource": ALL,
    "as_a_hold": BANKS,
    "as_a_prepared_branch": BANKS,
    "after_commit": BANKS,
}


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.usefixtures("through_coordinator")
def test_message_waits_for_a_database_that_is_down_during_recovery(way, die_at):
    checkout = Checkout(way)
    die_at("branch.finish.before", lambda: checkout(WAYS[way]))
    gid = Transaction.objects.get().gid
    # If a bank has the messages, it is the later branch.
    down = "bank_b" if prepared("bank_a")[0] > prepared("bank_b")[0] else "bank_a"

    with out_of_reach(down):
        all_ended()
        operations.retry_now([gid], actor="an operator", reason="to hurry it up")
        for branch in Transaction.objects.get().branches.all():  # late or from an older sweeper
            worker.prepare(gid, [branch.seq])
            worker.finish(gid, [branch.seq])
        assert checkout.started() == 0
    until(all_ended)

    assert visible(*BANKS) == [101, 101]
    assert checkout.started() >= 1
    assert_audited()


@pytest.mark.parametrize("way", ["within_the_last_resource", "as_a_hold"])
def test_message_of_a_killed_caller_has_not_started_before_its_rows(way, die_at, tmp_path):
    checkout = Checkout(way)
    assert os.waitpid(_start(lambda: checkout(WAYS[way]), tmp_path), 0)[1] == 0
    steps = {path.stem for path in tmp_path.glob("*.hit")}
    for step in sorted(steps & {"branch.commit.after", "branch.finish.after", "branch.ack.before"}):
        before = (checkout.started(), visible(*BANKS))
        die_at(step, lambda: checkout(WAYS[way]))

        has_rows = visible(*BANKS) == [amount + 1 for amount in before[1]]
        assert has_rows or checkout.started() == before[0], step

        execute("default", EXPIRED)
        until(all_ended)
        assert checkout.started() > before[0], step
    assert_audited()


@pytest.mark.parametrize("way", ["directly", "as_a_prepared_branch"])
@pytest.mark.usefixtures("through_coordinator")
def test_caller_holds_back_its_message_while_a_database_is_down(way, monkeypatch):
    checkout = Checkout(way)
    name = connections["bank_a"].settings_dict["NAME"]
    allow = f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS'
    apply = block_commit.BlockTransaction._apply

    def apply_without_the_bank(*args):
        execute("bank_b", f"{allow} false")
        connections["bank_a"].close()
        apply(*args)

    monkeypatch.setattr(block_commit.BlockTransaction, "_apply", apply_without_the_bank)
    try:
        tx = checkout(WAYS[way], deadline=3)
        assert "bank_a" in tx.pending
        assert checkout.started() == 0
    finally:
        execute("bank_b", f"{allow} true")

    until(lambda: not tx.pending)
    assert (checkout.started(), visible(*BANKS)) == (1, [101, 101])
    until(all_ended)


def test_recovery_without_the_coordinator_commits_the_message_last(die_at):
    checkout = Checkout("directly")
    die_at(DECIDED, checkout)

    with out_of_reach("bank_b"):
        all_ended()
        assert checkout.started() == 0
    until(all_ended)

    assert (checkout.started(), visible(*BANKS)) == (1, [101, 101])
    assert_audited()


def test_deciding_caller_holds_back_its_message_while_a_database_is_down(monkeypatch):
    checkout = Checkout("directly")

    with ExitStack() as outage:
        at_step(monkeypatch, DECIDED, lambda: outage.enter_context(out_of_reach("bank_b")))
        tx = checkout(deadline=3)
        assert (tx.pending, checkout.started()) == (("bank_b", "default"), 0)

    until(lambda: not tx.pending)
    assert (checkout.started(), visible(*BANKS)) == (1, [101, 101])


def test_task_in_a_database_that_cannot_prepare_waits_for_a_later_write(
    plain_queues, backend, settings, die_at
):
    list_databases(settings, "default", "bank_a")
    name = secrets.token_hex(6)
    tasks = backend(plain_queues).queue(name)

    @transaction.atomic
    def checkout(*aliases):
        result = task_bodies.add.using(queue_name=name).enqueue()
        add(*aliases)
        return result

    die_at("branch.finish.before", lambda: checkout("bank_a"))
    relay.relay_all()
    assert (tasks.stats().ready, visible("bank_a")) == (0, [100])
    until(all_ended)
    relay.relay_all()
    assert (tasks.stats().ready, visible("bank_a")) == (1, [101])

    checkout("bank_a").refresh()
    with out_of_reach("bank_a"):
        checkout().refresh()
    assert tasks.stats().ready == 3


def test_messages_that_move_keep_their_order_and_their_savepoints():
    emails = queue(f"test:{secrets.token_hex(6)}", using="redis")

    with distributed_atomic(*BANKS, LITE):
        emails.publish(1, within=LITE, group="ada")
        with suppress(KeyError), transaction.atomic(LITE):
            emails.publish(0, within=LITE, group="ada")
            raise KeyError
        emails.publish(2, within="bank_b", group="ada", op_id=secrets.token_hex(6))
        emails.publish(3, within="bank_a", group="ada")

    assert [message.body for message in drained(emails)] == [1, 2, 3]


@pytest.mark.usefixtures("without_foreign_holds", "through_coordinator")
def test_operator_commits_the_messages_of_a_lost_transaction_last(die_at):
    checkout = Checkout("directly")
    die_at("branch.finish.before", checkout)
    gid = Transaction.objects.get().gid
    Transaction.objects.all().delete()

    assert not orphans.finish(*orphans.prepared("default"), Outcome.COMMITTED)
    by_hand = {"actor": "an operator", "reason": "after a failover"}
    assert operations.resolve_orphan(gid, outcome="committed", **by_hand) == 3
    assert (checkout.started(), visible(*BANKS)) == (1, [101, 101])


@pytest.mark.usefixtures("redis_quorum")
def test_quorum_alone_commits_the_rows_but_not_the_messages(settings, die_at):
    options = settings.COORDINATION["TRANSACTIONS"] | {"REGISTER": "paxos"}
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": options}
    checkout = Checkout("within_two_databases")
    die_at("branch.finish.before", lambda: checkout(BANKS))

    with coordinator_closed():
        assert orphans.sweep(min_age_s=0) == 1
    assert checkout.started() == 0
    until(all_ended)

    assert (checkout.started(), visible(*BANKS)) == (2, [101, 101])
