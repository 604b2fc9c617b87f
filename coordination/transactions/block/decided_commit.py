"""Commit a block on its own sessions, with one of its databases as the decider.

`core.deciding` has the protocol. After any failure, the caller goes on as recovery would.
"""

import time
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial

import django.db

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db import held_session
from coordination.connections.django_db.commit_guards import CommitSql, commit_sql
from coordination.connections.django_db.errors import DatabaseUnavailable
from coordination.connections.django_db.pending_query import ascii_literal
from coordination.connections.django_db.transaction_events import DetachedCallbacks
from coordination.exceptions import LockLost
from coordination.failpoints import hit
from coordination.runtime import clock, deadlines
from coordination.runtime.process_identity import identity
from coordination.transactions import spans
from coordination.transactions.block import commit_order
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.inspection import WriteStatus
from coordination.transactions.block.refusals import with_advice
from coordination.transactions.client import hook_runner
from coordination.transactions.core import branch_names, deciding
from coordination.transactions.core.branch_names import BranchName
from coordination.transactions.core.deciding import DECIDER_SEQ, BranchState
from coordination.transactions.core.late_finishes import Finisher, FinisherRole
from coordination.transactions.core.types import Outcome, Protocol
from coordination.transactions.deciding import pruning, records, recovery
from coordination.transactions.deciding.records import CommitDetails
from coordination.transactions.deciding.recovery import Progress
from coordination.transactions.deciding.sessions import Obstacle, Sessions
from coordination.transactions.errors import aborted_error, lost_part_error, unknown_outcome_error
from coordination.transactions.participants.commit_hooks import CommitHooks

RETRY_PAUSE_S = 0.05
LATE_S = 0.5
"""How long a step after the decision may take, even if the time limit has passed."""


def limit_ms(due: float) -> int:
    """Return the time limit for the commit of a block whose monotonic deadline is `due`."""
    usual_ms = conf.current().transactions.deadline_ms
    return int(max(1, min(usual_ms, (deadlines.cap(due) - clock.monotonic()) * 1000)))


