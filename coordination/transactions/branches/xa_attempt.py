"""One attempt to run an XA branch: the database transaction around a participant's function.

The steps (`begin`, `run`, `start_seal`, `finish_seal`, `close`) are separate so that several
branches can be in flight at once. They store a failure of the database or of the participant's
function (the *body*) on the attempt, instead of raising it.

Between steps, the attempt keeps Django's `atomic()` open and blocks its commit. The work may become
durable only after the *seal*, a call of the SQL function `concord_seal`. That function checks that
the session is still in the original transaction, and inserts the witness row, which later proves
that the branch committed.
"""

import secrets
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import django.db
from django.db import DatabaseError, NotSupportedError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections import sqlstates, tracing
from coordination.connections.database_errors import driver_error, sqlstate_of
from coordination.connections.django_db import (
    atomic_blocks,
    commit_guards,
    database,
    guard_scopes,
    isolation,
    patches,
    tenants,
    transaction_events,
)
from coordination.connections.django_db.commit_guards import PREPARE_TAG, CommitSql
from coordination.connections.django_db.database import (
    UNREACHABLE,
    Statement,
    StatementBatch,
    StatementError,
)
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.errors import CommitRefused
from coordination.connections.django_db.lost_sessions import MARK_TRANSACTION
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel.server_advice import with_prepare_advice
from coordination.runtime import clock, deadlines
from coordination.runtime.attempt_context import attempt_in_worker
from coordination.security import encryption
from coordination.security.quoted_secrets import attached_to
from coordination.security.tracebacks import VOTE_REASON_CHARS_MAX, stored_text
from coordination.transactions import spans
from coordination.transactions.branches import (
    cross_database_guard,
    notifications,
    result_rows,
    self_deadlock,
    session_state,
    step_failures,
)
from coordination.transactions.branches.nested_enlistment import enlist
from coordination.transactions.branches.retries import BodyRetries
from coordination.transactions.branches.step_failures import Sequel
from coordination.transactions.core.endings import as_failed_vote, is_failed_vote
from coordination.transactions.core.types import BranchWork, Form, Vote
from coordination.transactions.errors import (
    AttemptPostponed,
    BranchBusy,
    InDoubt,
    NoVoteReason,
    violated_constraint,
)
from coordination.transactions.participants import commit_hooks
from coordination.transactions.participants.context import Context, VotedNo
from coordination.transactions.participants.registry import Participant
from coordination.transactions.stores.pending_begin import PendingBegin

DISABLE_TRANSACTION_TIMEOUT = """
    CASE WHEN current_setting('server_version_num')::int >= 170000
        THEN set_config('transaction_timeout', '0', true) END"""
"""An SQL expression that turns off `transaction_timeout` (PostgreSQL 17+) for one transaction.

That timeout drops the connection, which would leave the branch's result unknown. The participant's
function is already limited by the distributed transaction's deadline.
"""
ENTER = f"""
SELECT concord_enter(%s, %s, %s), {session_state.COLUMNS},
    set_config('idle_in_transaction_session_timeout', %s, true), {DISABLE_TRANSACTION_TIMEOUT},
    {MARK_TRANSACTION}"""
# Reading the witness inside a SERIALIZABLE transaction would conflict with every branch that
# inserts one, and under REPEATABLE READ the snapshot is older than the lock. At those levels the
# two halves of `concord_enter` run as separate transactions. If another attempt completes between
# them, the witness's primary key stops this one.
CHECK_WITNESS = "SELECT concord_enter(%s, '', %s)"
ENTER_WITHOUT_READING = f"""
SELECT CASE WHEN NOT pg_try_advisory_xact_lock(hashtextextended(%(gid)s, 0)) THEN 'B' END,
    {session_state.COLUMNS},
    set_config('concord.branch', %(attempt)s, true),
    set_config('concord.committed', %(attempt)s, false),
    set_config('lock_timeout', %(limit)s, true), set_config('statement_timeout', %(limit)s, true),
    set_config('idle_in_transaction_session_timeout', %(idle)s, true),
    {DISABLE_TRANSACTION_TIMEOUT}, {MARK_TRANSACTION}"""
