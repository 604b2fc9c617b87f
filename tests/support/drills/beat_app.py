"""The Celery app of a drill's beat. The environment names the app and its entries."""

import os

from celery import Celery
from celery.schedules import schedule

from tests.support.drills.switches import hang_while

NAME = os.environ["BEAT_APP"]


class Hanging(schedule):
    def is_due(self, last_run_at):
        hang_while(NAME)
        return super().is_due(last_run_at)


every = Hanging(float(os.environ["BEAT_EVERY_S"]))
app = Celery(NAME)
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.beat_schedule = {
    name: {"task": "drill.periodic", "schedule": every}
    for name in os.environ["BEAT_ENTRIES"].split()
}
