"""One attempt at a branch: its database transaction around a participant's body.

The steps are separate so that several branches can be under way at once: `open`, `enter`, `run`,
`seal`, `sealed`, `leave`; none of them raises for what happens in the database or in the body.
Between them the attempt keeps Django's `atomic()` open and holds back its commit, for only `seal`
may make the work durable, after the server has confirmed that it is still the transaction that was
entered.
"""

import json
import secrets
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

from django.db import DatabaseError, InterfaceError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections import blocks, database, isolation, tenants, tracing
from coordination.connections.database import (
    UNREACHABLE,
    Exchange,
    Statement,
    StatementRefused,
)
from coordination.transactions import traces
from coordination.transactions.branches import blocked, confinement, session_state
from coordination.transactions.branches.answer import Busy, InDoubt, Refusal
from coordination.transactions.context import Context, VotedNo
from coordination.transactions.enlisting import enlist
from coordination.transactions.participants import Participant
from coordination.transactions.types import Form, Vote, Work

UNLIMITED = """
    CASE WHEN current_setting('server_version_num')::int >= 170000
        THEN set_config('transaction_timeout', '0', true) END"""
"""Since version 17 a server may have a limit for whole transactions, and ends the connection at it,
which is no answer to anything. A body has its deadline."""
ENTER = f"""
SELECT concord_enter(%s, %s, %s), {session_state.COLUMNS},
    set_config('idle_in_transaction_session_timeout', %s, true), {UNLIMITED}"""
# Reading the witness inside a SERIALIZABLE transaction would make it conflict with every branch
# that inserts one, and under REPEATABLE READ the snapshot is older than the lock. There the two
# halves of `concord_enter` are separate transactions. If another attempt ends between them, the
# witness's primary key stops this one.
CHECK_WITNESS = "SELECT concord_enter(%s, '', %s)"
ENTER_WITHOUT_READING = f"""
SELECT CASE WHEN NOT pg_try_advisory_xact_lock(hashtextextended(%s, 0)) THEN 'B' END,
    {session_state.COLUMNS},
    set_config('concord.branch', %s, true), set_config('concord.committed', %s, false),
    set_config('lock_timeout', %s, true), set_config('statement_timeout', %s, true),
    set_config('idle_in_transaction_session_timeout', %s, true), {UNLIMITED}"""
SEAL = "SELECT concord_seal(%s, %s, %s::jsonb, %s)"
COMMITTED_ITSELF = "SELECT current_setting('concord.committed', true) = %s"

WROTE_NOTHING = "CC004"
PREPARED, BUSY = "P", "B"
TIMEOUT_MS_MAX = 2**31 - 1
"""The largest timeout PostgreSQL takes: 24 days."""
DECIDED_IDLE_MS = 600_000
"""How long a body may leave its database idle after the decision, when no deadline is left.
A worker that is frozen in it keeps rows locked for as long; then another one runs it."""
DECIDED_STATEMENT_MS = 30_000
"""What the first attempt leaves each statement then, before its server is taken for dead."""


def decided_ms(work: Work) -> int:
    """How long a statement may take after the decision: ever longer, since it has to succeed."""
    # A peer does not count its attempts, but knows for how long it is overdue.
    longest_ms = max(DECIDED_STATEMENT_MS << min(work.attempt - 1, 16), -work.remaining_ms)
    return min(longest_ms, TIMEOUT_MS_MAX)


_read_only: set[str] = set()
"""Participants whose last body wrote nothing: they are asked first, not refused with an error."""


class Unusable(DatabaseError):
    """The transaction may not be kept. A DatabaseError, so that Django rolls it back."""


