"""A Django project whose periodic tasks are in its database. The arguments are a folder for the
database and a duration in seconds. Four beats share a task that runs every second, another whose
last run is a day in the future, and a one-off task. Then one beat runs with a read-only database,
and finally with none.
"""

import logging
import sys
import threading
import time
from datetime import timedelta
from pathlib import Path

import django
from django.conf import settings

from tests.support.waiting import pass_time

FOLDER, SECONDS = Path(sys.argv[1]), float(sys.argv[2])
BEATS, QUEUE = 4, "test.beats"

if __name__ == "__main__":
    from config.settings import CELERY_BROKER_URL, COORDINATION

    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "coordination", "django_celery_beat"],
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / "db.sqlite3"}
        },
        COORDINATION={"NODE": "beats", "STORES": COORDINATION["STORES"], "DEFAULT": "redis"},
        USE_TZ=True,
    )
    django.setup()
    logging.basicConfig()
    from celery import Celery
    from django.core.management import call_command
    from django.db import connections
    from django.db.backends.base.base import BaseDatabaseWrapper
    from django.db.backends.signals import connection_created
    from django.utils import timezone
    from django_celery_beat.models import ClockedSchedule, IntervalSchedule, PeriodicTask

    from coordination.workers.database_beat import SharedDatabaseScheduler

    call_command("migrate", verbosity=0)
    often = IntervalSchedule.objects.create(every=1, period=IntervalSchedule.SECONDS)
    PeriodicTask.objects.create(name="often", task="often", interval=often, queue=QUEUE)
    ahead = timezone.now() + timedelta(days=1)
    PeriodicTask.objects.create(
        name="ahead", task="ahead", interval=often, queue=QUEUE, last_run_at=ahead
    )
    now = ClockedSchedule.objects.create(clocked_time=timezone.now() - timedelta(seconds=1))
    PeriodicTask.objects.create(name="once", task="once", clocked=now, one_off=True, queue=QUEUE)
    app = Celery("beats", broker=CELERY_BROKER_URL)
    app.conf.result_expires = None

    def take_no_writes(*, connection: BaseDatabaseWrapper, **_: object) -> None:
        connection.cursor().execute("PRAGMA query_only = ON")

    def beat() -> None:
        scheduler = SharedDatabaseScheduler(app)
        end = time.monotonic() + SECONDS
        while (left := end - time.monotonic()) > 0:
            pass_time(min(left, max(0.0, scheduler.tick())))

    threads = [threading.Thread(target=beat) for _ in range(BEATS)]
    for each in threads:
        each.start()
    for each in threads:
        each.join()

    PeriodicTask.objects.update(enabled=False)
    PeriodicTask.objects.create(
        name="unwritten",
        task="unwritten",
        interval=often,
        queue=QUEUE,
        last_run_at=timezone.now() - timedelta(hours=1),
    )
    connection_created.connect(take_no_writes)
    connections.close_all()
    scheduler = SharedDatabaseScheduler(app)
    for _ in range(3):
        scheduler.tick()

    connection_created.disconnect(take_no_writes)
    connections.close_all()
    last = SharedDatabaseScheduler(app)
    connections.close_all()
    (FOLDER / "db.sqlite3").unlink()
    for _ in range(3):
        last.tick()
