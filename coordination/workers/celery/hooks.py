"""Connects Concord to Celery. Importing this module registers the receivers of Celery's signals.

`apps.py` imports it at start-up if the project uses Celery, and otherwise with the first app.
"""

from typing import Any

from celery.signals import task_postrun, task_prerun

from coordination.base.celery_api import celery_hooks  # noqa: F401
from coordination.connections.django_db import guard_scopes
from coordination.runtime.attempt_identity import AttemptIdentity, enter_attempt, exit_attempt
from coordination.workers.celery import connection_reuse  # noqa: F401
from coordination.workers.celery import heartbeat as celery_heartbeat  # noqa: F401
from coordination.workers.celery import worker as celery_worker  # noqa: F401


@task_prerun.connect(dispatch_uid=__name__)
def _on_task_start(task_id: str, task: Any, **_: Any) -> None:
    attempt = AttemptIdentity(
        run=f"task:{task_id}", function=task.run, celery_task=task, celery_request=task.request
    )
    enter_attempt(attempt)
    guard_scopes.begin_work()


@task_postrun.connect(dispatch_uid=__name__)
def _on_task_end(**_: Any) -> None:
    guard_scopes.end_work()
    exit_attempt()