class Attempt:
    """One run of a body. `kept` is set by the seal that made its work durable, and by nothing else.

    `found` tells what an earlier attempt left (a witness kind, or `PREPARED`): the body is not run
    then. `refusal` tells why there is no yes, `trouble` why there is no answer at all (Busy,
    InDoubt). `wrote` is False when there was nothing to keep.
    """

    def __init__(
        self,
        work: Work,
        participant: Participant,
        *,
        confirm: Callable[[], object] = lambda: None,
    ) -> None:
        """`confirm` is called before anything that is to last before the body's own work."""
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
        self.found: str | None = None
        self.refusal: Refusal | None = None
        self.trouble: Busy | InDoubt | None = None
        self.ran = False
        self.wrote = True
        self.kept = False
        self._mark = f"{self.branch_gid}/{secrets.token_hex(6)}"
        self._entering: Exchange | None = None
        self._checks_first = False
        self._session_state: Sequence[str] = ()
        self._stack = ExitStack()
        self._confirm = confirm
        self._span: tracing.Span | None = None

    @property
    def runs(self) -> bool:
        """Whether the body was run and nothing speaks against keeping it so far."""
        return self.ran and self.refusal is None and self.trouble is None

    # Steps

    def open(self) -> bool:
        """Open Django's transaction around the body; False, with the reason kept, if impossible."""
        using = self.work.using
        if database.in_transaction(using):
            self.refusal = Refusal(
                f"{using} is inside atomic() or has autocommit off: nothing can be prepared"
            )
            return False
        try:
            if using in tenants.aliases():  # `enter` may send a statement outside the transaction
                tenants.reach_public_schema(connections[using])
            self._stack.enter_context(blocks.ended(using))
            self._hold_commit()
            self._stack.enter_context(transaction.atomic(using=using, durable=True))
        except (DatabaseError, *UNREACHABLE) as error:
            self._doubt(error)
            return False
        return True

    def enter(self) -> None:
        """Ask the database for the branch, in the transaction that `open` has opened."""
        using, (limit, idle) = self.work.using, self._timeouts()
        entering = Statement(ENTER, (self.branch_gid, self._mark, limit, idle))
        if isolation.atomic_is_read_committed(using):
            self._entering = database.start(using, entering)
        elif self.participant.place is not None:
            # Concord's own participants, for counters and queues, are written for this level.
            level = Statement(isolation.SET_READ_COMMITTED)
            self._entering = database.start(using, level, entering)
        else:
            self._checks_first = True
            check = Statement(CHECK_WITNESS, (self.branch_gid, limit))
            self._entering = database.start(using, check, alone=True)

    def run(self) -> None:
        """Run the body once `enter` is answered, if nothing known of the branch forbids it."""
        if self._entering is None:
            return
        database.wait(self._entering)
        try:
            known = self._entered(self._entering)
            if known == BUSY:
                self.trouble = Busy(self.branch_gid)
            elif known is not None:
                self.found = known
            else:
                self.ran = True
                guard = blocked.guard(self.work, self.context, self._statement_ms)
                with tracing.within(self._span), guard:
                    confinement.run(self.participant, self.work, self.context)
                self._require_keepable()
                if self.context.enlisted:
                    self._confirm()
                enlist(self.work, self.context)
                if self.context.joined is not None:
                    self.work = replace(self.work, form=Form.PREPARE)  # as its row says by now
        except Exception as error:  # noqa: BLE001 - a body may raise anything: that is its no
            self._refuse(error)

    def begin(self) -> None:
        """Open and enter; whatever speaks against it is kept."""
        self._span = traces.preparing(self.work)
        if self.open():
            self.enter()

    def attempt(self) -> None:
        """Begin and run, where nothing else is under way."""
        self.begin()
        self.run()

    def seal(self, *ending: Statement) -> Exchange:
        """Send the seal with the statements that make the work durable; `sealed` takes the answer.

        A participant that usually writes nothing is asked before, since the server logs a refusal.
        """
        if not self.runs:
            raise RuntimeError(f"branch {self.branch_gid} has no work that may be made durable")
        restoring = session_state.restore(self._session_state)
        if self.participant.name in _read_only:
            return database.start(self.work.using, *restoring, self._seal(must=False))
        return database.start(self.work.using, *restoring, self._seal(must=True), *ending)

    def sealed(self, sealing: Exchange, *ending: Statement) -> list[database.Reply]:
        """Take the answer to `seal`: sets `kept`, or `wrote` to False, or `refusal`.

        Returns the replies to `ending`, none unless it is kept.
        """
        try:
            replies = sealing.replies()[session_state.RESTORE_STATEMENTS :]
            if len(replies) == 1:
                if not replies[0].rows[0][0]:
                    return self._wrote_nothing()
                _read_only.discard(self.participant.name)
                replies += database.run(self.work.using, *ending)
        except StatementRefused as error:
            if error.sqlstate == WROTE_NOTHING:
                return self._wrote_nothing()
            self._refuse(error)
            return []
        except UNREACHABLE as error:
            self._doubt(error)  # it may be durable, or not
            return []
        self.kept = True
        return replies[1:]

    def leave(self) -> None:
        """Close the transaction as it is: kept, or rolled back."""
        if self.kept:
            # Django reconnects here if the connection was lost; the work is durable either way.
            with suppress(DatabaseError, InterfaceError):
                self._stack.close()
        else:
            self.abandon()
        if self._span is not None:
            self._end(self._span)

    def abandon(self) -> None:
        """Roll back whatever is open. Safe to call at any time."""
        error = Unusable("not kept")
        with suppress(DatabaseError, InterfaceError):
            self._stack.__exit__(Unusable, error, None)

    # Inside

    @property
    def _statement_ms(self) -> int:
        """How long a statement may take now; others may have been run since this one was made."""
        if self.work.form is Form.FORWARD:
            return decided_ms(self.work)
        left_ms = int((self.context.remaining or 0) * 1000)
        return min(max(1, left_ms), TIMEOUT_MS_MAX)

    def _timeouts(self) -> tuple[str, str]:
        """Return the statement timeout and the idle timeout, with their unit."""
        limit = f"{self._statement_ms}ms"
        return limit, f"{DECIDED_IDLE_MS}ms" if self.work.form is Form.FORWARD else limit

    def _entered(self, entering: Exchange) -> str | None:
        """Return what `concord_enter` found; None means that this attempt holds the branch."""
        row = entering.replies()[-1].rows[0]
        if self._checks_first and row[0] is None:
            limit, idle = self._timeouts()
            params = (self.branch_gid, self._mark, self._mark, limit, limit, idle)
            row = database.run(self.work.using, Statement(ENTER_WITHOUT_READING, params))[0].rows[0]
        self._session_state = row[1 : 1 + session_state.COUNT]
        known: str | None = row[0]
        return known

    def _end(self, span: tracing.Span) -> None:
        """Tell OpenTelemetry what it came to."""
        self._span = None
        if self.trouble is not None:
            span.fail(str(self.trouble))
        elif self.refusal is not None:
            traces.voted(span, Vote.NO, self.refusal.reason)
        elif self.kept or not self.wrote:
            traces.voted(span, Vote.YES if self.kept else Vote.READ_ONLY)
        span.end()

    def _hold_commit(self) -> None:
        connection = connections[self.work.using]

        def commit() -> None:
            if not self.kept:
                raise Unusable("nothing made this branch durable")

        self._stack.callback(connection.__dict__.pop, "_commit", None)
        connection._commit = commit  # type: ignore[attr-defined]

    def _require_keepable(self) -> None:
        if self.context.refusal is not None:
            raise VotedNo(self.context.refusal)
        if self.context.remaining == 0:
            raise Unusable("its body returned after the deadline")
        connection = connections[self.work.using]
        require_sound(connection)
        if connection.run_on_commit:
            raise Unusable(
                "its body used transaction.on_commit(), as a lock or queue.publish() in it may do, "
                "which would run before the decision; use ctx.after_commit(), tx.publish(), or a "
                "lock around the whole transaction"
            )

    def _seal(self, *, must: bool) -> Statement:
        signatures = json.dumps(self.context.signatures) if self.context.signatures else None
        return Statement(SEAL, (self.branch_gid, self._mark, signatures, must))

    def _wrote_nothing(self) -> list[database.Reply]:
        _read_only.add(self.participant.name)
        self.wrote = False
        return []

    def _refuse(self, error: Exception) -> None:
        """Roll back, then ask the server whether the body had committed by itself before."""
        if isinstance(error, UNREACHABLE) or self._disconnected(error):
            self._doubt(error)
            return
        self.abandon()
        try:
            mark = Statement(COMMITTED_ITSELF, (self._mark,))
            rows = database.run(self.work.using, mark)[0].rows
            reason = self.context.refusal or words(error) + blocked.afterthought(self.work, error)
        except (StatementRefused, *UNREACHABLE) as failure:
            self._doubt(failure)
            return
        if rows[0][0]:
            self.refusal = Refusal(
                "its body committed by itself; that work stays", committed_by_itself=True
            )
        else:
            self.refusal = Refusal(reason)

    def _doubt(self, error: Exception) -> None:
        self.abandon()
        self.trouble = InDoubt(str(error))
        self.trouble.__cause__ = error

    def _disconnected(self, error: Exception) -> bool:
        if not isinstance(error, DatabaseError | InterfaceError) or isinstance(error, Unusable):
            return False
        connection = connections[self.work.using]
        return isinstance(database.translate(error, connection=connection), UNREACHABLE)


def require_sound(connection: BaseDatabaseWrapper) -> None:
    """Raise Unusable where a body has left its transaction only to be rolled back."""
    if connection.closed_in_transaction:
        raise Unusable("its body closed its connection, as close_old_connections() in it does")
    if connection.needs_rollback:
        raise Unusable("its body marked the transaction for rollback")


def words(error: Exception) -> str:
    """Why a body is not kept, for its vote."""
    if isinstance(error, VotedNo | Unusable | StatementRefused):
        return str(error)
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001 - an error may be unable to tell of itself
        return type(error).__name__
