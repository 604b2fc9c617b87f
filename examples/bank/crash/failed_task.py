"""Lets a Celery task fail, removes the cause, and waits for a visitor to send the task again."""

import time
from dataclasses import dataclass

from django.db import DEFAULT_DB_ALIAS, DatabaseError, InterfaceError, connections
from django.db.models import Max
from django.utils.translation import gettext_lazy as _

from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.row_changes import messages
from coordination.exceptions import CoordinationError
from coordination.translatable import Text
from examples.bank.crash.emptied_queue import POLL_S, QUEUE, WAIT_S
from examples.bank.loyalty import add_welcome_bonus, read_points
from examples.bank.models import LoyaltyCard

FIRST_CUSTOMER = 1_000_000
VISITOR_WAIT_S = 900

_NO_RUN = _("The task has not run. Check that concord run is running.")


@dataclass(slots=True, kw_only=True)
class FailedTask:
    """One failure. `run()` fills in the fields while other threads display them."""

    task_id: str = ""
    has_failed: bool = False
    points: int = 0
    error: Text = ""
    is_over: bool = False

    def run(self) -> None:
        """Send the task too early, and wait for its repair. A failure is stored in `error`."""
        try:
            cards = LoyaltyCard.objects.using("bank_a")
            customer = max(cards.aggregate(last=Max("pk"))["last"] or 0, FIRST_CUSTOMER) + 1
            self.task_id = add_welcome_bonus.apply_async((customer,), queue=QUEUE).id
            if not self._wait_for(CeleryState.FAILED, wait_s=WAIT_S):
                self.error = _NO_RUN
                return
            cards.create(pk=customer)
            self.has_failed = True
            self._wait_for(CeleryState.SUCCEEDED, CeleryState.DISCARDED, wait_s=VISITOR_WAIT_S)
            self.points = read_points(customer)
        except (CoordinationError, DatabaseError, InterfaceError) as error:
            self.error = str(error)
        finally:
            connections.close_all()
            self.is_over = True

    def _wait_for(self, *states: CeleryState, wait_s: float) -> bool:
        rows = messages(DEFAULT_DB_ALIAS).filter(task_id=self.task_id, state__in=states)
        until = time.monotonic() + wait_s
        while not (is_reached := rows.exists()) and time.monotonic() < until:
            time.sleep(POLL_S)
        return is_reached