SEAL = "SELECT concord_seal(%s, %s, %s::jsonb, %s)"
COMMITTED_ITSELF = "SELECT current_setting('concord.committed', true) = %s"

WROTE_NOTHING = "CC004"
WROTE_FOREIGN_TABLE = "CC005"
PREPARED, BUSY = "P", "B"
TIMEOUT_MS_MAX = 2**31 - 1
"""The largest timeout that PostgreSQL accepts: 24 days."""
DECIDED_IDLE_MS = 600_000
"""The idle-in-transaction timeout for a participant's step that runs after the decision.

The distributed transaction's deadline no longer applies then. A frozen worker holds its row locks
for this long; then another worker runs the step.
"""
DECIDED_STATEMENT_MS = 30_000
"""The initial statement timeout for a participant's step that runs after the decision.

The timeout doubles with each further attempt.
"""


def decided_timeout_ms(work: BranchWork) -> int:
    """Return the SQL statement timeout for participant code that runs after the outcome is decided.

    The timeout doubles with each attempt, because that code must eventually succeed.
    """
    # A peer does not count its attempts, but knows how long the step is overdue.
    longest_ms = max(DECIDED_STATEMENT_MS << min(work.attempt - 1, 16), -work.remaining_ms)
    return max(1, deadlines.cap_ms(min(longest_ms, TIMEOUT_MS_MAX)))


_read_only_participants: set[str] = set()
"""The names of the participants that wrote nothing the last time they ran.

For these, Concord checks for writes first, and sends PREPARE or COMMIT only if there are any.
Sending both at once would put an error in the server log whenever nothing was written.
"""


class MustRollBack(DatabaseError):
    """Raised to roll back a participant's database transaction, whose work must not commit.

    It is a DatabaseError so that Django rolls back.
    """


class _Seal(NamedTuple):
    """What `start_seal` has sent."""

    sql: CommitSql
    first_count: int
    """The number of statements before the insert of the witness row."""
    final: Sequence[Statement]
    command_index: int
    """The position of PREPARE or COMMIT in `final`."""


