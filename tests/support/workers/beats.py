"""A Celery app whose beat repeatedly sends one task to a queue without consumers."""

import os
from datetime import timedelta
from typing import Any

import django
from celery import Celery
from django.conf import settings

EVERY_S = 0.5
QUEUE = "test.beats"
NAME = "a task of ours"


def beating(*, every_s: float = EVERY_S, name: str = NAME) -> Celery:
    """Return an app that uses the test broker."""
    app = Celery("beats", broker=settings.CELERY_BROKER_URL, set_as_current=False)
    app.conf.beat_scheduler = "coordination.workers.beat.SharedScheduler"
    app.conf.beat_schedule = {
        name: {
            "task": "test.beats",
            "schedule": timedelta(seconds=every_s),
            "options": {"queue": QUEUE},
        }
    }
    return app


def __getattr__(name: str) -> Any:
    """Create `app` lazily for `celery --app tests.support.workers.beats`."""
    if name != "app":
        raise AttributeError(name)
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "config.settings")
    django.setup()
    return beating()
