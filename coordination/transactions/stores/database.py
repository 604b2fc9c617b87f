"""The coordinator's rows in PostgreSQL: the functions of migration 0002, one call each.

Each verb is one atomic attempt and idempotent, so after a lost reply it is asked once more: the
second answer is the first one's. Inside the caller's transaction (a last agent) it is not, because
the connection that broke took the caller's work with it.
"""

import json
import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from coordination.connections import database, isolation
from coordination.connections.database import ConnectionLost, Exchange, Statement, StatementRefused
from coordination.exceptions import StoreUnavailable
from coordination.kernel import texts
from coordination.transactions import traces
from coordination.transactions.stores.rows import (
    begun_of,
    snapshots_of,
    standing_of,
    work_of,
)
from coordination.transactions.types import (
    Ballot,
    Begun,
    NewTransaction,
    Outcome,
    Result,
    Snapshot,
    Standing,
    Work,
)

logger = logging.getLogger(__name__)

REASON_LENGTH_MAX, ACTOR_LENGTH_MAX = 2_000, 100

BEGIN = "SELECT * FROM concord_begin(%s,%s,%s,%s,%s,%s,%s,%s,%s,%s::jsonb,%s::jsonb,%s,%s,%s)"
VOTE = "SELECT * FROM concord_vote(%s,%s::jsonb,%s,%s,%s)"
DECIDE = "SELECT * FROM concord_decide(%s,%s,%s,%s,%s,%s,%s)"
PRECOMMIT = "SELECT * FROM concord_precommit(%s,%s::int[],%s)"
FINISH = "SELECT * FROM concord_finish(%s,%s::jsonb,%s)"
NOTE = "SELECT concord_note(%s,%s,%s,%s::jsonb,%s,%s,%s)"
CLAIM = "SELECT * FROM concord_claim(%s,%s::int[])"
ENLIST = "SELECT * FROM concord_enlist(%s,%s,%s::jsonb,%s,%s)"
ARGUMENTS = "SELECT seq, args FROM concord_branch WHERE transaction_id = %s AND seq = ANY(%s)"
STANDING = """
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
    -- The deadline is a turn as well: until the abort, callers wait in vain.
    next_at = least(
        clock_timestamp() + interval '1 millisecond'
            * least(%s, %s * power(2, least(t.attempts, 16))) * (0.75 + random() / 2),
        CASE WHEN t.outcome IS NULL AND t.deadline_at > clock_timestamp() THEN t.deadline_at END)
FROM due WHERE t.gid = due.gid RETURNING t.gid"""
SNAPSHOTS = """
SELECT t.gid, t.node, t.protocol, t.outcome, t.deadline_at <= clock_timestamp(),
    t.ended_at IS NOT NULL, t.then_signature IS NOT NULL AND t.continued_at IS NULL,
    (extract(epoch FROM t.deadline_at - t.created_at) * 1000)::bigint,
    (extract(epoch FROM t.deadline_at - clock_timestamp()) * 1000)::bigint, t.register, t.period,
    b.seq, b.participant, b.node, b."using", b.mode, b.form, b.vote, b.actual,
    b.after_commit, b.precommitted_at IS NOT NULL, b.after,
    coalesce(b.next_at <= clock_timestamp(), true), b.attempts > 0 OR b.last_error <> ''
FROM concord_transaction t JOIN concord_branch b ON b.transaction_id = t.gid
WHERE t.gid = ANY(%s) ORDER BY t.gid, b.seq"""
# What has not ended has a turn: so this reads no more than there is to do.
UNFINISHED = """
SELECT gid FROM concord_transaction WHERE next_at IS NOT NULL AND gid > %s ORDER BY gid LIMIT %s"""
# A vote that decides nothing turns the flush of its commit off; another's decision may be in that.
REMEMBER_FLUSH = "SELECT set_config('concord.flush', current_setting('synchronous_commit'), true)"
FLUSH = "SELECT set_config('synchronous_commit', current_setting('concord.flush'), true)"
TODAY = "SELECT floor(extract(epoch FROM clock_timestamp()) / 86400)::int"
TRACEPARENT = """
SELECT coalesce(data #>> '{branches,0,traceparent}', '') FROM concord_event
WHERE object = 'transaction' AND name = %s AND version = 1"""
THEN_SIGNATURE = "SELECT then_signature FROM concord_transaction WHERE gid = %s"


