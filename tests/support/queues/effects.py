"""A table without constraints, in which handlers leave a row for each effect."""

from collections import Counter

import pytest
from django.db import connections

from tests.support.queues.stores import SQLITE


class Effects:
    def __init__(self, alias):
        self.alias = alias

    def execute(self, sql, *params):
        with connections[self.alias].cursor() as cursor:
            cursor.execute(sql, params)
            return cursor.fetchall() if cursor.description else []

    def add(self, name):
        self.execute("INSERT INTO handler_effects VALUES (%s)", str(name))

    def counts(self):
        return Counter(dict(self.execute("SELECT name, count(*) FROM handler_effects GROUP BY 1")))


@pytest.fixture
def effects(using, _django_db_helper):
    """The table, in the queue's own file on SQLite, and otherwise in the default database."""
    table = Effects(SQLITE if using == SQLITE else "default")
    table.execute("CREATE TABLE handler_effects (name text)")
    yield table
    connections[table.alias].close()
    table.execute("DROP TABLE handler_effects")
