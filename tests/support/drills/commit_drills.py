"""Transactions that abort, stay undecided or unfinished, or wait for a silent peer."""

import os
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from django.db import connections, transaction

from coordination import conf, distributed_transaction
from coordination.exceptions import CoordinationError
from coordination.transactions.stores.tables import Transaction
from tests.support.drills.commands import follow, running
from tests.support.drills.process_drills import frozen
from tests.support.drills.switches import is_on, switched_on
from tests.support.drills.watching import alarm, allow, ends, in_thread, repeated
from tests.support.supervisor.projects import in_background
from tests.support.waiting import until


def _commit(name, *steps, **options):
    with suppress(CoordinationError), distributed_transaction(name, **options) as tx:
        for participant, arguments in steps:
            tx.enlist(participant, **arguments)


def _checkout(*, fails):
    _commit("checkout", ("drill.default", {"fails": fails}))


def all_failing():
    allow("aborts_spiking")
    allow("participant_failing")
    with repeated(lambda _: _checkout(fails=is_on("checkout")), 0.5):
        with switched_on("checkout"):
            alarm("commits_stopped", status="down", says=["have stopped: checkout", "KeyError"])
        ends("commits_stopped")


def mostly_failing():
    with repeated(lambda n: _checkout(fails=n % 5 > 0 and is_on("checkout")), 0.5):
        with switched_on("checkout"):
            alarm("aborts_spiking", says=["Commits are failing: checkout", "KeyError"])
        ends("aborts_spiking")


def one_participant_failing():
    def order(number):
        if number % 4:
            _checkout(fails=False)
        else:
            _commit("checkout", ("drill.bank", {"fails": is_on("bank")}))

    with repeated(order, 0.3):
        with switched_on("bank"):
            alarm("participant_failing", says=["Every transaction with drill.bank", "KeyError"])
        ends("participant_failing")


def _transfer():
    steps = [(f"drill.{alias}", {"is_transfer": True}) for alias in ("bank", "default")]
    _commit("transfer", *steps, deadline=300)


def in_doubt():
    with switched_on("vote") as switch_off, in_thread(_transfer):
        try:
            alarm("in_doubt", says=["1 transaction is in doubt", "keep their locks"])
        finally:
            switch_off()
    ends("in_doubt")


def heuristic():
    """An administrator rolls back a prepared branch of a transaction that then commits."""
    allow("stuck")
    with switched_on("vote") as switch_off, in_thread(_transfer):
        try:
            alarm("in_doubt", says=["in doubt"])
            with connections["bank"].cursor() as cursor:
                cursor.execute("SELECT gid FROM pg_prepared_xacts WHERE database = current_catalog")
                cursor.execute(f"ROLLBACK PREPARED '{cursor.fetchone()[0]}'")
        finally:
            switch_off()
    allow("heuristic")
    problem = alarm("verdict_violated", "atomicity", says=["has a heuristic outcome"])
    (symptom,) = problem.symptoms
    follow(symptom.command)
    ends("heuristic")
    ends("verdict_violated")


def compensation_failing():
    with switched_on("compensation"):
        steps = [("drill.reserve", {}), ("drill.reserve", {"fails": True})]
        _commit("trip", *steps, protocol="saga")
        alarm("stuck", says=["1 transaction is stuck", "compensation"])
    ends("stuck")


def blocked_sessions():
    def wait_for_row():
        with connections["archive"].cursor() as cursor:
            cursor.execute("UPDATE stock SET items = 0")

    with connections["archive"].cursor() as cursor:
        cursor.execute("CREATE TABLE stock AS SELECT 1 AS items")
    waiters = [in_thread(wait_for_row) for _ in range(3)]
    with ExitStack() as stack, transaction.atomic(using="archive"):
        wait_for_row()
        for waiter in waiters:
            stack.enter_context(waiter)
        alarm("sessions_blocked", "archive", says=["stock", "3 sessions", "pg_terminate_backend"])
    ends("sessions_blocked", "archive")


def silent_peer():
    """The peer is named although the finish worker was missing just before its first request."""
    with frozen(lambda process: any(name.endswith(".finish") for name in process.queues)):
        alarm("finish_worker_missing", says=["finish worker"])
    ends("finish_worker_missing")
    logs = Path("peer")
    logs.mkdir()
    command = [sys.executable, "../manage.py", "concord", "run"]
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "orders.peer_settings"}
    with ExitStack() as stack, repeated(lambda _: _commit("ship", ("peer.ship", {}), wait=False)):
        alarm("participant_worker_missing", says=["does not answer"], within_s=50)
        peer = stack.enter_context(in_background(command, logs, environment))
        stack.callback(peer.stop)
        stack.callback(until, lambda: not Transaction.objects.exclude(next_at=None).exists())
        ends("participant_worker_missing")


def orphan_branch():
    """The branch is of a transaction that a restore of the coordinator's database has lost."""
    gid = f"{conf.current().node}-key-{'0' * 32}"
    with connections["bank"].cursor() as cursor:
        cursor.execute(f"BEGIN; CREATE TABLE orphan (); PREPARE TRANSACTION 'cc:{gid}:1'")
    problem = alarm("orphan_branch", "bank", says=["has no transaction", gid])
    follow(problem.command)
    ends("orphan_branch", "bank")


def listed_database_without_tables():
    with connections["archive"].cursor() as cursor:
        cursor.execute("DROP TABLE concord_witness")
    says = ["archive cannot share a commit", "Migrate it"]
    follow(alarm("commit_unsupported", "archive", status="down", says=says).command)
    ends("commit_unsupported", "archive")
    with transaction.atomic():
        for alias in ("default", "archive"):
            with connections[alias].cursor() as cursor:
                cursor.execute("CREATE TABLE shared ()")


def node_without_worker():
    """A participant runs in this project, but on a node for which no worker was started."""
    with ExitStack() as stack, repeated(lambda _: _commit("pick", ("depot.pick", {}), wait=False)):
        says = ["No worker consumes the queue", "depot.prepare"]
        problem = alarm("participant_worker_missing", "depot.prepare", status="down", says=says)
        stack.enter_context(running(problem.command))
        stack.callback(until, lambda: not Transaction.objects.exclude(next_at=None).exists())
        ends("participant_worker_missing", "depot.prepare")
        committed = Transaction.objects.filter(name="pick", outcome="committed")
        until(committed.exists)