class XaAttempt:
    """One run of a participant's function (its body) inside a PostgreSQL transaction.

    Attributes:
        persisted: the work has been prepared or committed. Only `finish_seal` sets it to True.
        prior_state: set if an earlier attempt already prepared, committed or aborted the branch
            (PREPARED, COMMITTED or TOMBSTONE). The body is not run in that case.
        refusal: why the branch votes no.
        error: why the branch cannot vote at all (BranchBusy or InDoubt).
        wrote: False if the body wrote nothing.

    A subclass that takes over an open transaction calls `adopt` from its `open`, and uses
    `attempt_id` and `timeouts` to lock the branch. It may override the first three steps,
    `is_written`, `before_seal`, `handle_failure` and `report_failure`.
    """

    is_written = False
    """Whether to pin a lock even if the transaction has only read."""

    def __init__(
        self,
        work: BranchWork,
        participant: Participant,
        *,
        pending_begin: PendingBegin | None = None,
    ) -> None:
        """Set up one attempt to run `participant` for the branch `work`.

        Pass `pending_begin` if the distributed transaction is still being inserted into the
        coordinator's database. If the participant starts a nested transaction, the attempt waits
        for that insert before it stores the nested branches.
        """
        self.work = work
        self.participant = participant
        self.branch_gid = work.branch_gid
        decided = work.form is Form.FORWARD
        self.context = Context(
            gid=work.gid,
            branch=self.branch_gid,
            remaining_ms=None if decided else work.remaining_ms,
            after_decision=decided,
        )
        self.prior_state: str | None = None
        self.refusal: NoVoteReason | None = None
        self.error: BranchBusy | InDoubt | None = None
        self.ran = False
        self.wrote = True
        self.persisted = False
        self.attempt_id = f"{self.branch_gid}/{secrets.token_hex(6)}"
        self._enter_request: StatementBatch | None = None
        self._checks_witness_first = False
        self._session_state: Sequence[str] = ()
        self._seal: _Seal | CommitRefused | None = None
        self._notify_detector = notifications.NotifyDetector()
        self._retries = BodyRetries(work, participant)
        # Queues and counters have `on_committed` instead, which also runs in a worker.
        self._hooks = commit_hooks.of(work.gid) if participant.route is None else None
        self._stack = ExitStack()
        self._is_closed = False
        self._pending_begin = pending_begin
        self._span: tracing.RecordedSpan | None = None

    @property
    def can_persist(self) -> bool:
        """Return whether the participant ran without failing, so its work may be made durable."""
        return self.ran and self.refusal is None and self.error is None

    # Steps

    def open(self) -> bool:
        """Enter `atomic()` for the participant. On failure, store the reason and return False."""
        using, self._is_closed = self.work.using, False
        if database.in_transaction(using):
            self.refusal = NoVoteReason(
                f"database {using!r} is inside atomic() or has autocommit off, so the branch "
                "cannot be prepared"
            )
            return False
        try:
            with _limit_if_connecting(using):
                if using in tenants.aliases():  # `enter` may send SQL outside the transaction
                    tenants.reach_public_schema(connections[using])
                self._stack.enter_context(atomic_blocks.close_if_left_open(using))
                self._block_commit()
                self._stack.enter_context(OwnAtomic(using, durable=True))
                attach_callers_locks(self.work, self.participant)
        except (DatabaseError, *UNREACHABLE) as error:
            self._mark_in_doubt(error)
            return False
        return True

    def adopt(self, end_transaction: Callable[..., bool | None]) -> None:
        """Take over a transaction that is open. `end_transaction` acts as its `__exit__`."""
        self._block_commit()
        self._stack.push(end_transaction)

    def enter(self) -> None:
        """Send the request for the branch's advisory lock, without waiting for the reply.

        The lock keeps other attempts from running the same branch. Call `open` first, which starts
        the database transaction.
        """
        using, (limit, idle) = self.work.using, self.timeouts()
        enter_request = Statement(ENTER, (self.branch_gid, self.attempt_id, limit, idle))
        if isolation.atomic_is_read_committed(using):
            self._enter_request = database.start(using, enter_request)
        elif self.participant.route is not None:
            # The built-in counter and queue participants require READ COMMITTED.
            level = Statement(isolation.SET_READ_COMMITTED)
            self._enter_request = database.start(using, level, enter_request)
        else:
            self._checks_witness_first = True
            check = Statement(CHECK_WITNESS, (self.branch_gid, limit))
            self._enter_request = database.start(using, check, own_transaction=True)

    def run(self) -> None:
        """Wait for the reply to `enter`'s lock request, then run the participant's function.

        The function is skipped if another attempt holds the branch's lock, or has already prepared,
        committed or aborted the branch.
        """
        self._run_once()
        while self.refusal is not None and self._reopen_for_retry(self.refusal):
            self._run_once()

    def _reopen_for_retry(self, refusal: NoVoteReason) -> bool:
        """Pause and open a new database transaction, if `retry_on` covers the failure."""
        if not self._retries.covers(refusal.exception, self.context):
            return False
        if self._pending_begin is not None:
            self._pending_begin.wait()
        try:
            context = self._retries.pause(self.context, refusal.reason)
        except AttemptPostponed as postponed:
            self.refusal = None
            self.error = postponed
            return False
        if context is None:
            return False
        self.context = context
        self.refusal = None
        self.ran = False
        self._enter_request = None
        self._checks_witness_first = False
        if self.open():
            self.enter()
        return True

    @attempt_in_worker
    def _run_once(self) -> None:
        if self._enter_request is None:
            return
        database.wait(self._enter_request)
        try:
            prior_state = self._read_enter_reply(self._enter_request)
            if prior_state == BUSY:
                self.error = BranchBusy.of(self.branch_gid)
            elif prior_state is not None:
                self.prior_state = prior_state
            else:
                self.ran = True
                guard = self_deadlock.guard(self.work, self.context, self._statement_ms)
                detector = self._notify_detector.installed(connections[self.work.using])
                with tracing.use_span(self._span), guard, detector:
                    cross_database_guard.run(self.participant, self.work, self.context)
                self._check_body_result()
                if self.context.enlisted and self._pending_begin is not None:
                    self._pending_begin.wait()
                enlist(self.work, self.context)
                if self.context.joined is not None:
                    # the enlistment changed the branch's row too
                    self.work = replace(self.work, form=Form.PREPARE)
        except Exception as error:  # noqa: BLE001 - any exception of a body is a no vote
            self.handle_failure(error)

    def begin(self) -> None:
        """Open the database transaction and request the branch's lock, without waiting.

        A failure is not raised. It is stored in `refusal` if the branch votes no, or in `error` if
        the branch cannot vote.
        """
        self._span = spans.start_prepare_span(self.work)
        if self.open():
            self.enter()

    def begin_and_run(self) -> None:
        """Open the database transaction, lock the branch and run the participant's function.

        This combines `begin` and `run`, for a branch that does not run alongside others.
        """
        self.begin()
        self.run()

    def start_seal(
        self,
        *,
        prepare_as: str | None = None,
        before: Sequence[Statement] = (),
        after: Sequence[Statement] = (),
    ) -> StatementBatch:
        """Start to commit the participant's work, or to prepare it, without waiting for the reply.

        Normally, this sends two things together: the insert of the row that proves the branch's
        commit (its witness row), and the final statements, which are `before`, PREPARE or COMMIT,
        and `after`. If the participant wrote nothing, the insert fails on purpose, so that the
        final statements are skipped.

        PostgreSQL logs each such failure as an error. To keep the log quiet, this process remembers
        which participants wrote nothing the last time they ran. For those, this call only checks
        for writes and inserts the row. `finish_seal` then sends the final statements if there were
        writes.
        """
        if not self.can_persist:
            raise RuntimeError(
                f"branch {self.branch_gid} cannot be prepared, because its participant has not "
                "run successfully"
            )
        using = self.work.using
        try:
            sql = commit_guards.commit_sql(
                connections[using], prepare_as=prepare_as, is_written=self.is_written
            )
        except CommitRefused as refusal:
            self._seal = refusal
            return database.start(using, Statement("SELECT 1"))  # the caller expects a request
        waiting = transaction_events.of(connections[using]).end_callbacks
        transaction_events.note_commit(waiting, transaction_events.CommitStatus.IN_DOUBT)
        first = [*self.before_seal(), *self._save_result(), *map(Statement, sql.pin)]
        final = [*before, Statement(sql.command), *after]
        self._seal = _Seal(sql, first_count=len(first), final=final, command_index=len(before))
        if self.participant.name in _read_only_participants:
            return database.start(using, *first, self._seal_statement(require_writes=False))
        return database.start(using, *first, self._seal_statement(require_writes=True), *final)

    def finish_seal(self, seal_request: StatementBatch) -> list[database.StatementResult]:
        """Read the reply to the PREPARE or COMMIT that `start_seal` began, and store the result.

        The result is stored in `persisted`, `wrote`, `refusal` or `error`. Return the replies to
        the final statements, or an empty list if nothing was prepared or committed.
        """
        seal = self._seal
        assert seal is not None
        if isinstance(seal, CommitRefused):
            self.handle_failure(seal)
            return []
        try:
            replies = _replies(seal_request)[seal.first_count :]
            if len(replies) == 1:
                if not replies[0].rows[0][0]:
                    return self._wrote_nothing()
                _read_only_participants.discard(self.participant.name)
                request = database.start(self.work.using, *seal.final)
                replies += _replies(database.wait_for(request))
        except StatementError as error:
            if error.sqlstate == WROTE_NOTHING:
                return self._wrote_nothing()
            self.handle_failure(seal.sql.refusal_in(error) or error)
            return []
        except UNREACHABLE as error:
            self._mark_in_doubt(error)  # the work may or may not be durable
            return []
        _, *final_replies = replies
        status = final_replies[seal.command_index].status
        if status != seal.sql.tag:
            self.refusal = NoVoteReason(
                f"PostgreSQL answered {seal.sql.tag} with the status {status}"
            )
            return []
        self.persisted = True
        return final_replies

    def close(self) -> None:
        """Exit this attempt's `atomic()`, rolling back work that was not prepared or committed."""
        if self._is_closed:
            return
        if self.persisted:
            # Django reconnects here if the connection was lost; the work is durable either way.
            with suppress(django.db.Error), _limit_if_connecting(self.work.using):
                self._stack.close()
        else:
            self.roll_back()
        if self._span is not None:
            self._end_span(self._span)
        self._is_closed = True

    def roll_back(self) -> None:
        """Roll back this attempt's database transaction if it is open. Safe to call at any time."""
        if self._enter_request is not None and not self._enter_request.is_done:
            # Django would close a busy session, which frees the branch's lock only a moment later.
            until = clock.monotonic() + deadlines.CLEANUP_S / 2
            deadlines.run(partial(database.wait, self._enter_request), until=until)
        error = MustRollBack("the branch was abandoned")
        using = self.work.using
        limit = statement_deadline(using) if connections[using].in_atomic_block else nullcontext()
        with suppress(django.db.Error), limit:
            self._stack.__exit__(MustRollBack, error, None)

    # Internals

    @property
    def _statement_ms(self) -> int:
        """The timeout for the participant's SQL statements: the time until the transaction's
        deadline.

        A saga step that runs after the decision has no deadline, so it gets a timeout that grows
        with each attempt.
        """
        if self.work.form is Form.FORWARD:
            return decided_timeout_ms(self.work)
        remaining_ms = int((self.context.remaining or 0) * 1000)
        return min(max(1, remaining_ms), TIMEOUT_MS_MAX)

    def timeouts(self) -> tuple[str, str]:
        """Return the statement and idle-in-transaction timeouts as PostgreSQL values, such as
        "500ms".
        """
        limit = f"{self._statement_ms}ms"
        return limit, f"{DECIDED_IDLE_MS}ms" if self.work.form is Form.FORWARD else limit

    def _read_enter_reply(self, enter_request: StatementBatch) -> str | None:
        """Read the reply to the request that `enter` sent to lock the branch.

        Return None if this attempt holds the lock and may run the participant. Otherwise return the
        branch's state: BUSY, PREPARED, or how an earlier attempt finished (COMMITTED or TOMBSTONE).
        """
        row = enter_request.replies()[-1].rows[0]
        if self._checks_witness_first and row[0] is None:
            limit, idle = self.timeouts()
            params = {
                "gid": self.branch_gid,
                "attempt": self.attempt_id,
                "limit": limit,
                "idle": idle,
            }
            row = database.rows(self.work.using, ENTER_WITHOUT_READING, params)[0]
        self._session_state = row[1 : 1 + session_state.COUNT]
        prior_state: str | None = row[0]
        return prior_state

    def _end_span(self, span: tracing.RecordedSpan) -> None:
        """Record the result on the OpenTelemetry span and end it."""
        self._span = None
        if self.error is not None:
            span.fail(str(self.error))
        elif self.refusal is not None:
            spans.record_vote(span, Vote.NO, self.refusal.reason)
        elif self.persisted or not self.wrote:
            spans.record_vote(span, Vote.YES if self.persisted else Vote.READ_ONLY)
        span.end()

    def before_seal(self) -> Sequence[Statement]:
        """Take over the body's hooks, and return the statements that precede the seal."""
        if self._hooks is not None:
            callbacks = transaction_events.DetachedCallbacks()
            callbacks.take_from(connections[self.work.using])
            self._hooks.add(self.work.seq, callbacks)
        statements = session_state.restore(self._session_state)
        if self._notify_detector.has_matched:
            return (*statements, notifications.MARK_AS_WRITTEN)
        return statements

    def _save_result(self) -> Sequence[Statement]:
        if not (returned := self.context._returned):
            return ()
        has_signatures = bool(self.context.signatures)
        return [result_rows.save_if_written(self.work, returned, has_signatures=has_signatures)]

    def _block_commit(self) -> None:
        connection = connections[self.work.using]

        def commit() -> None:
            if not self.persisted:
                raise MustRollBack(
                    "Concord has not checked the participant's work yet, so the database "
                    "transaction must not commit"
                )

        self._stack.callback(patches.restore_commit, connection)
        patches.intercept_commit(connection, commit)
        if self._hooks is None:
            events = transaction_events.of(connection)
            self._stack.callback(setattr, events, "rejects_hooks", False)
            events.rejects_hooks = True

    def _check_body_result(self) -> None:
        if self.context.refusal is not None:
            raise VotedNo(self.context.refusal)
        if self.context.remaining == 0:
            raise MustRollBack("the participant returned after the deadline")
        connection = connections[self.work.using]
        check_can_commit(connection)
        if connection.run_on_commit and self._hooks is None:
            raise MustRollBack(
                "the participant used transaction.on_commit(), perhaps through a lock or "
                "queue.publish(), which works only in the process of the caller; use "
                "ctx.after_commit() or tx.publish(), and select_for_update() instead of a lock"
            )

    def _seal_statement(self, *, require_writes: bool) -> Statement:
        signatures = self.context.stored_signatures() if self.context.signatures else None
        return Statement(SEAL, (self.branch_gid, self.attempt_id, signatures, require_writes))

    def _wrote_nothing(self) -> list[database.StatementResult]:
        _read_only_participants.add(self.participant.name)
        self.wrote = False
        return []

    def report_failure(self, error: Exception) -> None:
        """Pass the reason for a no vote to the site's error tracking."""
        sequel = self._retries.sequel(cause_of(self.work, error), self.context)
        capture_failure(self._retries.current, "prepare", error, sequel)

    def handle_failure(self, error: Exception) -> None:
        """Roll back after an exception in this attempt, and store why the branch votes no.

        A rollback cannot undo a COMMIT that the participant's code issued itself, so a query checks
        for such a commit. If the database is unreachable or that query fails, some work may have
        committed. The branch then does not vote, and the attempt is marked as in doubt.
        """
        is_of_other_store = self.ran and getattr(error, "store", self.work.using) != self.work.using
        is_retried = is_of_other_store and isinstance(error, self.participant.retry_on)
        if (isinstance(error, UNREACHABLE) and not is_retried) or self._disconnected(error):
            self._mark_in_doubt(error)
            if is_of_other_store:
                capture_failure(self.work, "prepare", error, Sequel.RETRY)
            return
        self.roll_back()
        self.report_failure(error)
        try:
            params = (self.attempt_id,)
            rows = database.rows(self.work.using, COMMITTED_ITSELF, params)
            reason = self.context.refusal or self._describe(error)
        except (StatementError, *UNREACHABLE) as failure:
            self._mark_in_doubt(failure)
            return
        if rows[0][0]:
            self.refusal = NoVoteReason(
                "the participant committed by itself, and that work cannot be rolled back",
                committed_by_itself=True,
            )
        else:
            self.refusal = NoVoteReason(reason, exception=cause_of(self.work, error))

    def _describe(self, error: Exception) -> str:
        hint = self._notify_detector.hint(error) or self_deadlock.timeout_hint(self.work, error)
        return with_prepare_advice(describe_error(error)) + hint

    def _mark_in_doubt(self, error: Exception) -> None:
        self.roll_back()
        self.error = InDoubt(str(error))
        self.error.__cause__ = error

    def _disconnected(self, error: Exception) -> bool:
        if not isinstance(error, django.db.Error) or isinstance(error, MustRollBack):
            return False
        connection = connections[self.work.using]
        return isinstance(database.translate_error(error, connection=connection), UNREACHABLE)


