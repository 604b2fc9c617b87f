"""Logs each rejected message, and saves the last one of each task for health."""

import logging
from typing import Final

from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.exceptions import CoordinationError
from coordination.kernel.text_sanitizer import storable
from coordination.runtime import clock

logger = logging.getLogger(__name__)

SAVE_EVERY_S: Final = 10.0
"""How often one process saves a rejection of one task. Any client of the broker can cause them."""
_REASON_CHARS_MAX: Final = 1_000


def report(task: str, error: CoordinationError, *, sender: str = "") -> None:
    """Report that a message for `task` was rejected. `sender` is the node that it names."""
    logger.error("Rejected a message for %s: %s", task, error)
    now = clock.monotonic()
    if now < _due_at().get(task, now):
        return
    _due_at()[task] = now + SAVE_EVERY_S
    using = conf.current().transactions.using
    try:
        _save(using, task, reason=str(error), sender=sender)
    except (*DATABASE_ERRORS, CoordinationError, ImproperlyConfigured) as problem:
        reconnect_after(problem, using=using)
        logger.warning("Could not save that rejection, so only the log has it: %s", problem)


def _save(using: str, task: str, *, reason: str, sender: str) -> None:
    from coordination.base.celery_api.tables import RejectedCall  # which needs `django.setup()`

    node = conf.current().node
    id_ = f"{node} {task}"
    latest = {
        "sender": storable(sender)[:64],
        "reason": storable(reason)[:_REASON_CHARS_MAX],
        "rejected_ms": clock.time_ms(),
    }
    rows = RejectedCall.objects.using(using)
    with statement_deadline(using):
        if not rows.filter(id=id_).update(**latest):
            row = RejectedCall(id=id_, node=node, task=task, **latest)
            rows.bulk_create([row], ignore_conflicts=True)


@conf.cached
def _due_at() -> dict[str, float]:
    return {}
