"""The fixture `default_level`, for a grid that runs its contexts at each isolation level."""

import pytest
from django.db import connection, connections

from coordination.connections.postgresql import listener, pool
from tests.support.transactions.ledger import execute

END_OTHER_SESSIONS = """
SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity
WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()
"""


class DefaultLevel:
    """The isolation level of the default database, for every process and for the pooler."""

    def __init__(self, workers):
        self._workers = workers
        self._level = "read committed"

    def set(self, level):
        if level == self._level:
            return
        self._level = level
        self._workers.stop()
        listener.stop_all()
        pool.drop_all()
        name = connection.settings_dict["NAME"]
        execute("default", f"ALTER DATABASE {name} SET default_transaction_isolation = '{level}'")
        execute("default", END_OTHER_SESSIONS)
        connections.close_all()


@pytest.fixture(scope="module")
def default_level(context_servers, django_db_blocker):
    level = DefaultLevel(context_servers.workers)
    yield level
    with django_db_blocker.unblock():
        level.set("read committed")
