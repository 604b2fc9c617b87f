"""The coordinator's store on PostgreSQL. Each method calls a function in `functions.sql`.

Every operation is atomic and idempotent, so it is retried once after a lost reply and returns the
original result. It is not retried inside the caller's open database transaction, because the
caller's work was lost with the connection.
"""

import json
import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from django.db import connections

from coordination.connections.django_db import database, held_session, isolation, patches
from coordination.connections.django_db.database import (
    ConnectionLost,
    Statement,
    StatementBatch,
    StatementError,
)
from coordination.exceptions import DecryptionFailed, ResultUnavailable, StoreUnavailable
from coordination.kernel import text_sanitizer
from coordination.runtime import deadlines
from coordination.security import encryption
from coordination.security.tracebacks import VOTE_REASON_CHARS_MAX
from coordination.transactions import spans
from coordination.transactions.core.results import REFERENCES, sources, substitute
from coordination.transactions.core.types import (
    SKIPPED_REASON,
    BeginResult,
    BranchBallot,
    BranchResult,
    BranchWork,
    NewTransaction,
    Outcome,
    Phase,
    TransactionSnapshot,
    TransactionStatus,
)
from coordination.transactions.stores.encrypted_values import (
    decrypt_result,
    encrypt_arguments,
    encrypt_result,
    then_context,
)
from coordination.transactions.stores.postgresql.rows import (
    RecordedNoVote,
    RecordedResult,
    arguments_of,
    begin_result_of,
    snapshots_of,
    status_of,
    work_of,
)

logger = logging.getLogger(__name__)

ACTOR_LENGTH_MAX = 100
USUAL_ATTEMPTS = 2
"""A branch that never fails is claimed once to prepare, and once to finish."""
FINISH_DEADLINE_MS = 3_000
"""The limit of `start_finish`. It is short, so that a caller has time left for its other steps."""

BEGIN = """
SELECT * FROM concord_begin(
    p_gid => %(gid)s, p_name => %(name)s, p_protocol => %(protocol)s, p_node => %(node)s,
    p_key => %(key)s, p_digest => %(digest)s, p_deadline_ms => %(deadline_ms)s,
    p_patience_ms => %(resend_after_ms)s, p_mailbox => %(mailbox)s, p_then => %(then)s::jsonb,
    p_branches => %(branches)s::jsonb, p_by => %(by)s, p_register => %(register)s,
    p_period => %(period)s)"""
VOTE = "SELECT * FROM concord_vote(%s,%s::jsonb,%s,%s,%s)"
DECIDE = """
SELECT * FROM concord_decide(
    p_gid => %(gid)s, p_outcome => %(outcome)s, p_reason => %(reason)s, p_force => %(force)s,
    p_patience_ms => %(resend_after_ms)s, p_by => %(by)s, p_held => %(from_register)s)"""
PRECOMMIT = "SELECT * FROM concord_precommit(%s,%s::int[],%s)"
FINISH = "SELECT * FROM concord_finish(%s,%s::jsonb,%s)"
NOTE = """
SELECT concord_note(
    p_gid => %(gid)s, p_kind => %(kind)s, p_seq => %(seq)s, p_data => %(data)s::jsonb,
    p_error => %(error)s, p_retry_ms => %(retry_ms)s, p_by => %(by)s)"""
