"""Reversing all migrations leaves nothing of Concord's in the database."""

import os
import subprocess
import sys
from urllib.parse import urlsplit

import psycopg

from tests.support.scratch_databases import scratch_database

THERE_AND_BACK = """
from django.core.management import call_command
call_command("migrate", "coordination", verbosity=0)
call_command("migrate", "coordination", "zero", verbosity=0)
"""
LEFT = """
SELECT proname FROM pg_proc WHERE proname LIKE 'concord%'
UNION SELECT relname FROM pg_class WHERE relname LIKE 'concord%'"""


def test_migrating_to_zero_drops_every_table_and_function():
    server = os.environ["DATABASE_URL"]
    with scratch_database(server, f"removal_{os.getpid()}") as database:
        url = urlsplit(server)._replace(path=f"/{database['NAME']}").geturl()
        command = [sys.executable, "manage.py", "shell", "--no-imports", "-c", THERE_AND_BACK]
        subprocess.run(command, env=os.environ | {"DATABASE_URL": url}, check=True)
        with psycopg.connect(url) as connection:
            assert connection.execute(LEFT).fetchall() == []
