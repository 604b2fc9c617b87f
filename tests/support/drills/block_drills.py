"""`atomic()` blocks whose databases cannot finish a shared commit."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

from django.db import connection, connections

from coordination import failpoints
from tests.support.drills.watching import alarm, ends
from tests.support.waiting import until

ALIASES = ("bank", "archive")
WRITE_TO_BOTH = f"""
import django
from django.conf import settings
settings.COORDINATION["FAILPOINTS"] = True
django.setup()
from django.db import connections, transaction
with transaction.atomic(using="bank"):
    for alias in {ALIASES}:
        connections[alias].cursor().execute("CREATE TABLE shared ()")
"""
_TERMINATE = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE datname = %s AND backend_type = 'client backend'"""


def _name(alias):
    return connections[alias].settings_dict["NAME"]


def _prepared_in():
    with connection.cursor() as cursor:
        cursor.execute("SELECT database FROM pg_prepared_xacts")
        names = {name for (name,) in cursor.fetchall()}
    return [alias for alias in ALIASES if _name(alias) in names]


@contextmanager
def _caller_paused_before_the_decision():
    folder = Path(mkdtemp(dir="."))
    (folder / "branch.vote.before.arm").write_text(json.dumps({"action": "pause", "ms": 600_000}))
    environment = os.environ | {failpoints.ENVIRONMENT: str(folder)}
    with subprocess.Popen([sys.executable, "-c", WRITE_TO_BOTH], env=environment) as caller:
        try:
            until((folder / "branch.vote.before.fired").exists, within_s=90)
            yield
        finally:
            caller.kill()


@contextmanager
def _closed(alias):
    name = _name(alias)
    with connection.cursor() as cursor:
        cursor.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
        try:
            cursor.execute(_TERMINATE, [name])
            yield
        finally:
            cursor.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")


def deciding_database_down():
    with _caller_paused_before_the_decision():
        (decider,) = set(ALIASES) - set(_prepared_in())
        with _closed(decider):
            says = [f"The database {decider}", "1 transaction is in doubt"]
            problem = alarm("database_unreachable", decider, status="down", says=says)
            (in_doubt,) = [each for each in problem.symptoms if each.cause == "in_doubt"]
            assert f"waits for database {decider}" in str(in_doubt.effect)
    ends("in_doubt", decider)
    ends("database_unreachable", decider)
    until(lambda: not _prepared_in())
