"""The health of a project that has only SQLite."""

import json
import subprocess
import sys

PROJECT = """
import datetime, json, sys
import django
from django.conf import settings

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}
settings.configure(INSTALLED_APPS=["coordination"], DATABASES={"default": database}, USE_I18N=False)
django.setup()
from django.db import connection
from django.db.models.functions import Now
from coordination.health.api import read_health, reset_health
from coordination.queues.outbox.tables import OutboxMessage
from coordination.workers.heartbeats import report_files
from coordination.queues.core.stall_rules import QueueStall
from coordination.queues.core.attempt_history import AttemptHistory
from coordination.workers.heartbeats.attempt_reports import read_histories

def report():
    print(json.dumps([str(each.title) for each in read_health(fresh=True).problems]))
    reset_health()

with connection.schema_editor() as editor:
    editor.create_model(OutboxMessage)
report_files.SILENT_MS = 120_000
report_files.save_stall(QueueStall(queue="database emails", error="locked", ms=30_000))
report()
report_files.remove_stall("database emails")
OutboxMessage.objects.create(given={}, outgoing={})
report()
OutboxMessage.objects.update(created_at=Now() - datetime.timedelta(seconds=40))
report()
history = AttemptHistory(queue="database emails", due_ms=0)
report_files.save_attempts([history])
assert [found.queue for found in read_histories(deadline_ms=1)] == [history.queue]
database["NAME"] = f"file:{sys.argv[1]}?mode=ro"
report()
"""


def test_a_stalled_queue_an_old_outbox_row_and_a_read_only_file(tmp_path):
    command = [sys.executable, "-c", PROJECT, str(tmp_path / "db.sqlite3")]

    done = subprocess.run(command, env={}, capture_output=True, text=True, timeout=120, check=False)

    assert [json.loads(line) for line in done.stdout.splitlines()] == [
        ["The queue emails is stalled"],
        [],
        ["Messages wait in the outbox of the database default"],
        ["The database default rejects writes"],
    ], done.stderr
