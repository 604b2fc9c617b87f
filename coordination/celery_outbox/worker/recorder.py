"""Makes the changes of a worker's main process, and of its tasks, to one database's rows."""

import logging
import math
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from django.db import connections

from coordination import runtime
from coordination.base import portable_sql
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.worker.outage import Availability, RecorderOutage
from coordination.celery_outbox.worker.repository import (
    ClaimedMessages,
    ClaimRequest,
    GrantedClaim,
    Refusal,
)
from coordination.connections.database_errors import (
    DATABASE_ERRORS,
    ErrorKind,
    classify,
    is_transient,
    is_unanswered,
)
from coordination.connections.database_waits import outlast_outage
from coordination.exceptions import StoreUnavailable
from coordination.runtime import clock, deadlines
from coordination.runtime.fork_barrier import ForkBarrier

logger = logging.getLogger(__name__)


BATCH_SIZE: Final = 100
RENEW_S: Final = 3.0
OTHER_CHANGES_S: Final = 0.05
"""How long the changes that no task waits for may delay a claim."""
STATEMENT_S: Final = 1.0
"""How long a task that sends another waits for the database."""
RECHECK_S: Final = 10.0
STOP_S: Final = 3.0
_UNUSABLE: Final = (ErrorKind.MISSING_SCHEMA, ErrorKind.DENIED)
_READABLE: Final = (ErrorKind.READ_ONLY, ErrorKind.DENIED)
_BACK: Final = "CELERY_OUTBOX: database %r is back, so its tasks go on."
_AWAY: Final = (
    "CELERY_OUTBOX: this worker cannot record tasks in database %r. Until it can, it starts none "
    "of them. %s"
)
_PLAIN: Final = (
    "CELERY_OUTBOX: this worker cannot write to database %r, so it runs its tasks as plain Celery "
    "does, and they are not sent again after a crash: %s"
)


class NoClaim(Enum):
    """Why a message's row could not be asked for a claim."""

    DATABASE_AWAY = auto()
    UNRECORDED = auto()
    """It runs without one."""


ClaimVerdict = GrantedClaim | Refusal | NoClaim


@dataclass(slots=True)
class _PendingClaim:
    request: ClaimRequest
    on_verdict: Callable[[ClaimVerdict], None]
    may_be_applied: bool = False


@dataclass(slots=True)
class _UnsavedEnding:
    ending: RunEnding
    since: float
    is_reported: bool = False


class RunsToReport(NamedTuple):
    """What the sweeper would not learn while the database is away."""

    endings: list[RunEnding]
    running_ids: list[str]