class DecidedCommit:
    """One such commit. It implements `ending.SharedCommit`."""

    def __init__(self, gid: str, name: str, *, has_readers: bool, started: float) -> None:
        self.gid = gid
        self.name = name
        self.idle_database: BlockDatabase | None = None
        self._has_readers = has_readers
        self._started = started
        self._has_abort_record = False
        self._written: Mapping[BlockDatabase, WriteStatus] = {}
        self._databases: dict[int, BlockDatabase] = {}
        self._names: dict[int, str] = {}
        self._sql: dict[int, CommitSql] = {}
        self._details: CommitDetails
        self._due = 0.0
        self._may_have_sent_commit = False
        self._progress = Progress(finisher=Finisher(FinisherRole.CALLER, identity()))
        self._failed_alias: str | None = None

    @property
    def decider(self) -> BlockDatabase:
        """Return the database whose commit is the decision."""
        return self._databases[DECIDER_SEQ]

    @property
    def is_recorded(self) -> bool:
        """Return whether the decider has a record, or gets one when a branch is recovered."""
        states = self._progress.states.values()
        may_be_prepared = any(state is not BranchState.ABSENT for state in states)
        return self._may_have_sent_commit or self._has_abort_record or may_be_prepared

    @property
    def pending_databases(self) -> tuple[str, ...]:
        """Return the databases in which the decided commit may not be visible yet."""
        if self._progress.outcome is not Outcome.COMMITTED:
            return ()
        states = self._progress.states
        pending = [seq for seq in self._names if states.get(seq) is not BranchState.COMMITTED]
        return tuple(sorted(self._databases[seq].alias for seq in pending))

    def unrecorded_s(self, *, checks_s: float, commit_s: float) -> float:
        """Return the time after the checks, unless a finish note covers it, or is going to."""
        return 0.0 if self._progress.finished_now or self.pending_databases else commit_s

    def commit(self, written: Mapping[BlockDatabase, WriteStatus], *, due: float) -> None:
        """Return once the commit is decided. `due` is the block's monotonic deadline."""
        with spans.caller_span(self.gid, self.name, Protocol.TWO_PHASE, waits=True):
            self._plan(written, due)
            try:
                self._decide(unprepared=self._prepare())
                self._apply()
            except DATABASE_ERRORS as error:
                is_late = clock.monotonic() >= self._due
                reason = self._late_reason() if is_late else self._reason_of(error)
                self._recover(reason, retry_until=self._due)
                self._require_committed(error, reason, is_late=is_late)
            except BaseException as error:
                self._recover(f"its caller was stopped by {type(error).__name__}", retry_until=0)
                raise

    # The usual course

    def _plan(self, written: Mapping[BlockDatabase, WriteStatus], due: float) -> None:
        self._written = written
        ordered = commit_order.plan(written)
        members = list(ordered.values())
        self._details = CommitDetails(
            gid=self.gid,
            name=self.name,
            members=tuple(members),
            limit_ms=limit_ms(due),
            started_us=clock.time_ns() // 1000,
            checks_us=int((clock.monotonic() - self._started) * 1e6),
            by=identity(),
            traceparent=spans.traceparent_of(self.gid),
        )
        self._due = clock.monotonic() + self._details.limit_ms / 1000
        tags = tuple(branch_names.tag_of(member.alias) for member in members)
        for seq, (database, member) in enumerate(ordered.items(), start=DECIDER_SEQ):
            self._databases[seq] = database
            if seq != DECIDER_SEQ:
                name = BranchName(
                    gid=self.gid,
                    seq=seq,
                    decider_identity=members[0].identity,
                    limit_ms=self._details.limit_ms,
                    has_messages=member.has_messages,
                    has_readers=self._has_readers,
                    tags=tags,
                    label=self.name,
                )
                self._names[seq] = str(name)

    def _prepare(self) -> dict[int, Exception]:
        """Insert the records and prepare, in all databases at once. Return their errors."""
        hit("tx.begin.before")
        details = ascii_literal(self._details.to_json())
        hit("tx.begin.after")
        hit("branch.prepare.before")
        statements = {}
        for seq, name in self._names.items():
            sql = self._commit_sql(seq, prepare_as=name)
            # Other blocks wait for this lock; see `visibility`.
            record = (
                f"{records.insert_sql(self.gid, seq, details)} "
                f"RETURNING pg_advisory_xact_lock(hashtextextended('{name}', 0))"
            )
            statements[seq] = "; ".join([*sql.pin, record, sql.command])
            if self._written[self._databases[seq]].session_pid is None:
                statements[seq] += f"; {held_session.HOLD}"
        statements[DECIDER_SEQ] = records.insert_sql(self.gid, DECIDER_SEQ, details)
        return self._run("concord.prepare", statements, until=self._due)

    def _commit_sql(self, seq: int, *, prepare_as: str | None = None) -> CommitSql:
        connection = self._databases[seq].connection
        self._sql[seq] = commit_sql(connection, prepare_as=prepare_as, is_written=True)
        return self._sql[seq]

    def _decide(self, *, unprepared: Mapping[int, Exception]) -> None:
        if not unprepared:
            hit("branch.prepare.after")
            hit("branch.vote.before")
            hit("branch.commit.before")
        is_late = clock.monotonic() >= self._due
        if not deciding.may_decide_commit(unprepared=len(unprepared), is_late=is_late):
            self._raise_first(unprepared)
            raise django.db.OperationalError(self._late_reason())
        statements = {DECIDER_SEQ: self._commit_sql(DECIDER_SEQ).text}
        self._may_have_sent_commit = True
        self._raise_first(self._run("concord.finish", statements, until=self._due))
        self._progress.states = dict.fromkeys(self._names, BranchState.PREPARED)
        self._progress.outcome = Outcome.COMMITTED
        spans.record_decision(self.gid, Outcome.COMMITTED, "")
        hit("branch.commit.after")
        hit("branch.vote.after")

    def _apply(self) -> None:
        states = self._progress.states
        while due := [seq for seq in states if self._is_due(seq)]:
            hit("branch.finish.before")
            until = max(self._due, clock.monotonic() + LATE_S)
            commands = {seq: f"COMMIT PREPARED '{self._names[seq]}'" for seq in due}
            errors = self._run("concord.finish", commands, until=until)
            for seq in due:
                if seq not in errors:
                    self._wait_for_standbys(self._databases[seq], until)
                    states[seq] = BranchState.COMMITTED
            self._raise_first(errors)
            hit("branch.finish.after")
        hit("branch.ack.before")
        own = [each.connection for each in self._written]
        prune = partial(pruning.prune_if_due, own)
        deadlines.run(prune, until=clock.monotonic() + LATE_S)
        hit("branch.ack.after")
        if all(map(held_session.is_idle, own)):
            self.idle_database = self.decider
        else:
            self._end_transactions()

    def _is_due(self, seq: int) -> bool:
        states = self._progress.states
        if states[seq] is not BranchState.PREPARED:
            return False
        members = recovery.branches_of(self._details)
        branches = [(members[other], state) for other, state in states.items()]
        return deciding.may_finish(Outcome.COMMITTED, members[seq], branches=branches)

    def _wait_for_standbys(self, member: BlockDatabase, until: float) -> None:
        if self._written[member].skips_standbys:  # no setting can be changed for COMMIT PREPARED
            held_session.query(member.connection, "SELECT concord_flush()", until=until)
            held_session.release(member.connection, until=until)

    def _run(
        self, span: str, statements: Mapping[int, str], *, until: float
    ) -> dict[int, Exception]:
        """Send each database its statements, and then read every reply. Return the errors."""
        errors: dict[int, Exception] = {}
        waits = {}
        sent_ns = clock.time_ns() if self._details.traceparent else 0
        for seq, sql in statements.items():
            try:
                waits[seq] = held_session.send(self._databases[seq].connection, sql, until=until)
            except DATABASE_ERRORS as error:
                errors[seq] = error
        for seq, wait in waits.items():
            try:
                wait()
            except DATABASE_ERRORS as error:
                errors[seq] = error
            if sent_ns:
                alias = self._databases[seq].alias
                spans.record_block_step(span, (self.gid, seq, alias), sent_ns, errors.get(seq))
        return errors

    def _raise_first(self, errors: Mapping[int, Exception]) -> None:
        for seq, error in errors.items():
            self._failed_alias = self._databases[seq].alias
            refusal = self._sql[seq].refusal_in(error) if seq in self._sql else None
            raise refusal or error

    # After a failure

    def _recover(self, reason: str, *, retry_until: float) -> None:
        self._details = replace(self._details, reason=reason)
        until = max(retry_until, clock.monotonic()) + deadlines.CLEANUP_S * 2 / 3
        try:
            deadlines.run_cleanup(partial(deadlines.run, self._retry, until=until))
        finally:
            self._end_transactions()

    def _retry(self) -> None:
        own = [each.connection for each in self._written]
        for connection in own:
            held_session.discard_reply(connection, until=deadlines.cap(clock.monotonic() + LATE_S))
        if deciding.outcome_after_failure(may_have_sent_commit=self._may_have_sent_commit):
            self._abort(own)
            return
        while self.poll(own) is None and not deadlines.is_over():
            time.sleep(RETRY_PAUSE_S)

    def _abort(self, own: Collection[object]) -> None:
        """Roll back, and record that. Recovery reaches the same outcome for what this misses."""
        self._progress.outcome = Outcome.ABORTED
        spans.record_decision(self.gid, Outcome.ABORTED, self._details.reason)
        with Sessions(own) as sessions:
            steps: list[Callable[[], object]] = [
                partial(self._record_abort, sessions),
                partial(self._finish_branches, sessions),
            ]
            # Connecting may use up the time.
            for step in steps if sessions.is_connected(self.decider.alias) else reversed(steps):
                step()

    def _record_abort(self, sessions: Sessions) -> None:
        with suppress(Obstacle):
            self._has_abort_record = records.write_abort(sessions, self._details)

    def _finish_branches(self, sessions: Sessions) -> None:
        recovery.apply(sessions, self.gid, recovery.branches_of(self._details), self._progress)

    def poll(self, own: Collection[object] = ()) -> Outcome | None:
        """Try once to finish the commit. Return what `wait_until_visible` does."""
        with Sessions(own) as sessions:
            if self._progress.outcome is None:
                recovery.decide(sessions, self._details, self._progress)
            if self._progress.outcome is not None:
                self._finish_branches(sessions)
        return self.wait_until_visible()

    def _end_transactions(self) -> None:
        with ExitStack() as stack:
            for member in self._written:
                discard = partial(deadlines.run, member.discard, until=clock.monotonic() + LATE_S)
                stack.callback(deadlines.run_unlimited, discard)

    def _late_reason(self) -> str:
        reason = f"the deadline of its commit, {self._details.limit_ms / 1000:g} s, passed"
        return f"{reason} in database {self._failed_alias!r}" if self._failed_alias else reason

    def _reason_of(self, error: Exception) -> str:
        if isinstance(error, LockLost):
            return "a lock that it ran under was lost"
        first_line = str(error).partition("\n")[0]
        return f"database {self._failed_alias!r} failed: {first_line}"

    def _require_committed(self, error: Exception, reason: str, *, is_late: bool) -> None:
        if self._progress.outcome is Outcome.COMMITTED:
            return
        if isinstance(error, LockLost):  # no COMMIT has run, even if recovery could not confirm it
            raise error
        if self._progress.outcome is None:
            raise unknown_outcome_error(self.name, self.gid, reason) from error
        if is_late:
            raise aborted_error(self.name, reason, gid=self.gid) from error
        if classify(error) is not ErrorKind.UNREACHABLE:
            raise with_advice(error, self._failed_alias or "")
        raise DatabaseUnavailable(
            f"transaction {self.name!r} ({self.gid}) was not committed: {reason}",
            name=self.name,
            store=self._failed_alias,
            reason=reason,
        ) from error.__cause__

    # After `commit` has returned or raised

    def wait_until_visible(self) -> Outcome | None:
        """Return COMMITTED if every database shows the writes, and ABORTED if one never will."""
        if not self._may_have_sent_commit or self._lost_database() is not None:
            return Outcome.ABORTED
        return None if self.pending_databases else self._progress.outcome

    def wait_until_recorded(self) -> None:
        """Do nothing, because the decider's commit has included the record."""

    def take_callbacks(self) -> DetachedCallbacks:
        """Return no callbacks, because this commit has no participants."""
        return DetachedCallbacks()

    def defer(self, callbacks: DetachedCallbacks) -> None:
        """Leave the commit and the block's callbacks to the background thread."""
        hooks = CommitHooks(self.gid)
        hooks.add(0, callbacks)
        hook_runner.warn_if_pending(self.gid, self.pending_databases)
        hook_runner.defer(hooks, self.poll)

    def require_whole(self) -> None:
        """Raise OutcomeUnknown if a database has lost its part."""
        if (alias := self._lost_database()) is not None:
            raise lost_part_error(self.name, self.gid, alias)

    def _lost_database(self) -> str | None:
        if self._progress.outcome is Outcome.COMMITTED:
            for seq, state in self._progress.states.items():
                if state is BranchState.ABSENT:
                    return self._databases[seq].alias
        return None
