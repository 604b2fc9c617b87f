"""Run each kind of transaction repeatedly, making each of its SQL statements fail in turn.

This is a separate process, so that it can run under `python -O`. It only reports, one JSON line for
each transaction; `test_failing_statements.py` has the assertions.

Usage: python -m tests.support.transactions.crashes.statement_faults SETTINGS_JSON FORM...
"""
# ruff: noqa: E402

import itertools
import json
import logging
import os
import sys
import threading
import time
from contextlib import suppress

import django
import psycopg
from django.conf import settings
from django.db import connections

os.environ["DJANGO_SETTINGS_MODULE"] = "config.settings"
settings.COORDINATION.update(json.loads(sys.argv[1]))
django.setup()

from coordination import TCC, Saga, distributed_transaction, participant
from coordination.connections.django_db import database
from coordination.exceptions import CoordinationError, TransactionAborted
from coordination.transactions import operations
from coordination.transactions.client.group_commit import _group_commit
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import worker
from coordination.transactions.messaging.dispatch import TASKS
from coordination.transactions.participants import breakers
from coordination.transactions.recovery import orphans
from coordination.transactions.registers import quorum_recovery
from tests.support.transactions import broker
from tests.support.transactions.crashes.statement_proxy import KINDS, Fault, StatementProxy
from tests.support.transactions.crashes.transaction_forms import FORMS

ALIASES = ("default", "bank_a", "bank_b")
QUEUES = ("bank.prepare", "bank.finish")
RECOVERY_S = 30


def write(ctx, using, part, step, violate=False):
    with connections[using].cursor() as cursor:
        row = [ctx.gid, part, step, 0 if violate else None]
        cursor.execute("INSERT INTO effect (gid, part, step, parent) VALUES (%s, %s, %s, %s)", row)


def register(prefix, alias):
    """Register one participant of each mode; those whose name starts with "bank" run in workers."""

    def do(ctx, part, violate):
        write(ctx, alias, part, "do", violate)

    def nest(ctx, part, violate):
        write(ctx, alias, part, "do")
        with distributed_transaction("inner") as inner:
            inner.enlist(f"{prefix}.xa.bank_b", part=f"{part}.inner", violate=violate)

    def step(name):
        return lambda self, ctx, part, violate: write(
            ctx, alias, part, name, violate and name == "do"
        )

    participant(f"{prefix}.xa.{alias}", using=alias)(do)
    participant(f"{prefix}.last.{alias}", using=alias, mode="last")(do)
    participant(f"{prefix}.nest.{alias}", using=alias)(nest)
    common = {"using": alias, "external": False}
    tcc = {"reserve": step("do"), "confirm": step("confirm"), "cancel": step("undo")}
    type("Reservation", (TCC,), {"name": f"{prefix}.tcc.{alias}", **common, **tcc})
    saga = {"action": step("do"), "compensate": step("undo")}
    type("Step", (Saga,), {"name": f"{prefix}.saga.{alias}", **common, **saga})


class Caller:
    """Submit one transaction and record the results that the caller sees."""

    CANCELLED = "cancelled by the test"

    def __init__(self, form, violator):
        self.form, self.violator = form, violator
        self.tx = distributed_transaction("fault", deadline=60, **form.options)
        self.told, self.reason, self.durable = None, "", None

    def submit(self):
        prefix = "bank" if self.form.in_workers else "test"
        for index, name in enumerate(self.form.parts):
            pivot = {"pivot": True} if index == self.form.pivot else {}
            violate = index == self.violator
            self.tx.enlist(f"{prefix}.{name}", part=str(index), violate=violate, **pivot)
        self._ask(self.tx.submit)

    def cancel(self):
        with suppress(CoordinationError):  # `learn` reports the result
            self.told = self.told or self.tx.cancel(self.CANCELLED)
            self.reason = self.CANCELLED

    def learn(self):
        self.told = self.told or self._ask(self._leave_block)

    def _leave_block(self):
        self.tx.result(wait=0)  # raises while it is undecided, where the block would wait
        self.tx.__exit__(None, None, None)
        return "committed"

    def _ask(self, call):
        try:
            return call()
        except TransactionAborted as error:
            self.told, self.reason = "aborted", error.reason
        except CoordinationError as error:
            self.told = "unknown" if error.applied is None else "not applied"
        return self.told


def submit_as_group(callers):
    """Queue all callers before any becomes the leader, so that one commit begins them."""

    def submit(caller):
        caller.submit()
        connections.close_all()

    _group_commit._has_leader = True
    threads = [threading.Thread(target=submit, args=(caller,)) for caller in callers]
    for thread in threads:
        thread.start()
    while len(_group_commit._waiting) < sum(thread.is_alive() for thread in threads):
        threads[0].join(0.001)
    with _group_commit._lock:
        _group_commit._promote_next()
    for thread in threads:
        thread.join()


def deliver():
    """Run the queued tasks until the broker is empty, merging prepare messages into one batch."""
    phases = {task: phase for phase, task in TASKS.items()}
    while messages := [each for queue in QUEUES for each in broker.messages(queue)]:
        broker.clear()
        for each in messages:
            worker.handle_message(phases[each.task], **each.kwargs)


