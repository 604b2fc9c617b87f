"""Test databases with real commits, whose rows are deleted after each test.

``_django_db_helper`` replaces the pytest-django fixture behind ``@pytest.mark.django_db``. The
original truncates every table after each test, which takes a hundred times as long, and it forbids
aliases that a test adds itself.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from uuid import uuid4

import pytest
from django.db import connections
from pytest_django import DjangoDbBlocker

from coordination.connections.django_db.lifecycle import close_persistent
from coordination.connections.postgresql import listener, pool
from coordination.connections.shared_connections import close_idle
from tests.support.scratch_databases import migrated_template, scratch_database

ALIASES = ["default", "bank_a", "bank_b"]
WITH_LEDGERS = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("ledgers"),
]
"""Marks of tests whose participants write to the tables of
`tests/support/transactions/ledger.py`.
"""
OURS = ("concord_", "bank_")
#: A user or group left by one test would stop the next from creating it.
PEOPLE = (
    "django_admin_log",
    "auth_user_groups",
    "auth_user_user_permissions",
    "auth_user",
    "auth_group_permissions",
    "auth_group",
)
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
#: A table without pages has no rows. Most of a bank's tables stay so, and need no DELETE.
MAY_HAVE_ROWS = """
SELECT name FROM unnest(%s::text[]) AS name JOIN pg_class ON oid = name::regclass
WHERE relkind <> 'r' OR pg_relation_size(oid) > 0"""
EMPTY_AUDIT_LOG = """
DO $$ BEGIN
    IF to_regclass('concord_audit_entry') IS NULL THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM concord_audit_entry) THEN
        ALTER TABLE concord_audit_entry DISABLE TRIGGER concord_audit_delete;
        DELETE FROM concord_audit_entry;
        ALTER TABLE concord_audit_entry ENABLE TRIGGER concord_audit_delete;
    END IF;
    DELETE FROM concord_audit_head;
END $$"""


@pytest.fixture
def _django_db_helper(django_db_setup: None, django_db_blocker: DjangoDbBlocker) -> Iterator[None]:
    with django_db_blocker.unblock():
        # Tests without this fixture also append to the audit log and save tracebacks.
        with connections["default"].cursor() as cursor:
            cursor.execute(EMPTY_AUDIT_LOG)
            if "concord_failure" in tables("default"):
                cursor.execute("DELETE FROM concord_failure")
        yield
        close_idle()
        for using in ALIASES:
            empty(using)


@pytest.fixture
def private_database(_django_db_helper: None) -> Iterator[None]:
    """Give a test that changes the schema its own default database, with Concord's tables."""
    with replaced_database("default", template=migrated_template()):
        yield


@contextmanager
def replaced_database(using: str, template: str = "template1") -> Iterator[None]:
    """Point an alias at a scratch database, which is empty unless `template` is given."""
    shared = connections[using].settings_dict["NAME"]
    name = f"private_{uuid4().hex[:12]}"
    with scratch_database(os.environ["DATABASE_URL"], name, template):
        switch_database(using, name)
        try:
            yield
        finally:
            switch_database(using, shared)


def switch_database(using: str, name: str) -> None:
    connections[using].settings_dict["NAME"] = name
    connections[using].close()
    close_idle(using)
    listener.stop_all()
    pool.drop_all()
    close_persistent()


def empty(using: str) -> None:
    """Roll back prepared transactions, and delete Concord's rows and the users in one database."""
    with connections[using].cursor() as cursor:
        cursor.execute(PREPARED)
        for (gid,) in cursor.fetchall():
            cursor.execute(f"ROLLBACK PREPARED '{gid}'")
        cursor.execute(MAY_HAVE_ROWS, [list(tables(using))])
        used = {name for (name,) in cursor.fetchall()}
        deletions = [f"DELETE FROM {table}" for table in tables(using) if table in used]
        # Use one transaction, so that foreign keys are checked only at its end.
        cursor.execute("; ".join([EMPTY_AUDIT_LOG, *deletions]))


@cache
def tables(using: str) -> tuple[str, ...]:
    """Return the tables that tests write to."""
    there = connections[using].introspection.table_names()
    ours = [table for table in there if table.startswith(OURS) and "_audit_" not in table]
    return (*ours, *(table for table in PEOPLE if table in there))
