"""Libraries that wrap `atomic()` see every database, and see a commit only when it is visible."""

import os
import secrets

import pytest
from django.db import connections
from redis import Redis

from tests.support.supervisor.projects import UserProject
from tests.support.transactions.block import library_scenarios
from tests.support.transactions.block.library_scenarios import BOTH
from tests.support.transactions.ledger import execute

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

PARENT = "parent int REFERENCES ledger (id) DEFERRABLE INITIALLY DEFERRED"
FILES = {
    "orders/models.py": """
from django.db import models

class Account(models.Model):
    amount = models.IntegerField()
    parent = models.IntegerField(null=True)

    class Meta:
        db_table = "ledger"
""",
    "orders/wrapper.py": """
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import Atomic, get_connection

receivers = []

def send(name, connection):
    for receiver in receivers:
        receiver(name, connection.alias)

def enter(self, original=Atomic.__enter__):
    original(self)
    connection = get_connection(self.using)
    send("enter", connection)
    if len(connection.atomic_blocks) == 1:
        connection.on_commit(lambda: send("hook", connection))

def leave(self, *error, original=Atomic.__exit__):
    connection = get_connection(self.using)
    try:
        original(self, *error)
    finally:
        send("exit", connection)
        if not connection.in_atomic_block:
            send("outermost exit", connection)

def commit(self, original=BaseDatabaseWrapper.commit):
    original(self)
    send("commit", self)

Atomic.__enter__ = enter
Atomic.__exit__ = leave
BaseDatabaseWrapper.commit = commit
""",
}


@pytest.fixture(params=[[], list(BOTH)], ids=["explicit", "setting"])
def run_in_project(request, ledgers, tmp_path):
    """Return a function that runs a check of `library_scenarios` with further settings."""
    keys = ("ENGINE", "NAME", "HOST", "PORT", "USER", "PASSWORD")
    databases = {}
    for using in BOTH:
        databases[using] = {key: connections[using].settings_dict[key] for key in keys}
        execute(using, f"ALTER TABLE ledger ADD COLUMN {PARENT}")
    common = f"DATABASES = {databases}\nCOORDINATION['ATOMIC_DATABASES'] = {request.param}\n"

    def run(call, settings):
        project = UserProject(tmp_path, common + settings, FILES)
        result = project.shell(f"from {library_scenarios.__name__} import *; {call}")
        assert result.returncode == 0, result.stderr

    return run


@pytest.fixture
def redis_prefix():
    prefix = f"cacheops:{secrets.token_hex(6)}:"
    yield prefix
    with Redis.from_url(os.environ["REDIS_URL"]) as client:
        for key in client.keys(f"{prefix}*"):
            client.delete(key)


in_each_order = pytest.mark.parametrize("position", [0, 1], ids=["before", "after"])


@pytest.mark.cases(ci=1)
@in_each_order
def test_cacheops_keeps_no_stale_value(run_in_project, position, redis_prefix):
    settings = f"""
INSTALLED_APPS.insert({position}, "cacheops")
CACHEOPS_REDIS = {os.environ["REDIS_URL"]!r}
CACHEOPS_PREFIX = lambda query: {redis_prefix!r}
CACHEOPS = {{"orders.account": {{"ops": "all", "timeout": 600, "db_agnostic": False}}}}
"""
    run_in_project("check_cache('cacheops')", settings)


@pytest.mark.cases(ci=1)
@in_each_order
def test_cachalot_keeps_no_stale_value(run_in_project, position):
    settings = f"""
INSTALLED_APPS.insert({position}, "cachalot")
CACHALOT_ONLY_CACHABLE_TABLES = ["ledger"]
"""
    run_in_project("check_cache('cachalot')", settings)


@pytest.mark.cases(ci=1)
def test_library_that_wraps_atomic_and_commit_before_concord(run_in_project):
    run_in_project("check_wrapper()", "import orders.wrapper")
