"""Makes beats that tick and report only when a test says so, and lets their records age."""

from celery import Celery
from celery.beat import Scheduler
from django.db.models import F

from coordination.beats.reporter import BeatReporter
from coordination.beats.tables import CeleryBeat


class SteppedBeat:
    def __init__(self, *entries, scheduler=Scheduler):
        app = Celery("shop", set_as_current=False)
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


def age_records(seconds):
    columns = ("started_us", "advanced_us", "reported_us")
    CeleryBeat.objects.update(**{name: F(name) - seconds * 1_000_000 for name in columns})