class DatabaseRecorder:
    """Saves endings, and then claims, in batches. Only `run_now` waits for the database."""

    def __init__(
        self,
        using: str,
        *,
        renew: Callable[[DatabaseRecorder], None],
        on_change: Callable[[], None],
    ) -> None:
        """The thread calls `renew` regularly, and `on_change` when `availability` changes."""
        self.using = using
        self.renewed_at = -math.inf
        self.open_claims: dict[str, str] = {}
        """The row ids, by owner, of the claims whose endings are not saved yet."""
        self.has_tried = threading.Event()
        """Set once `availability` is known."""
        self._renew = renew
        self._on_change = on_change
        self._outage = RecorderOutage()
        self._announced = Availability.READY
        self._endings: deque[_UnsavedEnding] = deque()
        self._claims: deque[_PendingClaim] = deque()
        self._other_changes: deque[Callable[[], object]] = deque()
        self._renew_at = 0.0
        self._statement_mutex = runtime.mutex()
        self._can_read = False
        self._connection: object = None
        self._wakeup = threading.Event()
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None
        if using in connections.settings and portable_sql.is_supported(using):
            self._thread = runtime.start_thread(self._run, "concord-celery-recorder", joined=False)
        else:
            self._give_up("DATABASES has no such PostgreSQL, MySQL or SQLite database")

    @property
    def availability(self) -> Availability:
        """What the worker can do with this database's messages."""
        return self._outage.availability

    def claim(self, request: ClaimRequest, on_verdict: Callable[[ClaimVerdict], None]) -> None:
        """Claim a row, after all endings so far. Any thread may call `on_verdict`."""
        if self.availability is Availability.UNUSABLE and not self._can_read:
            on_verdict(NoClaim.UNRECORDED)  # the thread, if there is one, may be busy with a check
            return
        self._claims.append(_PendingClaim(request, on_verdict))
        self._wakeup.set()

    def end(self, ending: RunEnding) -> None:
        """Save an ending as soon as the database answers."""
        self._endings.append(_UnsavedEnding(ending, clock.monotonic()))
        self._wakeup.set()

    def abandon(self, owner: str) -> None:
        """Stop renewing a claim's lease, which leaves its row to a redelivery or the sweeper."""
        self.open_claims.pop(owner, None)

    def change_soon(self, change: Callable[[], object]) -> None:
        """Make an idempotent change, after all endings so far, once the database answers."""
        if self.availability is not Availability.UNUSABLE:
            self._other_changes.append(change)
            self._wakeup.set()

    def run_now[T](self, statement: Callable[[], T]) -> T:
        """Run a statement for which a task waits, on a second connection. Raises its errors."""
        with self._statement_mutex:
            started_at = clock.monotonic()
            if not self._outage.may_task_wait(started_at):
                raise StoreUnavailable(f"This worker cannot write to database {self.using!r}.")
            try:
                return deadlines.run(statement, until=started_at + STATEMENT_S)
            except DATABASE_ERRORS:
                if (now := clock.monotonic()) > started_at + STATEMENT_S / 2:
                    self._outage.note_slow_statement(now)
                raise

    def has_unreported(self, *, since: float) -> bool:
        """Return whether an ending from before a time is neither saved nor reported."""
        return any(not each.is_reported and each.since < since for each in self._endings.copy())

    @contextmanager
    def take_unreported(self) -> Iterator[RunsToReport]:
        """Yield what is unsaved. Its endings count as reported, unless the block raises."""
        unsaved = self._endings.copy()
        unreported = [each for each in unsaved if not each.is_reported]
        ended = {each.ending.owner for each in unsaved}
        running = [id_ for owner, id_ in self.open_claims.copy().items() if owner not in ended]
        yield RunsToReport([each.ending for each in unreported], running)
        for each in unreported:
            each.is_reported = True

    def stop(self) -> None:
        """Save what is left and renew once more, unless the database is away."""
        self._stop.set()
        self._wakeup.set()
        if self._thread is not None:
            self._thread.join(STOP_S)

    def _run(self) -> None:
        waiter = f"The worker's Celery outbox in {self.using!r}"
        work: Callable[[], None] = self._work
        if connections[self.using].vendor == "sqlite":
            # The pool replaces a dead process just while this thread records its death. SQLite
            # would take the inherited lock for the child's own, and wait for it at each write.
            work = ForkBarrier().closed()(work)
        is_last = False
        while not is_last:
            self._wakeup.clear()
            is_last = self._stop.is_set()
            if is_last:
                self._renew_at = 0.0
            try:
                outlast_outage(work, waiter=waiter, stop=self._stop, on_failure=self._fail)
            except Exception as error:  # noqa: BLE001 - this thread must outlast any error
                if not self._stop.is_set():
                    self._give_up(error)
                    self._renew_at = clock.monotonic() + RECHECK_S
            self._wakeup.wait(0 if is_last else max(0, self._renew_at - clock.monotonic()))
        connections.close_all()

    def _work(self) -> None:
        rows = ClaimedMessages(self.using, is_urgent=True)
        is_due = clock.monotonic() >= self._renew_at
        if self.availability is Availability.UNUSABLE:
            self._answer_by_reading()
            if not is_due:
                return
        # A forked child that freed this connection would close it for the parent too.
        self._connection = portable_sql.keep_connection(self.using)
        if is_due or self._outage.failures:
            rows.require_writable()
        if self.availability is Availability.AWAY:
            self._refuse_claims(NoClaim.DATABASE_AWAY)
        other_changes = len(self._other_changes)
        self._save_endings_and_claims(rows)
        if is_due:
            self._attempt(partial(self._renew, self))
            self.renewed_at = clock.monotonic()
            self._renew_at = self.renewed_at + RENEW_S
        self._make_other_changes(other_changes)
        self._outage.note_success()
        self._announce(_BACK)

    def _save_endings_and_claims(self, rows: ClaimedMessages) -> None:
        # The claims are listed first, so that each follows the ending that has freed its process.
        claims = list(islice(self._claims.copy(), BATCH_SIZE))
        left = len(self._endings)
        if not claims and not left:
            return
        while left > BATCH_SIZE:
            self._save(rows, BATCH_SIZE, [])
            left -= BATCH_SIZE
        self._save(rows, left, claims)
        if self._claims:
            self._wakeup.set()

    def _save(self, rows: ClaimedMessages, count: int, claims: Sequence[_PendingClaim]) -> None:
        endings = [unsaved.ending for unsaved in islice(self._endings.copy(), count)]
        for claim in claims:
            claim.may_be_applied = True
            self.open_claims[claim.request.owner] = claim.request.id
        requests = [claim.request for claim in claims]
        batch = self._attempt(partial(rows.end_and_claim, endings, requests))
        ended, granted = batch or ((), {})
        for ending in endings:
            if ending.owner not in ended:
                self._attempt(partial(rows.finish, ending))
        for ending in endings:
            self._endings.popleft()
            self.abandon(ending.owner)
        for claim in claims:
            verdict = granted.get(claim.request.owner) or self._claim_alone(rows, claim.request)
            self._claims.popleft()
            if not isinstance(verdict, GrantedClaim):
                self.abandon(claim.request.owner)
            claim.on_verdict(verdict)

    def _claim_alone(self, rows: ClaimedMessages, request: ClaimRequest) -> ClaimVerdict:
        return self._attempt(partial(rows.claim, request)) or NoClaim.UNRECORDED

    def _make_other_changes(self, count: int) -> None:
        until = math.inf if self._stop.is_set() else clock.monotonic() + OTHER_CHANGES_S
        for _ in range(count):
            self._attempt(self._other_changes[0])
            self._other_changes.popleft()
            if clock.monotonic() > until:
                self._wakeup.set()
                return

    def _attempt[T](self, change: Callable[[], T]) -> T | None:
        """Return `change()`, or None if the change itself is wrong and would block all others."""
        try:
            return change()
        except Exception as error:
            is_databases = isinstance(error, DATABASE_ERRORS)
            if is_databases and (is_transient(error) or classify(error) in _UNUSABLE):
                raise
            logger.exception("The worker could not change its Celery tasks in %r.", self.using)
            return None

    def _fail(self, error: Exception) -> None:
        """Note a failure that time may cure. Raise it if the database is no longer awaited."""
        self._outage.note_failure(
            clock.monotonic(),
            is_read_only=classify(error) is ErrorKind.READ_ONLY,
            is_unanswered=is_unanswered(error),
        )
        if self.availability is Availability.UNUSABLE:
            raise error
        if self.availability is Availability.AWAY:
            self._announce(_AWAY, error)
            self._refuse_claims(NoClaim.DATABASE_AWAY)

    def _give_up(self, reason: object) -> None:
        self._outage.give_up()
        self._announce(_PLAIN, reason)
        self._other_changes.clear()
        self._can_read = isinstance(reason, Exception) and classify(reason) in _READABLE
        self._answer_by_reading()

    def _answer_by_reading(self) -> None:
        """Let each message run without a claim, unless its row can be read and forbids that."""
        while self._claims:
            refusal = self._read_refusal(self._claims[0].request) if self._can_read else None
            self._refuse_claim(refusal or NoClaim.UNRECORDED)

    def _read_refusal(self, request: ClaimRequest) -> Refusal | None:
        try:
            return ClaimedMessages(self.using, is_urgent=True).read_refusal(request)
        except Exception as error:  # noqa: BLE001 - the task then runs as in plain Celery
            logger.debug("The worker cannot read its Celery tasks in %r: %s", self.using, error)
            self._can_read = False  # until the next check, or each task would wait for this error
            return None

    def _announce(self, warning: str, *causes: object) -> None:
        """Log a change of `availability`, and pass it on."""
        is_new = self.availability is not self._announced
        self._announced = self.availability
        if is_new:  # before the worker, which waits for `has_tried`, reports that it is ready
            logger.warning(warning, self.using, *causes)
        if not self.has_tried.is_set():
            self.has_tried.set()
        if is_new and self._thread is not None:
            self._on_change()

    def _refuse_claims(self, verdict: NoClaim) -> None:
        while self._claims:
            self._refuse_claim(verdict)

    def _refuse_claim(self, verdict: Refusal | NoClaim) -> None:
        claim = self._claims.popleft()
        if claim.may_be_applied:
            self.end(release_of(claim.request, self.using))
        claim.on_verdict(verdict)


def release_of(request: ClaimRequest, using: str) -> RunEnding:
    """Return the ending that undoes a claim whose task has not started."""
    return RunEnding(using=using, id=request.id, owner=request.owner, event=MessageEvent.RELEASE)
