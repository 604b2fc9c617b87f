"""Record the attempts of a step with `external = True`, whose effects no rollback undoes.

Two kinds of barrier row are committed before such a step's code runs:

- The row `STARTED` shows that the step may have taken effect, and stays.
- A *lease* shows that an attempt is still running. The branch's lock shows that too, but is lost
  with the database session, while the process goes on calling the outside service.

A lease does not expire by its age, because no process can renew it while the database is down.
Instead, a process that waits for it marks it as suspect, and its owner has `SUSPECT_MS` to object.
SQLite needs no leases: its write lock lasts as long as the process.
"""

import logging
import secrets
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

from django.db import connections

from coordination import runtime
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.connections.shared_connections import shared_connections
from coordination.runtime import deadlines
from coordination.transactions.branches import idempotency_barrier
from coordination.transactions.branches.idempotency_barrier import STARTED, TRY, BarrierRows
from coordination.transactions.core.types import BranchWork
from coordination.transactions.errors import AttemptMayBeRunning

logger = logging.getLogger(__name__)


RENEW_S = 1.0
SUSPECT_MS = 4_000
STATEMENT_MS = 1_500

_RUNNING = "running"
_LEASES = "branch_gid = %s AND starts_with(op, 'run')"
_HAS_LEASE = f"""
SELECT FROM concord_barrier WHERE {_LEASES}
    AND (reason = 'running' OR at > clock_timestamp() - %s * interval '1 millisecond')
LIMIT 1"""
_SUSPECT = f"""
UPDATE concord_barrier SET reason = 'suspect', at = clock_timestamp()
WHERE {_LEASES} AND reason = 'running'"""  # noqa: S608
_RENEW = """
UPDATE concord_barrier SET reason = 'running'
WHERE branch_gid = ANY(%s::text[]) AND op = ANY(%s::text[]) AND reason = 'suspect'"""
_RELEASE = "DELETE FROM concord_barrier WHERE branch_gid = %s AND op = %s"


@dataclass(frozen=True, slots=True, weakref_slot=True)
class _Lease:
    using: str
    branch_gid: str
    op: str = field(default_factory=lambda: f"run{secrets.token_hex(3)}")


def run[T](work: BranchWork, attempt: Callable[[], T]) -> T:
    """Record that the step may take effect, and call `attempt` under a lease.

    Raises BranchBusy if another attempt holds the branch's lock, and Django's errors.
    """
    work.require_args()  # without its arguments, the step cannot start
    lease = _Lease(work.using, work.branch_gid)
    needs_lease = database.is_postgresql(work.using)
    try:
        with idempotency_barrier.locked(work.using, work.branch_gid) as rows:
            # After the row of the reserve step, the step's code never runs again.
            if rows.reason(TRY) is None:
                rows.insert(STARTED, STARTED)
                if needs_lease:
                    rows.insert(lease.op, _RUNNING)
                    _renewer.add(lease)
        return attempt()
    finally:
        if _renewer.discard(lease):
            release = partial(_execute, work.using, _RELEASE, lease.branch_gid, lease.op)
            deadlines.run_cleanup(release)


def require_none_running(rows: BarrierRows) -> None:
    """Raise AttemptMayBeRunning if an attempt has a lease. Call it within `waiting_for_leases`."""
    if not database.is_postgresql(rows.using):
        return
    if idempotency_barrier.execute(rows.using, _HAS_LEASE, rows.gid, SUSPECT_MS):
        raise AttemptMayBeRunning(
            "an attempt has lost its database session, and may still be running",
            retry_ms=SUSPECT_MS,
        )


@contextmanager
def waiting_for_leases(work: BranchWork) -> Iterator[None]:
    """Mark the leases as suspect for which the block's database transaction was rolled back."""
    try:
        yield
    except AttemptMayBeRunning:
        _execute(work.using, _SUSPECT, work.branch_gid)
        raise


def _execute(using: str, sql: str, *params: object) -> None:
    """Change leases. A failure only prolongs or shortens a wait, so it is not raised."""
    try:
        database.rows(using, sql, params, deadline_ms=STATEMENT_MS)
    except (StatementError, *UNREACHABLE) as error:
        logger.info("Could not update the leases of steps in database %r: %s", using, error)


class _Renewer:
    """The thread that clears the suspicion against this process's running attempts."""

    def __init__(self) -> None:
        # Weak, so that a lease also ends if a signal handler keeps `discard` from running.
        self._leases: weakref.WeakSet[_Lease] = weakref.WeakSet()
        self._thread = runtime.BackgroundThread(
            "concord-external-steps", self._run, has_work=self._has_work, is_optional=True
        )
        runtime.register(after_fork=self._reset_after_fork)

    def add(self, lease: _Lease) -> None:
        runtime.check_fork()
        with self._thread.mutex:
            self._leases.add(lease)
            self._thread.start()

    def discard(self, lease: _Lease) -> bool:
        """Stop renewing a lease. Return whether it had been added."""
        with self._thread.mutex, suppress(KeyError):
            self._leases.remove(lease)
            return True
        return False

    def _reset_after_fork(self) -> None:
        self._leases = weakref.WeakSet()

    def _has_work(self) -> bool:
        return bool(self._leases)

    def _run(self) -> None:
        while leases := self._wait():
            with shared_connections(urgent=True):
                for using in {lease.using for lease in leases}:
                    gids = [lease.branch_gid for lease in leases]
                    _execute(using, _RENEW, gids, [lease.op for lease in leases])
            del leases
        connections.close_all()

    def _wait(self) -> list[_Lease]:
        """Return the leases after a pause, or none if the thread must end."""
        with self._thread.mutex:
            self._thread.changed.wait_for(self._thread.should_stop, RENEW_S)
            return [] if self._thread.should_stop() else list(self._leases)


_renewer = _Renewer()