def _replies(request: StatementBatch) -> list[database.StatementResult]:
    """Return a seal's replies. A branch is prepared even if the copy of its result has failed."""
    is_prepared = PREPARE_TAG in [result.status for result in request.results]
    if is_prepared and isinstance(request.error, StatementError):
        return request.results
    return request.replies()


def cause_of(work: BranchWork, error: Exception) -> Exception | None:
    """Return the exception that the caller sees behind a no vote, or None if it is Concord's."""
    if isinstance(error, StatementError):  # such as a deferred constraint
        if error.sqlstate == WROTE_FOREIGN_TABLE:
            return NotSupportedError(str(error))
        return None if error.sqlstate.startswith("CC") else as_django_error(work.using, error)
    return None if isinstance(error, VotedNo | MustRollBack) else error


def as_django_error(using: str, error: Exception) -> Exception:
    """Return the error that a Django cursor would have raised in place of that of a batch."""
    try:
        with connections[using].wrap_database_errors:
            raise error.__cause__ or error
    except Exception as translated:  # noqa: BLE001
        return translated


def _limit_if_connecting(using: str) -> AbstractContextManager[None]:
    """Return a deadline for entering or leaving `atomic()`, unless that needs no round trip."""
    connection: Any = connections[using]
    raw = connection.connection
    needs_check = connection.health_check_enabled and not connection.health_check_done
    if raw is None or raw.closed or needs_check or using in tenants.aliases():
        return statement_deadline(using)
    return nullcontext()