# The event keeps the row's count of attempts, which includes the requests that found it busy.
NOTE_POSTPONED = """
SELECT concord_note(
    p_gid => b.transaction_id, p_kind => 'branch.delayed', p_seq => b.seq,
    p_data => %(data)s::jsonb || jsonb_build_object('claims', b.attempts),
    p_error => %(error)s, p_retry_ms => %(retry_ms)s, p_by => %(by)s)
FROM concord_branch b WHERE b.transaction_id = %(gid)s AND b.seq = %(seq)s"""
SWEEP_BY = """
UPDATE concord_transaction
SET next_at = least(next_at, clock_timestamp() + %s * interval '1 millisecond')
WHERE gid = %s AND next_at IS NOT NULL"""
POSTPONED_ATTEMPTS = """
SELECT (data ->> 'claims')::int FROM concord_event_row
WHERE object = 'transaction' AND name = %s AND data @> jsonb_build_object('seq', %s::int)
    AND data -> 'claims' IS NOT NULL
ORDER BY version DESC LIMIT 1"""
CLAIM = "SELECT * FROM concord_claim_work(%s,%s::int[],%s)"
ENLIST = "SELECT * FROM concord_enlist(%s,%s,%s::jsonb,%s,%s)"
ARGUMENTS = """
SELECT seq, participant, args FROM concord_branch WHERE transaction_id = %s AND seq = ANY(%s)"""
RESULTS = """
SELECT seq, participant, mode, vote, actual IS NOT NULL, result FROM concord_branch
WHERE transaction_id = %s ORDER BY seq"""
# A branch that never ran may have a no vote too. The SQL functions mark it with a prefix.
DECIDING_NO_VOTE = """
SELECT b.seq, b.participant, b.result
FROM concord_transaction t JOIN concord_branch b ON b.transaction_id = t.gid
WHERE t.gid = %s AND b.vote = 'no' AND b.voted_at <= coalesce(t.decided_at, 'infinity')
    AND NOT (b.form = 'pivot' AND starts_with(b.reason, 'never asked for: '))
ORDER BY starts_with(b.reason, %s), b.seq LIMIT 1"""
NESTED = """
SELECT participant, node, "using", mode, args FROM concord_branch
WHERE transaction_id = %s AND parent = %s ORDER BY seq"""
STATUS = """
SELECT outcome, reason, false, mailbox, pending, unfinished, ended_at IS NOT NULL, register, period,
    concord_electorate(t), NULL
FROM concord_transaction t WHERE gid = %s"""
LEASE_DUE = """
WITH due AS (
    SELECT gid FROM concord_transaction WHERE next_at <= statement_timestamp()
    ORDER BY next_at LIMIT %s FOR NO KEY UPDATE SKIP LOCKED
)
UPDATE concord_transaction t SET
    attempts = t.attempts + 1,
    -- Sweep at the deadline too, because callers are waiting for the abort.
    next_at = least(
        clock_timestamp() + interval '1 millisecond'
            * least(%s, %s * power(2, least(t.attempts, 16))) * (0.75 + random() / 2),
        CASE WHEN t.outcome IS NULL AND t.deadline_at > clock_timestamp() THEN t.deadline_at END,
        (SELECT min(b.next_at) FROM concord_branch b
            WHERE b.transaction_id = t.gid AND b.next_at > clock_timestamp()))
FROM due WHERE t.gid = due.gid RETURNING t.gid"""
MAKE_DUE = """
WITH t AS (
    UPDATE concord_transaction SET next_at = clock_timestamp(), attempts = 0
    WHERE gid = %s AND ended_at IS NULL RETURNING gid
)
UPDATE concord_branch b SET next_at = NULL FROM t
WHERE b.transaction_id = t.gid AND b.actual IS NULL"""
CLEAR_RETRY_TIMES = """
UPDATE concord_branch SET next_at = NULL WHERE transaction_id = %s AND next_at IS NOT NULL"""
SNAPSHOTS = "SELECT * FROM concord_snapshots(%s::text[])"
AWAIT_VOTES = "SELECT concord_await_votes(%s,%s,%s)"
# Only unfinished transactions have `next_at`, which limits the scan.
UNFINISHED = """
SELECT gid FROM concord_transaction WHERE next_at IS NOT NULL AND gid > %s ORDER BY gid LIMIT %s"""
# A vote that decides nothing turns off synchronous_commit, but another vote in the same commit may
# decide. Restore the setting before committing.
REMEMBER_FLUSH = "SELECT set_config('concord.flush', current_setting('synchronous_commit'), true)"
FLUSH = "SELECT set_config('synchronous_commit', current_setting('concord.flush'), true)"
TODAY = "SELECT floor(extract(epoch FROM clock_timestamp()) / 86400)::int"
TRACEPARENT = """
SELECT coalesce(data #>> '{branches,0,traceparent}', '') FROM concord_event_row
WHERE object = 'transaction' AND name = %s AND version = 1"""
THEN_SIGNATURE = "SELECT then_signature FROM concord_transaction WHERE gid = %s"


