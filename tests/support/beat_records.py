"""Makes beats that tick and report only when a test says so, and lets their records age."""

import json

from celery import Celery
from celery.beat import Scheduler
from django.db.models import F

from coordination.workers.beat_reports.reporter import BeatReporter
from coordination.workers.beat_reports.tables import CeleryBeat


def _ship(order):
    pass


class SteppedBeat:
    def __init__(self, *entries, scheduler=Scheduler):
        app = Celery("shop", broker="memory://", set_as_current=False)
        app.conf.result_expires = None
        app.conf.beat_schedule = {
            name: {"task": f"shop.tasks.{name}", "schedule": 3600} for name in entries
        }
        self.scheduler = scheduler(app)
        self.report = BeatReporter(self.scheduler).report

    def step(self):
        self.scheduler.tick()
        self.report()
        return self

    def send(self, name, *, fails=False):
        """Send an entry as a tick would. With `fails`, the entry lacks its task's argument."""
        entry = self.scheduler.schedule[name]
        entry.args = () if fails else (7,)
        self.scheduler.app.task(_ship, name=entry.task, shared=False, lazy=False)
        self.scheduler.apply_entry(entry)
        return self.step()


def age_records(seconds):
    columns = ("started_us", "advanced_us", "reported_us")
    CeleryBeat.objects.update(**{name: F(name) - seconds * 1_000_000 for name in columns})
    for beat in CeleryBeat.objects.exclude(failures=None):
        aged = {
            name: [error, *(at_ms - seconds * 1000 for at_ms in times)]
            for name, (error, *times) in json.loads(beat.failures).items()
        }
        CeleryBeat.objects.filter(pk=beat.pk).update(failures=json.dumps(aged))
