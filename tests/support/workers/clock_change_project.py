"""Two database schedulers over the night in which daylight saving ends; prints the runs as JSON.

Arguments: the settings as JSON. The beats are restarted every 25 minutes.
"""

import json
import sys
from datetime import UTC, datetime

import django
import time_machine
from celery import Celery
from celery.signals import before_task_publish
from django.conf import settings
from django.core.management import call_command

START = datetime(2025, 11, 2, 4, 30, 1, tzinfo=UTC).timestamp()


def main():
    settings.configure(
        INSTALLED_APPS=["coordination", "django_celery_beat"],
        TIME_ZONE="America/New_York",
        **json.loads(sys.argv[1]),
    )
    django.setup()
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    from coordination.workers.database_beat import SharedDatabaseScheduler

    call_command("migrate", "django_celery_beat", verbosity=0)
    app = Celery(broker="memory://", fixups=[])
    app.conf.update(timezone=settings.TIME_ZONE, result_expires=None)
    minutes = []

    @before_task_publish.connect
    def record(**_):
        minutes.append(round((datetime.now(UTC).timestamp() - START) / 60))

    with time_machine.travel(START, tick=False) as clock:
        interval = IntervalSchedule.objects.create(every=44, period=IntervalSchedule.MINUTES)
        PeriodicTask.objects.create(name="report", task="report", interval=interval)
        for step in range(40):
            if step % 5 == 0:
                beats = [SharedDatabaseScheduler(app) for _ in range(2)]
            for beat in beats * 3:
                beat.tick()
            clock.shift(300)
    print(json.dumps(minutes))


if __name__ == "__main__":
    main()