class PendingVote(NamedTuple):
    """A vote statement that has been sent, and whose reply has not been read."""

    gid: str
    statement: Statement
    request: StatementBatch


class CoordinatorStore:
    """Reads and writes the coordinator's transaction and branch rows in one database.

    A method's `by` argument names the process or operator to record in the transaction's history.
    """

    def __init__(self, using: str, *, resend_after_ms: int) -> None:
        self.using = using
        self.resend_after_ms = resend_after_ms

    def begin(self, new: NewTransaction, *, maybe_applied: bool = False) -> BeginResult:
        """Store a new transaction and its branches, or report the stored one if the gid exists.

        If the database's reply is lost, the statement is retried once. Any failure after that is
        raised as ConnectionLost, because the rows may have been stored. Pass `maybe_applied` if an
        earlier attempt may have stored the rows; failures are then raised in the same way.
        """
        return begin_result_of(
            self._commit(self._begin_statement(new), maybe_applied=maybe_applied)
        )

    def atomic_is_read_committed(self) -> bool:
        """Return whether `atomic()` on this database uses the READ COMMITTED isolation level.

        If that is not known yet, send one query to find out. Raises StoreUnavailable.
        """
        if isolation.atomic_is_read_committed(self.using) is None:
            try:
                self._query("SELECT 1")
            except ConnectionLost as error:
                raise StoreUnavailable(str(error), store=self.using) from error
        return bool(isolation.atomic_is_read_committed(self.using))

    def today(self) -> int:
        """Return the current day by the database's clock, as a number of days since 1970.

        Outcomes that are stored outside the coordinator's database are grouped and pruned by this
        number.
        """
        day: int = self._query(TODAY)[0][0]
        return day

    def start_begin(self, *new: NewTransaction) -> StatementBatch:
        """Start storing one or more new transactions in one commit, without waiting for the reply.

        Read the reply with `read_begin_reply`.
        """
        return database.start(self.using, *map(self._begin_statement, new))

    def read_begin_reply(self, exchange: StatementBatch) -> BeginResult:
        """Read the reply to `start_begin`. Raises ConnectionLost if the reply was lost."""
        return begin_result_of(exchange.replies()[0].rows)

    def _begin_statement(self, new: NewTransaction) -> Statement:
        branches = [
            {
                "seq": branch.seq,
                "participant": branch.participant,
                "node": branch.node,
                "using": branch.using,
                "mode": branch.mode,
                "form": branch.form,
                "args": encrypt_arguments(new.gid, branch.participant, branch.args),
                "after": branch.after,
            }
            for branch in new.branches
        ]
        if traceparent := spans.traceparent_of(new.gid):
            # stored in the begin event; read by `traceparent`
            branches[0]["traceparent"] = traceparent
        then = None
        if new.then_signature is not None:
            then = json.dumps(encryption.encrypt_json(new.then_signature, then_context(new.gid)))
        params = {
            "gid": new.gid,
            "name": new.name,
            "protocol": new.protocol,
            "node": new.node,
            "key": new.key,
            "digest": new.digest,
            "deadline_ms": new.deadline_ms,
            "resend_after_ms": new.resend_after_ms,
            "mailbox": new.mailbox,
            "then": then,
            "branches": json.dumps(branches),
            "by": new.by,
            "register": new.register,
            "period": new.period,
        }
        return Statement(BEGIN, params)

    def vote(
        self, gid: str, ballots: Sequence[BranchBallot], *, by: str
    ) -> TransactionStatus | None:
        """Record branches' votes, and the transaction's outcome if the votes decide it.

        A branch that has already voted keeps its first vote.

        Return the transaction's status, or None for an unknown gid.
        """
        return self.finish_vote(self.start_vote(gid, ballots, by=by))

    def start_vote(self, gid: str, ballots: Sequence[BranchBallot], *, by: str) -> PendingVote:
        """Start recording branches' votes, without waiting for the database's reply.

        Pass the result to `finish_vote`.
        """
        statement = self.vote_statement(gid, ballots, must_decide=False, by=by)
        request = database.start(self.using, statement, own_transaction=True)
        return PendingVote(gid, statement, request)

    def finish_vote(self, vote: PendingVote) -> TransactionStatus | None:
        """Wait for the reply to `start_vote`, and retry if it was lost."""
        try:
            return status_of(database.wait_for(vote.request).replies()[0].rows)
        except ConnectionLost:
            return status_of(self._query(vote.statement.sql, *vote.statement.params))

    def vote_many(
        self, ballots: Mapping[str, Sequence[BranchBallot]], *, by: str
    ) -> dict[str, TransactionStatus]:
        """Record the votes of several transactions in one commit, omitting unknown gids.

        If the server rejects one of them, none is recorded.
        """
        gids = sorted(ballots)
        votes = [self.vote_statement(gid, ballots[gid], must_decide=False, by=by) for gid in gids]
        replies = self._query_all(Statement(REMEMBER_FLUSH), *votes, Statement(FLUSH))[1:-1]
        statuses = [(gid, status_of(rows)) for gid, rows in zip(gids, replies, strict=True)]
        return {gid: status for gid, status in statuses if status is not None}

    def vote_statement(
        self, gid: str, ballots: Sequence[BranchBallot], *, must_decide: bool, by: str
    ) -> Statement:
        """Build, but do not execute, the SQL statement that records branches' votes.

        A branch whose own commit decides the transaction executes this statement just before its
        COMMIT. With `must_decide`, the server rejects the statement unless these votes commit the
        transaction.
        """
        votes = [
            {
                "seq": ballot.seq,
                "vote": ballot.vote,
                "actual": ballot.actual,
                "reason": _storable(ballot.reason),
                "after_commit": ballot.after_commit,
                "result": encrypt_result(gid, ballot.seq, ballot.returned),
            }
            for ballot in ballots
        ]
        return Statement(VOTE, (gid, json.dumps(votes), must_decide, self.resend_after_ms, by))

    def decide(
        self,
        gid: str,
        outcome: Outcome,
        *,
        reason: str,
        by: str,
        force: bool = False,
        from_register: bool = False,
    ) -> TransactionStatus | None:
        """Propose commit or abort, and return the transaction's status. An earlier outcome wins.

        If another store holds the transaction's outcome (an external register), this takes two
        calls. The first returns, in `status.due`, the outcome to propose to that store. The second,
        with `from_register`, copies that store's outcome into the transaction's row.

        `force` is for operators. It allows an abort even while the transaction waits for a branch
        that may already have committed (its only branch, or a saga's pivot).
        """
        params = {
            "gid": gid,
            "outcome": outcome,
            "reason": _storable(reason),
            "force": force,
            "resend_after_ms": self.resend_after_ms,
            "by": _storable(by)[:ACTOR_LENGTH_MAX],
            "from_register": from_register,
        }
        return status_of(self._commit(Statement(DECIDE, params)))

    def precommitted(self, gid: str, seqs: Sequence[int], *, by: str) -> TransactionStatus | None:
        """Record that the branches `seqs` have completed the pre-commit phase of three-phase
        commit.

        Return the transaction's status.
        """
        return status_of(self._query(PRECOMMIT, gid, list(seqs), by))

    def finish(
        self, gid: str, results: Sequence[BranchResult], *, by: str
    ) -> TransactionStatus | None:
        """Record how branches of a decided transaction finished, and return the transaction's
        status.
        """
        return status_of(self._query(FINISH, gid, _results_json(gid, results), by))

    def start_finish(
        self, results: Mapping[str, Sequence[BranchResult]], *, by: str
    ) -> Callable[[], None]:
        """Send the branch results of several transactions. Return the function that waits for that.

        An error is logged, not raised. The branches then stay pending, and are finished again.
        """
        statements = [
            Statement(FINISH, (gid, _results_json(gid, results[gid]), by))
            for gid in sorted(results)
        ]
        limit_ms = deadlines.cap_ms(FINISH_DEADLINE_MS)
        request = database.start(self.using, *statements, deadline_ms=limit_ms)

        def wait() -> None:
            if (error := database.wait_for(request).error) is not None:
                logger.warning(
                    "Could not record the finished branches of %s; the sweeper will: %s",
                    ", ".join(results),
                    error,
                )

        return wait

    def mark_continued(self, gid: str, *, by: str) -> TransactionStatus | None:
        """Record that the transaction's `then` task was handed to the broker."""
        return status_of(self._query(FINISH, gid, '[{"seq": 0}]', by))

    def append_event(
        self,
        gid: str,
        kind: str,
        *,
        seq: int = 0,
        data: dict[str, Any],
        by: str,
        error: str | None = None,
        retry_ms: int | None = None,
    ) -> bool:
        """Append an event to a transaction's history. Return False if `gid` is unknown."""
        cleaned = {
            key: _storable(value) if isinstance(value, str) else value
            for key, value in data.items()
        }
        params = {
            "gid": gid,
            "kind": kind,
            "seq": seq,
            "data": json.dumps(cleaned),
            "error": None if error is None else _storable(error),
            "retry_ms": retry_ms,
            "by": _storable(by),
        }
        (rows,) = self._query_all(Statement(NOTE, params))
        return bool(rows[0][0])

    def claim(self, gid: str, seqs: Sequence[int]) -> list[BranchWork]:
        """Count a new attempt for each branch in `seqs`, and return the data needed to run them.

        Unknown branches are omitted.
        """
        return self.claim_many({gid: seqs})

    def claim_many(
        self, seqs_by_gid: Mapping[str, Sequence[int]], message_id: str = ""
    ) -> list[BranchWork]:
        """Count a new attempt for each given branch, and return the data needed to run them.

        Unlike `claim`, this handles several transactions in one commit. A transaction that was
        claimed with the same `message_id` before is omitted.
        """
        gids = sorted(seqs_by_gid)
        replies = self._query_all(
            *(Statement(CLAIM, (gid, list(seqs_by_gid[gid]), message_id)) for gid in gids)
        )
        rows_by_gid = zip(gids, replies, strict=True)
        works = [work_of(gid, row) for gid, rows in rows_by_gid for row in rows]
        return [self.resolve(self._with_postponed_attempts(work)) for work in works]

    def _with_postponed_attempts(self, work: BranchWork) -> BranchWork:
        """Keep the retries before a vote from counting as crashes, or as failures to finish."""
        is_decided = work.outcome is not None
        if not (work.attempt > USUAL_ATTEMPTS if is_decided else work.seems_to_crash):
            return work
        for (count,) in self._query(POSTPONED_ATTEMPTS, work.gid, work.seq):
            if is_decided:
                return replace(work, attempt=max(1, work.attempt - count))
            return replace(work, postponed_attempts=count)
        return work

    def postpone(self, work: BranchWork, *, error: str, delay_ms: int, by: str) -> None:
        """Record that an attempt has failed before its vote, and when the sweeper must resend."""
        error = _storable(error)
        data = {
            "seq": work.seq,
            "phase": Phase.PREPARE,
            "attempt": work.attempt,
            "error": error,
            "retry_in_ms": delay_ms,
        }
        note = {
            "gid": work.gid,
            "seq": work.seq,
            "data": json.dumps(data),
            "error": error,
            "retry_ms": delay_ms,
            "by": _storable(by),
        }
        self._query_all(Statement(NOTE_POSTPONED, note), Statement(SWEEP_BY, (delay_ms, work.gid)))

    def results(self, gid: str) -> dict[int, RecordedResult]:
        """Return the stored results of a transaction's branches, by number."""
        return {
            seq: RecordedResult(participant, mode, vote, is_finished, database.load_json(stored))
            for seq, participant, mode, vote, is_finished, stored in self._query(RESULTS, gid)
        }

    def deciding_no_vote(self, gid: str) -> RecordedNoVote | None:
        """Return the no vote that preceded an abort, or None if the abort had another cause."""
        for seq, participant, stored in self._query(DECIDING_NO_VOTE, gid, SKIPPED_REASON):
            return RecordedNoVote(seq, participant, database.load_json(stored))
        return None

    def resolve(self, work: BranchWork) -> BranchWork:
        """Put results in place of the references in a due branch's arguments, or note why not."""
        if REFERENCES not in work.args:
            return work
        try:
            return replace(work, args=self.resolve_arguments(work.gid, work.args))
        except DecryptionFailed as error:
            return replace(work, args={}, decryption_error=str(error))
        except ResultUnavailable as error:
            return replace(work, reference_error=str(error))

    def resolve_arguments(self, gid: str, args: dict[str, Any]) -> dict[str, Any]:
        """Return `args` with results in place of references.

        Only recorded results count, so that every process derives the same arguments. Raises
        DecryptionFailed or ResultUnavailable.
        """
        if not (needed := sources(args)):
            return args
        known = {
            seq: decrypt_result(gid, seq, recorded.stored)
            for seq, recorded in self.results(gid).items()
            if seq in needed
        }
        return substitute(args, known)

    def enlist(
        self,
        gid: str,
        parent: int,
        branches: Sequence[Mapping[str, Any]],
        *,
        max_branches: int,
        by: str,
    ) -> tuple[str, list[int]] | None:
        """Add the branches of a nested transaction that was opened inside branch `parent`.

        Return (status, branch numbers), or None for an unknown gid. The status is "enlisted" on
        success. It is "differs" if an earlier attempt added other branches, "late" if `parent` has
        voted or the transaction is decided, and "full" if there would be more than `max_branches`.
        """
        stored = [
            {**branch, "args": encrypt_arguments(gid, branch["participant"], branch["args"])}
            for branch in branches
        ]
        rows = self._query(ENLIST, gid, parent, json.dumps(stored), max_branches, _storable(by))
        if not rows:
            return None
        status, seqs = rows[0]
        # SQL cannot recognize an earlier attempt's arguments, because no two ciphertexts are equal.
        if status != "enlisted" and seqs and self._nested_branches(gid, parent) == list(branches):
            status = "enlisted"
        return status, seqs or []

    def _nested_branches(self, gid: str, parent: int) -> list[dict[str, Any]]:
        return [
            {
                "participant": participant,
                "node": node,
                "using": using,
                "mode": mode,
                "args": arguments_of(gid, participant, args),
            }
            for participant, node, using, mode, args in self._query(NESTED, gid, parent)
        ]

    def arguments(self, gid: str, seqs: Sequence[int]) -> dict[int, dict[str, Any]]:
        """Return the participant arguments of the branches `seqs`, keyed by branch number.

        They are needed for messages to another project, which cannot read the coordinator's tables.
        Raises DecryptionFailed.
        """
        rows = self._query(ARGUMENTS, gid, list(seqs))
        return {seq: arguments_of(gid, participant, args) for seq, participant, args in rows}

    def status(self, gid: str) -> TransactionStatus | None:
        """Return the transaction's current outcome and counts, or None if it does not exist."""
        return status_of(self._query(STATUS, gid))

    def snapshots(self, gids: Iterable[str]) -> list[TransactionSnapshot]:
        """Read transactions with their branches in gid order, omitting unknown gids."""
        return snapshots_of(self._query(SNAPSHOTS, list(gids)))

    def await_votes(self, gid: str, *, own: int, wait_ms: int) -> list[TransactionSnapshot]:
        """Like `snapshots`, after waiting up to `wait_ms` for an outcome or all but `own` votes.

        The server does the waiting. Behind a pooler it does not, because the workers may need that
        session in order to vote.
        """
        session = patches.session_of(connections[self.using])
        is_direct = not (session is None or session.closed or held_session.seems_pooled(session))
        if not (wait_ms and is_direct):
            return self.snapshots([gid])
        wait = Statement(AWAIT_VOTES, (gid, own, wait_ms))
        _, rows = self._query_all(wait, Statement(SNAPSHOTS, ([gid],)))
        return snapshots_of(rows)

    def readable_snapshots(self, gids: Collection[str]) -> list[TransactionSnapshot]:
        """Read transactions like `snapshots`, but skip those that this Concord version cannot
        parse.

        A newer version may have begun such transactions during a rolling deployment.
        """
        try:
            return self.snapshots(gids)
        except ValueError as error:
            if len(gids) == 1:
                logger.warning(
                    "Skipping transaction %s, which needs a newer version of Concord: %s",
                    *gids,
                    error,
                )
                return []
        return [snapshot for gid in gids for snapshot in self.readable_snapshots([gid])]

    def lease_due(self, *, limit: int, base_ms: int, cap_ms: int) -> list[str]:
        """Select up to `limit` transactions that are due for a sweep, and return their gids.

        Each one's next sweep is postponed, so that other sweepers skip it meanwhile. That delay
        doubles with each sweep from `base_ms` up to `cap_ms`, with jitter. An undecided transaction
        is also due at its deadline, and any transaction when one of its branches is.
        """
        return [row[0] for row in self._query(LEASE_DUE, limit, cap_ms, base_ms)]

    def make_due(self, gid: str) -> None:
        """Let the sweeper resend a transaction's pending requests at once."""
        self._query(MAKE_DUE, gid)

    def clear_retry_times(self, gid: str) -> None:
        """Let a transaction's branches finish without waiting for the time of their next retry."""
        self._query(CLEAR_RETRY_TIMES, gid)

    def unfinished(self, *, after: str, limit: int) -> list[str]:
        """Return up to `limit` ids (gids) of unfinished transactions that sort after `after`."""
        return [row[0] for row in self._query(UNFINISHED, after, limit)]

    def then_signature(self, gid: str) -> dict[str, Any] | None:
        """Return the Celery signature to send after the transaction's decision, or None.

        Raises DecryptionFailed.
        """
        rows = self._query(THEN_SIGNATURE, gid)
        stored = database.load_json(rows[0][0]) if rows else None
        signature: dict[str, Any] | None = encryption.decrypt_json(stored, then_context(gid))
        return signature

    def traceparent(self, gid: str) -> str:
        """Return the traceparent of the span that began a transaction, or ""."""
        rows = self._query(TRACEPARENT, gid)
        return rows[0][0] if rows else ""

    def _commit(
        self, statement: Statement, *, maybe_applied: bool = False
    ) -> list[tuple[Any, ...]]:
        """Run a statement as its own transaction, and once more if the reply is lost.

        After a lost reply any failure is raised as ConnectionLost (outcome unknown): the failure
        of a retry does not show that the first attempt had no effect.
        """
        exchange = database.wait_for(database.start(self.using, statement, own_transaction=True))
        if isinstance(exchange.error, ConnectionLost):
            maybe_applied = True
            exchange = database.wait_for(
                database.start(self.using, statement, own_transaction=True)
            )
        if maybe_applied and isinstance(exchange.error, StatementError | StoreUnavailable):
            raise ConnectionLost(
                f"a reply of database {self.using!r} was lost and the retry failed, so the "
                f"statement may have taken effect: {exchange.error}",
                store=self.using,
            ) from exchange.error
        return exchange.replies()[0].rows

    def _query(self, sql: str, *params: Any) -> list[tuple[Any, ...]]:
        return self._query_all(Statement(sql, params))[0]

    def _query_all(self, *statements: Statement) -> list[list[tuple[Any, ...]]]:
        try:
            replies = database.run(self.using, *statements)
        except ConnectionLost:
            if database.in_transaction(self.using):
                raise
            replies = database.run(self.using, *statements)
        return [reply.rows for reply in replies]


def _results_json(gid: str, results: Sequence[BranchResult]) -> str:
    return json.dumps(
        [
            {
                "seq": result.seq,
                "actual": result.actual,
                "reason": _storable(result.reason),
                "result": encrypt_result(gid, result.seq, result.returned),
            }
            for result in results
        ]
    )


def _storable(text: str) -> str:
    """Truncate text and remove what PostgreSQL rejects: NUL and lone surrogates."""
    return text_sanitizer.storable(text[:VOTE_REASON_CHARS_MAX])
