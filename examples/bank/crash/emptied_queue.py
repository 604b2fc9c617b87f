"""Sends a batch of Celery tasks, makes the broker lose them, and watches them come back.

Nothing here sends a task again. The sweeper in `concord run` does.
"""

import time
from dataclasses import dataclass
from functools import partial
from typing import Any

from celery import current_app
from django.db import DEFAULT_DB_ALIAS, DatabaseError, InterfaceError, connections, transaction
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.celery_outbox.core.states import ENDED
from coordination.celery_outbox.row_changes import messages
from coordination.connections.celery import markers as celery_markers
from coordination.connections.celery.broker import TIMEOUT_S, broker_of
from coordination.exceptions import CoordinationError
from coordination.translatable import Text
from examples.bank.loyalty import award_point, read_points
from examples.bank.seed_data import VISITOR_ACCOUNTS

QUEUE = "loyalty"
"""Only the drills use the queue, so no other task is lost."""
TASKS = 20
CUSTOMER = VISITOR_ACCOUNTS[0]
WAIT_S = 120
MARKER_WAIT_S = 15
POLL_S = 0.25

_NO_RETURN = _("The tasks have not come back. Check that concord run is running.")
_NO_MARKER = _("The broker has no marker of Concord's. Check that concord run is running.")


@dataclass(slots=True, kw_only=True)
class EmptiedQueue:
    """One loss. `run()` fills in the fields while other threads display them."""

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
            if not _wait_for_marker():
                self.error = _NO_MARKER
                return
            points_before = read_points(CUSTOMER)
            task_ids = _send_tasks()
            self.sent = len(task_ids)
            self.removed = _lose_data()
            self._watch(task_ids, points_before)
        except (CoordinationError, DatabaseError, InterfaceError) as error:
            self.error = str(error)
        finally:
            connections.close_all()
            self.is_over = True

    def _watch(self, task_ids: list[str], points_before: int) -> None:
        lost_at = time.monotonic()
        rows = messages(DEFAULT_DB_ALIAS).filter(task_id__in=task_ids)
        while self.elapsed_s < WAIT_S:
            have_ended = not rows.exclude(state__in=ENDED).exists()
            self.resent = rows.filter(sends__gt=1).count()
            self.points = read_points(CUSTOMER) - points_before
            self.elapsed_s = time.monotonic() - lost_at
            if have_ended:
                return
            time.sleep(POLL_S)
        self.error = _NO_RETURN


def _send_tasks() -> list[str]:
    with transaction.atomic():
        return [award_point.apply_async((CUSTOMER,), queue=QUEUE).id for _number in range(TASKS)]


def _wait_for_marker() -> bool:
    """Wait until the sweeper has planted its marker, without which no loss would show."""
    inspect = partial(celery_markers.inspect, name=celery_markers.name_for(conf.current().node))
    until = time.monotonic() + MARKER_WAIT_S
    while time.monotonic() < until:
        marker = broker_of(current_app).read(inspect, timeout_s=TIMEOUT_S)
        if marker is None or marker.is_present:
            return True
        time.sleep(POLL_S)
    return False


def _lose_data() -> int:
    """Delete the tasks and Concord's marker from the broker, and return the number of the tasks.

    A flush or a lost disk takes both too, but also the data of everything else on that server.
    Without the marker's loss, Concord would take this for a purge, and hold the tasks.
    """

    def delete(connection: Any) -> int:
        removed = int(connection.default_channel.queue_purge(QUEUE))
        connection.default_channel.queue_purge(celery_markers.name_for(conf.current().node))
        return removed

    return broker_of(current_app).read(delete, timeout_s=TIMEOUT_S)
