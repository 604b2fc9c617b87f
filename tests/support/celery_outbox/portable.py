"""Takes tasks through their whole life on the default database, and prints what became of them.

This module is both the caller and, as `--app`, the worker's application.
"""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager, redirect_stdout, suppress
from datetime import timedelta
from io import StringIO
from pathlib import Path

import django
from celery import Celery
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.db.models.functions import Now
from django.test import override_settings

from coordination import once
from coordination.celery_outbox.signals import task_cancelled
from tests.support.transactions import broker
from tests.support.waiting import until

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


def groups():
    return apps.get_model("auth.Group").objects


def messages(**filters):
    return apps.get_model("coordination.CeleryMessage").objects.filter(**filters)


def records():
    return apps.get_model("coordination.InboxRecord").objects


@app.task(name="shop.plain")
def plain(name):
    groups().create(name=name)


@app.task(name="shop.credit")
@once
def credit(name):
    groups().create(name=name)
    marker = Path(settings.FOLDER, name)
    if name == "crashed" and not marker.exists():
        marker.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return name


@contextmanager
def worker():
    quiet = ("--without-gossip", "--without-mingle", "--without-heartbeat")
    command = ("celery", f"--app={__spec__.name}", "worker", "--pool=solo", *quiet)
    environment = os.environ | {"CELERY_SKIP_CHECKS": "1"}
    with subprocess.Popen(
        [sys.executable, "-m", *command], env=environment, stdout=sys.stderr
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def sweep():
    from coordination.celery_outbox.sweeper import due_rows, job

    due_rows.CHECK_S = 0
    job.sweep_all()


def send_and_claim():
    cancelled = []
    task_cancelled.connect(lambda args, **_: cancelled.extend(args), weak=False)
    with suppress(ZeroDivisionError), transaction.atomic():
        plain.delay("undone")
        raise ZeroDivisionError
    with transaction.atomic():
        savepoint = transaction.get_connection().savepoint()
        plain.delay("undone by a savepoint")
        transaction.savepoint_rollback(savepoint)
        plain.apply_async(["committed"], task_id="committed")
        assert not broker.messages(settings.CELERY_TASK_DEFAULT_QUEUE)
    assert cancelled == ["undone", "undone by a savepoint"], cancelled
    for name in ("first", "duplicate"):
        credit.apply_async([name], task_id="once")
    with read_only_transaction():
        plain.apply_async(["read-only"], task_id="read-only")
    with worker() as process:
        until(lambda: groups().count() == 3 and not messages(ended_us=0).exists())
        credit.apply_async(["crashed"], task_id="crashed")
        until(lambda: process.poll() is not None)


@contextmanager
def read_only_transaction():
    is_sqlite = connection.vendor == "sqlite"
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA query_only = 1" if is_sqlite else "SET TRANSACTION READ ONLY")
        with transaction.atomic():
            yield
        if is_sqlite:
            cursor.execute("PRAGMA query_only = 0")


def resend():
    from coordination.celery_outbox.sweeper import surroundings

    def has_noticed_both():
        messages(state="sent", losses=0, crashes=0).update(due_us=0)
        messages(state="running", crashes=0, starts=1, losses=0).update(due_us=0)
        sweep()
        return not messages(ended_us=0).exists()

    plain.apply_async(["vanished"], task_id="vanished")
    until(messages(task_id="vanished", state="sent").exists)
    surroundings.watch()  # which plants the marker
    with broker.queues() as client:
        client.delete(settings.CELERY_TASK_DEFAULT_QUEUE, *client.keys("concord.*.marker"))
    with override_settings(COORDINATION=settings.COORDINATION | {"ENCRYPTION": settings.DECRYPTED}):
        with redirect_stdout(StringIO()) as report:
            call_command("concord", "reencrypt")
    assert "3 values are in clear text" in report.getvalue(), report.getvalue()
    records().update(forget_at=Now() - timedelta(seconds=1))
    with worker() as process:
        until(has_noticed_both)
        process.terminate()
        until(lambda: process.poll() is not None)


def sum_up():
    """Check the statements of the summary, its rollups and the backlogs."""
    from coordination.celery_outbox.core.run_tallies import by_key
    from coordination.celery_outbox.operator import databases, ended_runs, rollups, waiting_tasks
    from coordination.celery_outbox.operator.recent_runs import recent_runs
    from tests.support.celery_rows import store_messages

    def tallies(limit):
        found = ended_runs.join(recent_runs("default", period_us=10**9, limit=limit).values())
        return by_key(each for each in found.tallies if each[0].name == "shop.send")

    store_messages("failed", 8, ago_s=60, error="KeyError", task_id="a|b")
    store_messages("sent", 3, ago_s=60)
    ((group, tally),) = tallies(100).items()
    assert (tally.runs, tally.last_error, tally.last_failure_id) == (8, "KeyError", "a|b"), tally
    rollups.ROLLUP_ROWS = 8
    assert rollups.roll_up("default") == 1
    assert tallies(6) == {group: tally}
    waiting_tasks.BACKLOG_ROWS = 2
    backlog = waiting_tasks.read_backlogs("default", databases.now_us("default"))["mail"]
    assert (backlog.waiting, backlog.is_capped, backlog.oldest_ms // 60_000) == (2, True, 1)
    messages(task="shop.send").delete()


def search():
    from coordination.base.admin.task_search import TextCondition
    from coordination.base.admin.windows import RowWindow
    from coordination.celery_outbox.operator.listing import count_pending
    from coordination.celery_outbox.operator.message_filter import CeleryFilter
    from coordination.celery_outbox.operator.shown_states import in_states

    for name in ("order-0", "order-1", "order-2", "order-3" * 20_000):
        plain.apply_async([name], task_id=f"id-{name[6]}")
    rows = messages().filter(in_states(["waiting"]))
    texts = [TextCondition("ORDER"), TextCondition("id-2", negated=True)]
    chosen = CeleryFilter(rows=rows, window=RowWindow(3), texts=texts)
    assert [row.task_id for row in rows.filter(chosen.in_window())] == ["id-1"]
    assert chosen.search.unreadable == 1
    assert count_pending("default") == ({"waiting": 4}, True)


def main():
    django.setup()
    call_command("migrate", verbosity=0)
    send_and_claim()
    facts = {"duplicate's result": credit.apply(["again"], task_id="once").get()}
    resend()
    columns = ("task_id", "state", "starts", "losses", "crashes")
    facts["rows"] = sorted(messages().exclude(task_id="read-only").values_list(*columns))
    facts["effects"] = sorted(groups().values_list("name", flat=True))
    facts["records"] = records().filter(forget_at__lt=Now() + timedelta(days=30)).count()
    sum_up()
    messages().update(due_us=0, ended_us=1)
    sweep()
    facts["rows after pruning"] = messages().count()
    records().update(forget_at=Now() - timedelta(seconds=1))
    call_command("concord", "sweep", "--once", stdout=sys.stderr)
    assert not records().exists()
    search()
    sys.stdout.write(json.dumps(facts))


if __name__ == "__main__":
    main()
