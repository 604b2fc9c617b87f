"""The Celery tasks for locks. Their names are stable, they use JSON, and each is safe to retry."""

from coordination.base.celery_api.json_tasks import json_task
from coordination.locks import task_handlers
from coordination.locks.continuations.runner import run_granted
from coordination.security.audit.actions import Action

__all__ = ["acquire", "force_release", "info", "release", "renew", "run_granted", "run_locked"]

acquire = json_task("coordination.lock.acquire", task_handlers.acquire)
release = json_task("coordination.lock.release", task_handlers.release)
renew = json_task("coordination.lock.renew", task_handlers.renew)
info = json_task("coordination.lock.info", task_handlers.info)
force_release = json_task(
    "coordination.lock.force_release", task_handlers.force_release, action=Action.FORCE_RELEASE_LOCK
)
run_locked = json_task("coordination.lock.run_locked", task_handlers.run_locked)
