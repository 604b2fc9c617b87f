"""Blocks across two PostgreSQL servers that are killed, or that cannot prepare."""

import os
import random
import secrets
import signal
from contextlib import contextmanager
from functools import partial

import django.db
import environ
import pytest
from django.conf import settings as django_settings
from django.core.management import call_command
from django.db import connections, transaction
from django.test import override_settings

from coordination import CoordinationError, NotSupportedByStore, distributed_atomic, lock, queue
from coordination.connections.shared_connections import close_idle
from coordination.queues.outbox import relay
from tests.support.connections.postgresql_pair import pair
from tests.support.queues.consumption import one
from tests.support.runtime.forked_child import fork
from tests.support.transactions.block.atomic_jobs import attempt
from tests.support.transactions.block.callers import DECIDED, at_step
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    committing_in_order,
    four_ledgers,
    list_databases,
    recorded,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.crashes.grid_runner import all_ended, crash_postgresql
from tests.support.transactions.crashes.outages import out_of_reach
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.saga_runs import EXPIRED
from tests.support.waiting import pass_time, until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

FAR = "far"
BOTH = ("default", FAR)
VICTIMS = ("caller", "caller", "sweeper", "default", "caller", "caller", FAR)


def far_store():
    ours = django_settings.COORDINATION
    stores = ours["STORES"] | {FAR: {"BACKEND": "database", "USING": FAR}}
    return override_settings(COORDINATION=ours | {"STORES": stores})


@pytest.fixture(scope="module")
def second_server(django_db_setup, django_db_blocker):
    with pair() as servers, django_db_blocker.unblock():
        entry = environ.Env.db_url_config(servers.url)
        connections.settings[FAR] = connections.configure_settings({"default": entry})["default"]
        try:
            with far_store():
                call_command("migrate", "coordination", database=FAR, verbosity=0)
            execute(FAR, "CREATE TABLE ledger (id int PRIMARY KEY, amount int NOT NULL)")
            yield servers.primary
        finally:
            close_idle()
            connections[FAR].close()
            del connections[FAR], connections.settings[FAR]


@pytest.fixture
def far(second_server):
    connections[FAR].close()
    execute(FAR, "TRUNCATE ledger, concord_witness, concord_barrier, concord_commit")
    execute(FAR, "INSERT INTO ledger VALUES (1, 100)")
    return second_server


@pytest.fixture
def unprepared(far):
    def restart(slots):
        far.set("max_prepared_transactions", slots)
        connections[FAR].close()
        far.stop()
        far.start()

    restart("0")
    yield
    restart("64")


@pytest.mark.usefixtures("unprepared")
def test_one_database_that_cannot_prepare_is_the_last_resource_and_two_are_refused():
    with pytest.raises(NotSupportedByStore, match="ALTER SYSTEM SET max_prepared_transactions"):
        with distributed_atomic(*BOTH, LITE):
            add(*BOTH, LITE)
    with distributed_atomic(*BOTH, LITE):
        add(*BOTH)

    assert visible(*BOTH, LITE) == [101, 101, 100]
    assert recorded().get().branches.get(using=FAR).form == "last"
    assert_audited()


def test_commit_that_a_database_cannot_apply_returns_and_delays_hooks_and_locks(far, monkeypatch):
    at_step(monkeypatch, DECIDED, far.kill)
    seen = []

    with committing_in_order(*BOTH, deadline=4) as tx, lock(tx.gid):
        add(*BOTH)
        transaction.on_commit(lambda: seen.append(visible(*BOTH)))
    monkeypatch.undo()
    before_restart = (tx.pending, list(seen), bool(lock(tx.gid).info().holders))
    far.start()

    assert before_restart == ((FAR,), [], True)
    assert until(lambda: seen) == [[101, 101]]
    until(lambda: not lock(tx.gid).info().holders)
    assert tx.pending == ()
    until(all_ended)
    assert_audited()


