"""Processes of 0.3.0 run beside holds on a PostgreSQL server that cannot prepare."""

import subprocess
import sys

import pytest

from tests.released import ROOT, extract, is_in_history
from tests.support.environment import lacks
from tests.support.scratch_databases import scratch_database

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not is_in_history("0.3.0"), reason=lacks("the upgrade needs git's history")),
]

SETUP = """
import django
from django.conf import settings
settings.configure(INSTALLED_APPS=["coordination"], SECRET_KEY="x", DATABASES={"default": %r},
    COORDINATION={"NODE": "test"}, DATABASE_ROUTERS=["coordination.routers.CoordinationRouter"])
django.setup()
from django.core.management import call_command
from django.db import connection
from pytest import raises
from coordination import counter, distributed_transaction, exceptions, queue
from coordination.transactions.core.types import Outcome, Vote
from coordination.transactions.execution.action_runner import prepare_branch
from coordination.transactions.execution.completion import finish_and_record
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.pending_begin import PendingBegin

sold = counter("sold", maximum=2)
mail = queue("mail", max_length=2)

def sale(key):
    tx = distributed_transaction("sale", protocol="saga", key=key, deadline=120)
    tx.add(sold)
    tx.publish(mail, key)
    return tx

def outcome(key):
    tx = sale(key)
    tx.submit()
    return tx.result()

def branches(key):
    return store().claim(sale(key).gid, [1, 2])

def seen():
    return sold.get(), mail.stats().held
"""
BEFORE = """
call_command("migrate", verbosity=0)
connection.cursor().execute("GRANT SELECT ON concord_counter TO pg_monitor")
assert outcome("old") == "aborted"
"""
UPGRADE = """
assert [branch.mode for branch in sale("early")._driver.plan().branches] == ["xa", "xa"]
connection.close()
call_command("migrate", verbosity=0)
granted = "SELECT has_table_privilege('pg_monitor', 'concord_counter_hold', 'SELECT')"
assert connection.cursor().execute(granted).fetchone() == (True,)
assert outcome("old") == "aborted"
assert outcome("new") == "committed"
PendingBegin(sale("open")._driver.plan()).wait()
"""
OLD_WORKER_PREPARES = """
assert outcome("new") == "committed"
assert [prepare_branch(work).vote for work in branches("open")] == [Vote.NO] * 2
assert seen() == (1, 1)
"""
NEW_WORKER_PREPARES = """
assert [prepare_branch(work).vote for work in branches("open")] == [Vote.YES] * 2
"""
OLD_WORKER_FINISHES = """
raises(exceptions.BoundExceeded, sold.add)
raises(exceptions.QueueFull, mail.publish, 0)
assert finish_and_record(branches("open"), Outcome.COMMITTED) == []
assert seen() == (1, 1)
"""
NEW_WORKER_FINISHES = """
finish_and_record(branches("open"), Outcome.COMMITTED)
assert seen() == (2, 2)
call_command("migrate", "coordination", "0048", verbosity=0)
"""
AFTER_GOING_BACK = """
sold.add(-1)
queue("other", max_length=1).publish(0)
"""


def test_old_processes_respect_holds_and_never_apply_them(plain_server, tmp_path):
    plain_server.set_max_prepared(0)
    old = extract("0.3.0", tmp_path, "coordination")
    steps = [
        (old, BEFORE),
        (ROOT, UPGRADE),
        (old, OLD_WORKER_PREPARES),
        (ROOT, NEW_WORKER_PREPARES),
        (old, OLD_WORKER_FINISHES),
        (ROOT, NEW_WORKER_FINISHES),
        (old, AFTER_GOING_BACK),
    ]
    with scratch_database(plain_server.url, "upgraded") as database:
        for tree, step in steps:
            subprocess.run([sys.executable, "-c", SETUP % database + step], cwd=tree, check=True)
