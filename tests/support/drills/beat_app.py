"""The Celery app of a drill's beat. The environment names the app and its entries."""

import os

from celery import Celery
from celery.beat import BeatLazyFunc
from celery.schedules import schedule

from tests.support.drills.switches import hang_while, is_on

NAME = os.environ["BEAT_APP"]


class Hanging(schedule):
    def is_due(self, last_run_at):
        hang_while(NAME)
        return super().is_due(last_run_at)


def argument():
    if is_on("argument"):
        raise LookupError(NAME)


every = Hanging(float(os.environ["BEAT_EVERY_S"]))
# A scheduler that stores its entries in a database cannot store a function.
arguments = [BeatLazyFunc(argument)] if NAME == "failing" else []
app = Celery(NAME)
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.beat_schedule = {
    name: {"task": "drill.periodic", "schedule": every, "args": arguments}
    for name in os.environ["BEAT_ENTRIES"].split()
}
