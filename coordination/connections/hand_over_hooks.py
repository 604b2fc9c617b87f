"""Marks the hand-overs that happen in other libraries; see `runtime.hand_overs`.

Concord's own locks, queues and participants mark theirs themselves.
"""

from functools import cache
from typing import Any, Final

from django.conf import settings
from django.core.signals import request_started

from coordination.connections import channels_patches, psycopg_patches
from coordination.connections.celery import patches as celery_patches
from coordination.connections.django_db import patches
from coordination.runtime import hand_overs
from coordination.runtime.patches.python_patches import after_import

_OTHER_BACKENDS: Final = ("django.", "django_redis.")
_LOCK_FUNCTIONS: Final = ("advisory_lock", "ADVISORY_LOCK", "get_lock", "GET_LOCK")


def install_for_settings() -> None:
    """Install the hooks if `CACHES` may have one of Concord's backends, without importing any.

    At a cache's first use, another thread may already be waiting for a row lock without a hook.
    """
    backends = (str(entry.get("BACKEND")) for entry in settings.CACHES.values())
    if not all(backend.startswith(_OTHER_BACKENDS) for backend in backends):
        _install_without_redis()


@cache
def install() -> None:
    """Install the hooks, permanently. Only a process with one of Concord's caches needs them."""
    from coordination.connections.redis import redis_py_patches

    _install_without_redis()
    # Any reply may grant a lock of one of the many libraries that are built on redis-py.
    redis_py_patches.after_each_reply(hand_overs.mark)


@cache
def _install_without_redis() -> None:
    mark = hand_overs.mark
    patches.connect_first(request_started, mark)
    for module in ("django.tasks.signals", "django_tasks.signals"):
        after_import(module, lambda signals: patches.connect_first(signals.task_started, mark))
    celery_patches.before_each_task(mark)
    celery_patches.after_each_result(mark)
    channels_patches.before_each_event(mark)
    patches.after_each_statement(_mark_if_locking)
    psycopg_patches.after_each_reply_in_transaction(mark)


def _mark_if_locking(connection: Any, sql: object) -> None:
    """Mark a hand-over if the statement that has just ended can have taken a lock that lasts."""
    if connection.in_atomic_block or not connection.autocommit or _may_lock_session(sql):
        hand_overs.mark()


def _may_lock_session(sql: object) -> bool:
    if not isinstance(sql, str):
        return True
    # SQLite's BEGIN IMMEDIATE locks the file before Django counts the transaction as open.
    return sql.startswith("BEGIN") or any(map(sql.__contains__, _LOCK_FUNCTIONS))