def test_messages_to_the_queues_of_two_databases_wait_for_both(far, die_at):
    with far_store():
        queues = [queue(secrets.token_hex(6), using=store) for store in ("database", FAR)]

        @distributed_atomic(*BOTH)
        def checkout():
            add(*BOTH)
            for each in queues:
                each.publish("hello")

        die_at("branch.finish.before", checkout)
        with out_of_reach(FAR):
            all_ended()
            assert queues[0].stats().ready == 0
        until(all_ended)

        relay.relay_all()
        assert [each.stats().ready for each in queues] == [1, 1]
        assert visible(*BOTH) == [101, 101]


@pytest.mark.cases(ci=1)
def test_atomic_job_succeeds_once_while_its_commit_is_pending(far, job_on, settings, monkeypatch):
    options = settings.COORDINATION.get("TRANSACTIONS", {}) | {"DEADLINE": 4}
    # Otherwise the inbox's database would commit last.
    list_databases(settings, *BOTH, TRANSACTIONS=options, NEVER_PREPARE=["default"])
    job = job_on("default")
    job.send(BOTH)
    at_step(monkeypatch, DECIDED, far.kill)
    try:
        first = one(job.queue)
        assert attempt(job, first)
        first.nack(delay=0)  # as if the ack were lost
        second = one(job.queue)
        assert attempt(job, second)
        second.ack()
    finally:
        monkeypatch.undo()
        far.start()
    until(all_ended)

    assert job.has_succeeded()
    assert visible(*BOTH) == [101, 101]
    assert_audited()


@contextmanager
def nested_atomic():
    with transaction.atomic(), transaction.atomic(using=FAR):
        yield


def keep_calling(call):
    while True:
        try:
            call()
        except django.db.Error, CoordinationError:
            connections.close_all()
            pass_time(0.05)


def transfer(block):
    entry = random.SystemRandom().randrange(2, 2**31)
    with block():
        execute("default", "INSERT INTO ledger VALUES (%s, -1)", entry)
        execute(FAR, "INSERT INTO ledger VALUES (%s, 1)", entry)


def sweep():
    all_ended()
    pass_time(0.1)


def entries(using):
    return {entry for (entry,) in execute(using, "SELECT id FROM ledger")}


def run_bank(block, far, servers):
    """Kill each kind of process under load, recover, and return the half-applied transfers."""
    work = {"caller": partial(transfer, block), "sweeper": sweep}
    pids = {"caller": [], "sweeper": []}

    def start(role):
        connections.close_all()
        pids[role].append(fork(partial(keep_calling, work[role])))

    def kill(role):
        os.kill(pids[role][0], signal.SIGKILL)
        os.waitpid(pids[role].pop(0), 0)

    try:
        for role in ("caller", "caller", "caller", "sweeper"):
            start(role)
        for victim in VICTIMS * 2:
            count = len(entries("default"))
            until(lambda count=count: len(entries("default")) > count + 10)
            if victim == "default":
                crash_postgresql(servers)
            elif victim == FAR:
                far.kill()
                far.start()
            else:
                kill(victim)
                start(victim)
    finally:
        for role, running in pids.items():
            while running:
                kill(role)
    connections.close_all()
    until(lambda: execute("default", EXPIRED) or (all_ended() and not prepared(FAR)))
    return entries("default") ^ entries(FAR)


@pytest.mark.cases(ci=1)
def test_bank_keeps_its_total_while_callers_the_sweeper_and_each_server_are_killed(
    far, servers, block_on
):
    block = block_on(*BOTH)
    for _ in range(2):
        assert not run_bank(lambda: block, far, servers)

    assert sum(execute(using, "SELECT sum(amount) FROM ledger")[0][0] for using in BOTH) == 200
    assert_audited()


@pytest.mark.soak
def test_same_bank_loses_money_with_nested_atomic(far, servers):
    """A kill must strike between two commits, so this control searches until one does."""
    assert any(run_bank(nested_atomic, far, servers) for _ in range(20))