def attach_callers_locks(work: BranchWork, participant: Participant) -> None:
    """Guard a step's open transaction with the locks around its distributed transaction.

    That is possible only in the caller's process. A step after the decision must commit regardless.
    """
    is_inline = participant.route is None and commit_hooks.of(work.gid) is not None
    if is_inline and work.form is not Form.FORWARD:
        guard_scopes.attach(connections[work.using])


def check_can_commit(connection: BaseDatabaseWrapper) -> None:
    """Raise MustRollBack if a participant left its transaction in a state that cannot commit."""
    if connection.closed_in_transaction:
        raise MustRollBack(
            "the participant closed its connection, for example by calling close_old_connections()"
        )
    if connection.needs_rollback:
        raise MustRollBack("the participant marked the transaction for rollback")


def capture_failure(work: BranchWork, step: str, error: Exception, sequel: Sequel) -> None:
    """Log and save a participant's exception, unless it is only a no vote."""
    if not isinstance(error, VotedNo | MustRollBack):
        step_failures.capture(work, step, error, sequel)


def describe_error(error: Exception) -> str:
    """Format a participant's exception as the reason for its no vote."""
    if isinstance(error, VotedNo | MustRollBack):
        return str(error)
    try:
        if encryption.current_key_id() is not None:
            return as_failed_vote(_describe_without_values(error))
        secrets = attached_to(error)
        if isinstance(error, StatementError) and is_failed_vote(str(error)):
            return stored_text(str(error), secrets, VOTE_REASON_CHARS_MAX)
        description = f"{type(error).__name__}: {error}"
        return as_failed_vote(stored_text(description, secrets, VOTE_REASON_CHARS_MAX))
    except Exception:  # noqa: BLE001 - __str__ itself may raise
        return as_failed_vote(type(error).__name__)


def _describe_without_values(error: Exception) -> str:
    """Describe a participant's exception without revealing the participant's arguments.

    Return the class name and the details that cannot quote an argument, such as a constraint's
    name. The description is stored in clear as a vote's reason or a branch's error.
    """
    name = type(error).__name__
    if isinstance(error, CoordinationError) and not isinstance(error, InvalidArgument):
        return f"{name}: {error}"
    sqlstate = sqlstate_of(error) or sqlstate_of(error.__cause__)
    # Prefer the driver's own message, because an exception that wraps it may add values.
    summary = str(driver_error(error.__cause__) or error).partition("\n")[0] if sqlstate else ""
    if sqlstate.startswith(sqlstates.CLASSES_WITHOUT_VALUES):
        return f"{name}: {summary}"
    hidden = encryption.for_logging(error)
    if kind := sqlstates.CONSTRAINT_KINDS.get(sqlstate):
        violation = f"{name}: violates {kind} constraint"
        constraint = violated_constraint(error)
        return f'{violation} "{constraint}"' if constraint else violation
    return f"{hidden}, SQLSTATE {sqlstate}" if sqlstate else str(hidden)
