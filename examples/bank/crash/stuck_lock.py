"""Lets a job hang while it holds a lock, until the visitor releases that lock in the admin.

Nothing here frees the lock. A second job waits for it, and then both try to write the same row.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

from django.contrib.admin.utils import quote
from django.db import DatabaseError, InterfaceError, connections
from django.urls import reverse

from coordination import Grant, lock
from coordination.exceptions import CoordinationError, LockTimeout, StaleToken
from coordination.fencing import UNFENCED
from coordination.locks.observe.records import LockRecord
from examples.bank.models import InterestRate

NAME = "savings-rate"
RATE_ID = 2
TTL_S = 20
HANG_S = 900
"""The lease is renewed for this long, so that a forgotten drill ends by itself."""
WAIT_S = 10
"""Health reports the lock as stuck once the next job has timed out for half a minute."""


@dataclass(slots=True, kw_only=True)
class StuckLock:
    """One stuck lock. `run()` fills in the fields while other threads display them."""

    name: str = NAME
    hung_token: int | None = None
    waited_s: float | None = None
    """How long the next job waited. None until it has the lock."""
    was_late_write_rejected: bool | None = None
    error: str = ""
    is_over: bool = False

    def run(self) -> None:
        """Hold the lock until the next job gets it. A failure is stored in `error`."""
        try:
            self._run_jobs()
        except (CoordinationError, DatabaseError, InterfaceError) as error:
            self.error = str(error)
        finally:
            connections.close_all()
            self.is_over = True

    def admin_url(self) -> str | None:
        """Return the lock's page in the admin, once the observer has recorded the hung holder."""
        if self.hung_token is None:
            return None
        record = LockRecord.objects.filter(name=NAME, token=self.hung_token).first()
        if record is None:
            return None
        return reverse("admin:coordination_lockrecord_change", args=[quote(record.pk)])

    def _run_jobs(self) -> None:
        InterestRate.objects.using("bank_a").fenced(UNFENCED).get_or_create(pk=RATE_ID)
        hung_lock = lock(NAME, owner="hung-job", ttl=TTL_S, max_hold=HANG_S)
        # If this thread held the lock, the next job would count as waiting for itself.
        with ThreadPoolExecutor(1) as hung_job:
            hung = hung_job.submit(hung_lock.acquire, wait=None).result()
            assert hung is not None
            self.hung_token = hung.token
            try:
                self._run_next_job()
                # With a bare token, the row alone must notice that the lock was lost.
                self.was_late_write_rejected = not _write_rate(hung.token, basis_points=100)
            finally:
                with suppress(CoordinationError):
                    hung.release()

    def _run_next_job(self) -> None:
        started_at = time.monotonic()
        while self.waited_s is None:
            with suppress(LockTimeout), lock(NAME, owner="next-job", wait=WAIT_S) as grant:
                _write_rate(grant, basis_points=125)
                self.waited_s = time.monotonic() - started_at


def _write_rate(fence: Grant | int, *, basis_points: int) -> bool:
    """Set the savings rate. Return False if a later holder of the lock has written the row."""
    rate = InterestRate.objects.using("bank_a").fenced(fence).filter(pk=RATE_ID)
    try:
        rate.update(basis_points=basis_points)
    except StaleToken:
        return False
    return True
