"""A process that visits many databases holds few sessions, and recovers on those that it keeps."""

import os
from contextlib import ExitStack, closing, suppress

import psycopg
import pytest
from django.db import connections, transaction

from coordination.base.celery_api import application
from coordination.connections import visits
from coordination.connections.django_db import database
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.exceptions import StoreUnavailable
from coordination.transactions.stores.backends import store
from coordination.workers.celery import local_workers
from tests.support.databases import WITH_LEDGERS
from tests.support.threads import at_once
from tests.support.transactions import recovery

pytestmark = WITH_LEDGERS

PLAN = visits.VisitPlan(servers={"bank_a": "one", "bank_b": "one"}, kept=frozenset({"bank_a"}))


def session_ids(*aliases, urgent=False):
    with shared_connections(urgent=urgent):
        return [database.value(alias, "SELECT pg_backend_pid()") for alias in aliases]


def test_visit_ends_when_the_next_begins_and_only_a_kept_session_stays_open():
    with visits.following(PLAN):
        (ids,) = at_once(lambda: session_ids("bank_a", "bank_b", "bank_a", "bank_b"))

    assert ids[0] == ids[2]
    assert ids[1] != ids[3]


def test_visit_lasts_as_long_as_its_transaction():
    def visit():
        with shared_connections(), transaction.atomic(using="bank_b"):
            return session_ids("bank_b", "bank_a", "bank_b")

    with visits.following(PLAN):
        (ids,) = at_once(visit)

    assert ids[0] == ids[2]


def test_only_urgent_work_takes_the_slot_of_a_kept_session(unconfigured):
    def visit():
        session_ids("bank_a")
        with suppress(psycopg.OperationalError):
            while True:
                stack.enter_context(unconfigured.connect())
        with pytest.raises(StoreUnavailable):
            session_ids("bank_b")
        assert session_ids("bank_b", urgent=True)

    unconfigured.restart_with("max_connections = 8")
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch, visits.following(PLAN):
        stack.callback(close_idle)
        for alias in PLAN.servers:
            entry = connections.settings[alias] | unconfigured.database
            patch.setitem(connections.settings, alias, entry)
        at_once(visit)


def test_local_worker_finishes_branches_without_a_new_connection(monkeypatch):
    monkeypatch.setattr(application, "has_broker", lambda: False)
    gid = recovery.begun(deadline_ms=1)
    at_once(lambda: session_ids("default"))
    allow = f'ALTER DATABASE "{connections.settings["default"]["NAME"]}" ALLOW_CONNECTIONS'
    with closing(psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)) as owner:
        owner.execute(f"{allow} false")
        try:
            with local_workers.unless_broker(finish_queued=True):
                recovery.sweep()
        finally:
            owner.execute(f"{allow} true")

    (snapshot,) = store().snapshots([gid])
    assert [branch.finished for branch in snapshot.branches] == [True, True]