class DatabaseStore:
    """Rows of transactions in one database alias. `by` names who acts, for the history."""

    def __init__(self, using: str, *, patience_ms: int) -> None:
        self.using = using
        self.patience_ms = patience_ms

    def begin(self, new: NewTransaction, *, maybe_applied: bool = False) -> Begun:
        """Make the transaction and its branches durable, or say what stands under its gid.

        `maybe_applied`: an earlier attempt may have taken effect. Raises as `_commit`.
        """
        return begun_of(self._commit(self._begin_statement(new), maybe_applied=maybe_applied))

    def atomic_is_read_committed(self) -> bool:
        """Return whether `atomic()` is READ COMMITTED here; may query a new connection once."""
        if isolation.atomic_is_read_committed(self.using) is None:
            try:
                self._ask("SELECT 1")
            except ConnectionLost as error:
                raise StoreUnavailable(str(error), store=self.using) from error
        return bool(isolation.atomic_is_read_committed(self.using))

    def today(self) -> int:
        """The day by its clock, from 1970: registers elsewhere are forgotten by days."""
        day: int = self._ask(TODAY)[0][0]
        return day

    def start_begin(self, *new: NewTransaction) -> Exchange:
        """Send what `begin` does, for several in one commit, without waiting for it."""
        return database.start(self.using, *map(self._begin_statement, new))

    def begun(self, beginning: Exchange) -> Begun:
        """The answer to `start_begin`. Raises ConnectionLost when one attempt lost its reply."""
        return begun_of(beginning.replies()[0].rows)

    def _begin_statement(self, new: NewTransaction) -> Statement:
        branches = [
            {
                "seq": branch.seq,
                "participant": branch.participant,
                "node": branch.node,
                "using": branch.using,
                "mode": branch.mode,
                "form": branch.form,
                "args": branch.args,
                "after": branch.after,
            }
            for branch in new.branches
        ]
        if traceparent := traces.of(new.gid):
            branches[0]["traceparent"] = traceparent  # for `traceparent`: the event has it all
        then = json.dumps(new.then_signature) if new.then_signature is not None else None
        identity = (new.gid, new.name, new.protocol, new.node, new.key, new.digest)
        times = (new.deadline_ms, new.patience_ms)
        rest = (new.mailbox, then, json.dumps(branches), new.by, new.register, new.period)
        return Statement(BEGIN, (*identity, *times, *rest))

    def vote(
        self,
        gid: str,
        ballots: Sequence[Ballot],
        *,
        by: str,
        meanwhile: Callable[[], object] = lambda: None,
    ) -> Standing | None:
        """Record first votes and the outcome they decide. None: the transaction is not here.

        `meanwhile` is called while the answer is awaited.
        """
        statement = self.vote_statement(gid, ballots, must_decide=False, by=by)
        voting = database.start(self.using, statement, alone=True)
        meanwhile()
        try:
            return standing_of(database.answered(voting).replies()[0].rows)
        except ConnectionLost:
            return standing_of(self._ask(statement.sql, *statement.params))

    def vote_many(self, ballots: Mapping[str, Sequence[Ballot]], *, by: str) -> dict[str, Standing]:
        """What `vote` does for several transactions, by gid, in one commit.

        Unknown ones are left out. Of one that the server refuses, nothing is recorded of all.
        """
        gids = sorted(ballots)
        votes = [self.vote_statement(gid, ballots[gid], must_decide=False, by=by) for gid in gids]
        told = self._ask_all(Statement(REMEMBER_FLUSH), *votes, Statement(FLUSH))[1:-1]
        found = [(gid, standing_of(rows)) for gid, rows in zip(gids, told, strict=True)]
        return {gid: standing for gid, standing in found if standing is not None}

    def vote_statement(
        self, gid: str, ballots: Sequence[Ballot], *, must_decide: bool, by: str
    ) -> Statement:
        """The statement of `vote`, for a last agent to put before its own COMMIT.

        With `must_decide` the server refuses it unless these votes commit the transaction.
        """
        cast = [
            {
                "seq": ballot.seq,
                "vote": ballot.vote,
                "actual": ballot.actual,
                "reason": _storable(ballot.reason),
                "after_commit": ballot.after_commit,
            }
            for ballot in ballots
        ]
        return Statement(VOTE, (gid, json.dumps(cast), must_decide, self.patience_ms, by))

    def decide(
        self,
        gid: str,
        outcome: Outcome,
        *,
        reason: str,
        by: str,
        force: bool = False,
        held: bool = False,
    ) -> Standing | None:
        """Ask the register; the answer's outcome is the truth, None in it: not decidable yet.

        Or not decided here: `due` says what the register elsewhere is to be asked for. With `held`
        the outcome is what that holds.
        """
        why, who = _storable(reason), _storable(by)[:ACTOR_LENGTH_MAX]
        asked = (gid, outcome, why, force, self.patience_ms, who, held)
        return standing_of(self._commit(Statement(DECIDE, asked)))

    def precommitted(self, gid: str, seqs: Sequence[int], *, by: str) -> Standing | None:
        """Record which participants know that every vote is yes."""
        return standing_of(self._ask(PRECOMMIT, gid, list(seqs), by))

    def finish(self, gid: str, results: Sequence[Result], *, by: str) -> Standing | None:
        """Record how branches ended, after the decision."""
        return standing_of(self._ask(FINISH, gid, _results_json(results), by))

    def post_finish(self, results: Mapping[str, Sequence[Result]], *, by: str) -> None:
        """Send what `finish` does, for transactions by gid, and go on.

        If it is lost, the branches are finished again.
        """
        told = [
            Statement(FINISH, (gid, _results_json(results[gid]), by)) for gid in sorted(results)
        ]
        database.post(self.using, *told)

    def continued(self, gid: str, *, by: str) -> Standing | None:
        """Record that the continuation was handed to the broker."""
        return standing_of(self._ask(FINISH, gid, '[{"seq": 0}]', by))

    def note(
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
        """Append an event that changes nothing but the history. False: not here."""
        told = {
            key: _storable(value) if isinstance(value, str) else value
            for key, value in data.items()
        }
        error = None if error is None else _storable(error)
        known = self._ask(NOTE, gid, kind, seq, json.dumps(told), error, retry_ms, _storable(by))[
            0
        ][0]
        return bool(known)

    def claim(self, gid: str, seqs: Sequence[int]) -> list[Work]:
        """Count an attempt at each branch and read what it needs; unknown ones are left out."""
        return self.claim_many({gid: seqs})

    def claim_many(self, asked: Mapping[str, Sequence[int]]) -> list[Work]:
        """What `claim` does for branches of several transactions, by gid, in one commit."""
        gids = sorted(asked)
        told = self._ask_all(*(Statement(CLAIM, (gid, list(asked[gid]))) for gid in gids))
        return [work_of(gid, row) for gid, rows in zip(gids, told, strict=True) for row in rows]

    def enlist(
        self, gid: str, parent: int, branches: Sequence[Mapping[str, Any]], *, most: int, by: str
    ) -> tuple[str, list[int]] | None:
        """Add what the body of branch `parent` has enlisted. None: the transaction is not here.

        Returns "enlisted" with their numbers, or why they are not: "differs" from what an earlier
        attempt had enlisted, "late", or "full": more than `most` branches.
        """
        rows = self._ask(ENLIST, gid, parent, json.dumps(branches), most, _storable(by))
        return (rows[0][0], rows[0][1] or []) if rows else None

    def arguments(self, gid: str, seqs: Sequence[int]) -> dict[int, dict[str, Any]]:
        """What branches were enlisted with, for a node that cannot read it here."""
        return {seq: database.json_of(args) for seq, args in self._ask(ARGUMENTS, gid, list(seqs))}

    def standing(self, gid: str) -> Standing | None:
        """The register and counts as they are now."""
        return standing_of(self._ask(STANDING, gid))

    def snapshots(self, gids: Iterable[str]) -> list[Snapshot]:
        """Transactions as the engine sees them, in gid order; unknown ones are left out."""
        return snapshots_of(self._ask(SNAPSHOTS, list(gids)))

    def readable(self, gids: Collection[str]) -> list[Snapshot]:
        """As `snapshots`, without those that have words in them which this version does not know.

        While another one is deployed a newer process may have begun them.
        """
        try:
            return self.snapshots(gids)
        except ValueError as error:
            if len(gids) == 1:
                logger.warning("transaction %s is left to a newer version: %s", *gids, error)
                return []
        return [snapshot for gid in gids for snapshot in self.readable([gid])]

    def lease_due(self, *, limit: int, base_ms: int, cap_ms: int) -> list[str]:
        """Take due transactions away from other sweepers until their next, later, turn.

        That turn comes after a jittered, doubling time between `base_ms` and `cap_ms`, and at the
        deadline of one that is undecided.
        """
        return [row[0] for row in self._ask(LEASE_DUE, limit, cap_ms, base_ms)]

    def unfinished(self, *, after: str, limit: int) -> list[str]:
        """Transactions that have not ended, in gid order, behind `after`."""
        return [row[0] for row in self._ask(UNFINISHED, after, limit)]

    def then_signature(self, gid: str) -> dict[str, Any] | None:
        """The continuation of a transaction, if it has one."""
        rows = self._ask(THEN_SIGNATURE, gid)
        return database.json_of(rows[0][0]) if rows else None

    def traceparent(self, gid: str) -> str:
        """The span that has begun a transaction; empty if there was none."""
        rows = self._ask(TRACEPARENT, gid)
        return rows[0][0] if rows else ""

    def _commit(
        self, statement: Statement, *, maybe_applied: bool = False
    ) -> list[tuple[Any, ...]]:
        """Run a statement as its own transaction, and once more if the reply is lost.

        After a lost reply any failure is raised as ConnectionLost (outcome unknown): the failure
        of a retry does not show that the first attempt had no effect.
        """
        exchange = database.answered(database.start(self.using, statement, alone=True))
        if isinstance(exchange.error, ConnectionLost):
            maybe_applied = True
            exchange = database.answered(database.start(self.using, statement, alone=True))
        if maybe_applied and isinstance(exchange.error, StatementRefused | StoreUnavailable):
            raise ConnectionLost(
                f"a reply of database {self.using!r} was lost and the retry failed, so the "
                f"statement may have taken effect: {exchange.error}",
                store=self.using,
            ) from exchange.error
        return exchange.replies()[0].rows

    def _ask(self, sql: str, *params: Any) -> list[tuple[Any, ...]]:
        return self._ask_all(Statement(sql, params))[0]

    def _ask_all(self, *statements: Statement) -> list[list[tuple[Any, ...]]]:
        try:
            replies = database.run(self.using, *statements)
        except ConnectionLost:
            if database.in_transaction(self.using):
                raise
            replies = database.run(self.using, *statements)
        return [reply.rows for reply in replies]


def _results_json(results: Sequence[Result]) -> str:
    return json.dumps(
        [
            {"seq": result.seq, "actual": result.actual, "reason": _storable(result.reason)}
            for result in results
        ]
    )


def _storable(text: str) -> str:
    """Text of any origin as PostgreSQL takes it: no NUL, no lone surrogate, not without end."""
    return texts.storable(text[:REASON_LENGTH_MAX])
