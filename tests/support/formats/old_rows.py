"""Rows as earlier releases left them, for a project that is one migration short of format 10."""

import json
import os
import signal
import sys
from uuid import UUID

from django.core.management import call_command
from django.db import connection, connections
from django.db.migrations.loader import MigrationLoader

from coordination.connections.django_db import table_format
from tests.support.formats.old_site import BEFORE_FORMAT_10

AT = "2026-01-01T10:00:00.123456Z"
OPTIONS = {"visibility_ms": 30_000, "dead_letter": "mail.dlq", "max_length": None}


def write():
    connection.ensure_connection()
    table_format._in_doubt.clear()  # which would refuse these statements
    apps = MigrationLoader(connection).project_state(("coordination", BEFORE_FORMAT_10)).apps

    def create(model, **fields):
        apps.get_model("coordination", model).objects.create(**fields)

    for number, kind in enumerate((0, 1, 2)):
        create("inboxrecord", key=UUID(int=number), published_us=kind, forget_at=AT)
    for name, attempts in (("mail", 7), ("tasks.default", 5)):
        create("queuerow", name=name, declaration=json.dumps(OPTIONS | {"max_attempts": attempts}))
    sweep = {"verb": "purge", "at_most": 3, "state": "running", "cursor": "none"}
    create("queuesweep", op="begun", chosen="[]", chosen_cursor="2", **sweep)
    create("queuesweep", op="new", chosen="[]", chosen_cursor="", **sweep)
    create("queuesweep", op="whole", **sweep)
    times = {"next_run_us": 5, "confirmed_us": 10}
    create("schedulerow", name="coordination.paused", is_paused=True, **times)
    create("schedulerow", name="coordination.confirmed", retired_us=9, **times)
    create("schedulerow", name="elsewhere.retired", retired_us=11, **times)
    task = {"enqueued_at": AT, "forget_at": AT, "workers": [], "errors": [], "is_last": False}
    for name in ("keyed", "keyless"):
        create("taskrow", id=name, call={"unique": True}, **task)
    create("taskkey", task_id="keyed", digest="abc", due_ms=0, priority=0, expires_ms=0)
    create("taskhold", id="hold", task_id="keyed", expires_ms=0)
    create("incident", cause="aborts_spiking", params={"count": 5, "percent": 25}, started_at=AT)
    create("celerybroker", node="setup", server_id="", loss_us=7)
    who = {"at": AT, "actor": "bob", "reason": "an old reason"}
    for number, (kind, action, name) in enumerate(
        [
            ("lock", "force_release", "redis lock order"),
            ("queue", "move", "redis a.dlq"),
            ("queue", "redrive", "redis a"),
            ("counter", "reset", "redis {a b}"),
        ]
    ):
        create("intervention", event_id=number + 1, object=kind, action=action, name=name, **who)
    create("violation", id=5, acknowledged_at="2026-01-02T10:00Z", acknowledged_by="carol")


def migrate_and_die_after(statement):
    """Run `migrate` in a child process, which is killed once it has sent such a statement."""
    connections.close_all()
    if (child := os.fork()) == 0:

        def kill(execute, sql, *arguments):
            result = execute(sql, *arguments)
            if sql.lstrip().startswith(statement):
                os.kill(os.getpid(), signal.SIGKILL)
            return result

        with connection.execute_wrapper(kill):
            call_command("migrate", verbosity=0, skip_checks=True)
        sys.exit(f"migrate has sent no {statement}")
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
