"""Test databases with real commits, whose rows are deleted after each test.

``_django_db_helper`` replaces the pytest-django fixture behind ``@pytest.mark.django_db``. The
original truncates every table after each test, which takes a hundred times as long, and it forbids
aliases that a test adds itself.
"""

from collections.abc import Iterator
from functools import cache

import pytest
from django.db import connections
from pytest_django import DjangoDbBlocker

from coordination.connections.shared_connections import close_idle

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
    *("django_admin_log", "auth_user_groups", "auth_user_user_permissions", "auth_user"),
    *("auth_group_permissions", "auth_group"),
)
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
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


def empty(using: str) -> None:
    """Roll back prepared transactions, and delete Concord's rows and the users in one database."""
    with connections[using].cursor() as cursor:
        cursor.execute(PREPARED)
        for (gid,) in cursor.fetchall():
            cursor.execute(f"ROLLBACK PREPARED '{gid}'")
        cursor.execute(EMPTY_AUDIT_LOG)
        # Use one transaction, so that foreign keys are checked only at its end.
        cursor.execute("; ".join(f"DELETE FROM {table}" for table in tables(using)))


@cache
def tables(using: str) -> tuple[str, ...]:
    """Return the tables that tests write to."""
    there = connections[using].introspection.table_names()
    ours = [table for table in there if table.startswith(OURS) and "_audit_" not in table]
    return (*ours, *(table for table in PEOPLE if table in there))
