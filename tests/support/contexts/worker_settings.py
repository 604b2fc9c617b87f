"""The project's settings for the contexts' Celery worker."""

import json
import os
from pathlib import Path

from celery.signals import worker_ready

from config.settings import *  # noqa: F403
from config.settings import COORDINATION

COORDINATION |= json.loads(os.environ["TEST_COORDINATION"])
TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend", "QUEUES": []}}
TASKS["default"]["OPTIONS"] = {"USING": "database"}
CELERY_IMPORTS = ["tests.support.contexts.jobs", "tests.support.contexts.steps"]


@worker_ready.connect
def _report_readiness(**_: object) -> None:
    Path(os.environ["TEST_READY_FILE"]).touch()