def sweep(gids):
    with suppress(CoordinationError, *RETRYABLE):  # the sweeper logs these and goes on
        operations.retry_now(gids, actor="test", reason="instead of waiting for the sweeper")


class Experiment:
    """Runs transactions through the faulty proxy, and checks what was committed on direct
    connections.
    """

    def __init__(self):
        self.proxy = StatementProxy(int(settings.DATABASES["default"]["PORT"]))
        self.direct = {}
        for alias in ALIASES:
            to = connections.settings[alias]
            login = {"user": to["USER"], "password": to["PASSWORD"], "dbname": to["NAME"]}
            self.direct[alias] = psycopg.connect(
                host=to["HOST"], port=to["PORT"], autocommit=True, **login
            )
            to.update(HOST="127.0.0.1", PORT=self.proxy.port)
            to["OPTIONS"].update(sslmode="disable", gssencmode="disable", prepare_threshold=None)

    def run(self, form, violator, fault):
        for alias in ALIASES:  # so that every run starts with the same statements
            database.run(alias, database.Statement("SELECT 1"))
        callers = [Caller(form, None if n else violator) for n in range(form.transactions)]
        gids = [caller.tx.gid for caller in callers]
        self.proxy.fault = fault
        if len(callers) > 1:
            submit_as_group(callers)
        else:
            callers[0].submit()
        if form.then == "cancel":
            callers[0].cancel()
        elif form.then == "sweep":
            broker.clear()
            sweep(gids)
        if form.in_workers:
            deliver()
        for caller in callers:
            caller.learn()
            caller.durable = self._durable(caller)
        left_open = [alias for alias in ALIASES if database.in_transaction(alias)]
        for alias in ALIASES:  # wait for statements that are still in flight
            with suppress(django.db.Error):
                connections[alias].ensure_connection()
        self.proxy.fault = None
        self._recover(gids)
        return [self._report(caller) | {"left_open": left_open} for caller in callers]

    def _durable(self, caller):
        """Read the outcome from the row, or from the quorum that decides it."""
        gid, electorate = caller.tx.gid, caller.tx._driver._waiter.quorum
        return self._row(gid)["outcome"] or (
            electorate and quorum_recovery.read_outcome(gid, electorate)
        )

    def _recover(self, gids):
        until = time.monotonic() + RECOVERY_S
        while time.monotonic() < until:
            breakers.clear()
            deliver()
            if self._prepared():
                orphans.sweep(min_age_s=0)
            if not self._prepared() and not any(self._row(gid)["pending"] for gid in gids):
                return
            sweep(gids)

    def _row(self, gid):
        sql = "SELECT outcome, reason, heuristic, ended_at IS NULL FROM concord_transaction"
        row = self.direct["default"].execute(f"{sql} WHERE gid = %s", [gid]).fetchone()
        keys = ("outcome", "row_reason", "heuristic", "pending")
        return dict(zip(keys, row or (None, "", "", False), strict=True))

    def _prepared(self):
        sql = "SELECT gid FROM pg_prepared_xacts WHERE database = ANY(%s)"
        names = [connections.settings[alias]["NAME"] for alias in ALIASES]
        return self.direct["default"].execute(sql, [names]).fetchall()

    def _report(self, caller):
        effects, gid = {}, caller.tx.gid
        for each in self.direct.values():
            sql = "DELETE FROM effect WHERE gid = %s RETURNING id, part, step"
            for _, part, step in sorted(each.execute(sql, [gid])):
                effects.setdefault(part, []).append(step)
        told = {"told": caller.told, "reason": caller.reason, "durable": caller.durable}
        found = {"violator": caller.violator, "effects": effects, "prepared": self._prepared()}
        return told | found | self._row(gid)


def faults(form):
    """Yield faults at ever later positions, until one is past the last statement."""
    aliases = {"default", *(name.split(".")[1] for name in form.parts)}
    aliases |= {"bank_b"} if form.nested else set()
    for kind, alias in itertools.product(KINDS, sorted(aliases)):
        for position in itertools.count(1):
            fault = Fault(kind, connections.settings[alias]["NAME"], position)
            yield fault
            if fault.hit is None:
                break


def main(names):
    logging.disable(logging.CRITICAL)
    experiment = Experiment()
    for prefix, alias in itertools.product(("test", "bank"), ALIASES):
        register(prefix, alias)
    for name in names:
        form = FORMS[name]
        runs = itertools.chain(
            ((violator, None) for violator in (None, *form.voters)),
            ((violator, fault) for violator in form.violators for fault in faults(form)),
        )
        for violator, fault in runs:
            for report in experiment.run(form, violator, fault):
                failed = {"fault": fault.kind, "at": fault.hit} if fault and fault.hit else {}
                print(json.dumps({"form": name, "debug": __debug__, **failed, **report}))


if __name__ == "__main__":
    main(sys.argv[2:])
