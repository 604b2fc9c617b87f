"""Sends a batch of Celery tasks, purges their queue in the broker, and watches them come back.

Nothing here sends a task again. The sweeper in `concord run` does.
"""

import time
from dataclasses import dataclass

from celery import current_app
from django.db import DEFAULT_DB_ALIAS, DatabaseError, InterfaceError, connections, transaction
from django.utils.translation import gettext_lazy as _

from coordination.celery_outbox.core.states import ENDED
from coordination.celery_outbox.row_changes import messages
from coordination.connections.celery_broker import TIMEOUT_S, broker_of
from coordination.exceptions import CoordinationError
from coordination.translatable import Text
from examples.bank.loyalty import award_point, read_points
from examples.bank.seed_data import VISITOR_ACCOUNTS

QUEUE = "loyalty"
"""Only this drill uses the queue, so the purge removes no other task."""
TASKS = 20
"""Concord would hold more than 100 for an operator."""
CUSTOMER = VISITOR_ACCOUNTS[0]
WAIT_S = 120
POLL_S = 0.25

_NO_RETURN = _("The tasks have not come back. Check that concord run is running.")


@dataclass(slots=True, kw_only=True)
class EmptiedQueue:
    """One purge. `run()` fills in the fields while other threads display them."""

    queue: str = QUEUE
    sent: int = 0
    removed: int | None = None
    resent: int = 0
    points: int = 0
    """What the tasks have added to the card, which must end at one for each task."""
    elapsed_s: float = 0.0
    error: Text = ""
    is_over: bool = False

    def run(self) -> None:
        """Lose the tasks, and wait until all have ended. A failure is stored in `error`."""
        try:
            points_before = read_points(CUSTOMER)
            task_ids = _send_tasks()
            self.sent = len(task_ids)
            self.removed = _purge()
            self._watch(task_ids, points_before)
        except (CoordinationError, DatabaseError, InterfaceError) as error:
            self.error = str(error)
        finally:
            connections.close_all()
            self.is_over = True

    def _watch(self, task_ids: list[str], points_before: int) -> None:
        purged_at = time.monotonic()
        rows = messages(DEFAULT_DB_ALIAS).filter(task_id__in=task_ids)
        while self.elapsed_s < WAIT_S:
            have_ended = not rows.exclude(state__in=ENDED).exists()
            self.resent = rows.filter(sends__gt=1).count()
            self.points = read_points(CUSTOMER) - points_before
            self.elapsed_s = time.monotonic() - purged_at
            if have_ended:
                return
            time.sleep(POLL_S)
        self.error = _NO_RETURN


def _send_tasks() -> list[str]:
    with transaction.atomic():
        return [award_point.apply_async((CUSTOMER,), queue=QUEUE).id for _number in range(TASKS)]


def _purge() -> int:
    """Empty the queue as `celery purge` does, and return the number of its messages."""
    removed: int = broker_of(current_app).read(
        lambda connection: connection.default_channel.queue_purge(QUEUE), timeout_s=TIMEOUT_S
    )
    return removed
