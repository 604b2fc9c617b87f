"""Keeps a Celery worker's database connections open between Concord's own tasks.

Celery closes every connection before and after each task. Reconnecting costs 7 ms, while a Concord
task takes less than 1 ms. Celery's CELERY_DB_REUSE_MAX setting avoids that cost, but it applies to
all tasks and also keeps broken connections. With this module, the project's own tasks still get
fresh connections.
"""

import threading
from typing import Any, Final

from celery.signals import celeryd_after_setup, task_postrun, task_prerun
from django.db import connections

from coordination.base.celery_api.default_routes import RUN_GRANTED_TASK, TASK_PREFIX
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import patches as celery_patches
from coordination.connections.django_db.lifecycle import (
    expire_if_read_only,
    return_pooled_connections,
)
from coordination.runtime import clock

IDLE_MAX_S: Final = 5.0
"""The longest idle time between tasks, in seconds, after which a database connection is still
reused.

After a longer pause the worker reconnects, because a server restart or a proxy may have ended the
session.
"""


class ConnectionReuse(threading.local):
    """Decides, before and after each Celery task, whether to close the database connections.

    Replaces the signal receivers of Celery's Django integration (its "fixup"). Each thread has its
    own state.
    """

    def __init__(self, fixup: Any) -> None:
        self._fixup = fixup
        self._reusable_until = 0.0

    def before_task(self, sender: Any, **_: Any) -> None:
        """Close the database connections before a task, unless the task can reuse them.

        Only Concord's own tasks reuse connections, and only after at most `IDLE_MAX_S` idle
        seconds.
        """
        if not _reuses(sender) or clock.monotonic() > self._reusable_until:
            self._fixup.on_task_prerun(sender)
            if _reuses(sender) and not sender.request.is_eager:
                connections.close_all()  # Celery 5.5.0 keeps those younger than CONN_MAX_AGE

    def after_task(self, sender: Any, **_: Any) -> None:
        """Close the database connections after a task, unless they can be reused.

        They stay open only after one of Concord's own tasks that had no database error.
        """
        failed = any(each.errors_occurred for each in connections.all(initialized_only=True))
        if failed or not _reuses(sender):
            self._fixup.on_task_postrun(sender)
        elif not sender.request.is_eager:
            for connection in connections.all(initialized_only=True):
                expire_if_read_only(connection)
            return_pooled_connections()
            self._fixup.close_cache()
            self._reusable_until = clock.monotonic() + IDLE_MAX_S


def _reuses(task: Any) -> bool:
    # `run_granted` is Concord's task, but it runs the project's code, which gets fresh connections.
    return bool(task.name.startswith(TASK_PREFIX) and task.name != RUN_GRANTED_TASK)


@celeryd_after_setup.connect(dispatch_uid=__name__)
def _on_setup(instance: Any, **_: Any) -> None:
    # With gevent each task has connections of its own, which no later task could use or close.
    if not instance.pool_cls.is_green:
        install(instance.app)


def install(app: Any) -> None:
    """Manage the database connections around each task that this process or its forks run."""
    for fixup in (entry.worker_fixup for entry in app._fixups if hasattr(entry, "worker_fixup")):
        if celery_compat.is_set(app, "CELERY_DB_REUSE_MAX"):
            # Celery has already connected these, except in a new interpreter.
            task_prerun.connect(fixup.on_task_prerun)
            task_postrun.connect(fixup.on_task_postrun)
            continue
        reuse = ConnectionReuse(fixup)
        celery_patches.replace_fixup_receivers(
            fixup, before_task=reuse.before_task, after_task=reuse.after_task
        )
