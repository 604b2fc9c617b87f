"""Builds the SQL that stores ended commits as the coordinator's rows and events. No I/O.

Only a branch with a finish note has a time for its end; see `core.late_finishes` for the others.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Any

from coordination.connections.django_db.pending_query import ascii_literal
from coordination.kernel.timestamps import us_to_iso
from coordination.kernel.transaction_ids import node_of
from coordination.transactions.core.deciding import DECIDER_SEQ
from coordination.transactions.core.importing import CommitState
from coordination.transactions.core.late_finishes import LateFinish
from coordination.transactions.core.types import (
    BLOCK_PARTICIPANT,
    ROW_REGISTER,
    ActualOutcome,
    Form,
    Mode,
    Outcome,
    Protocol,
    Vote,
)
from coordination.transactions.deciding.records import CommitDetails

_REASONS = {
    ActualOutcome.HEURISTIC_COMMIT: "its database has committed, although the decision is to abort",
    ActualOutcome.HEURISTIC_ROLLBACK: "its database has no record of the commit",
    ActualOutcome.HEURISTIC_HAZARD: "its database was replaced by one without the commit",
}
# Without `next_at` no sweeper sees the row, and without `ended_at` no auditor or pruner does.
_INSERT = """
WITH given AS (
    SELECT * FROM jsonb_to_recordset({commits}::jsonb) AS x(gid text, name text, node text,
        outcome text, reason text, actor text, heuristic text, created_at timestamptz,
        deadline_at timestamptz, decided_at timestamptz, branches jsonb, events jsonb)
), inserted AS (
    INSERT INTO concord_transaction (gid, name, protocol, node, digest, outcome, reason, decided_by,
        pending, unfinished, heuristic, version, created_at, deadline_at, decided_at, attempts,
        mailbox, register)
    SELECT gid, left(name, 200), '{protocol}', node, '', outcome, reason, left(actor, 100), 0, 0,
        heuristic, jsonb_array_length(events), created_at, deadline_at, decided_at, 0, '',
        '{register}'
    FROM given ORDER BY gid ON CONFLICT (gid) DO NOTHING RETURNING gid
), fresh AS (
    SELECT * FROM given JOIN inserted USING (gid)
), branches AS (
    INSERT INTO concord_branch (transaction_id, seq, participant, node, "using", mode, form, args,
        after, vote, reason, actual, after_commit, attempts, last_error, voted_at, finished_at)
    SELECT t.gid, b.seq, b.participant, b.node, b."using", b.mode, b.form, b.args, b.after, b.vote,
        b.reason, b.actual, false, 0, '', b.voted_at, b.finished_at
    FROM fresh t, jsonb_populate_recordset(NULL::concord_branch, t.branches) b
)
INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
SELECT e.event->>0, 'transaction', t.gid, e.version, (e.event->>1)::timestamptz, t.node,
    left(t.actor, 100), e.event->2
FROM fresh t, jsonb_array_elements(t.events) WITH ORDINALITY AS e(event, version)
ORDER BY t.decided_at, t.gid, e.version"""
_END = """
UPDATE concord_transaction t SET next_at = NULL, audited_at = {audited_at}, ended_at = greatest(
    decided_at, (SELECT max(finished_at) FROM concord_branch WHERE transaction_id = t.gid))
WHERE gid = ANY(ARRAY(SELECT gid FROM concord_transaction
    WHERE gid IN ({gids}) AND ended_at IS NULL ORDER BY gid FOR NO KEY UPDATE))"""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndedCommit:
    """A commit that has no prepared branch."""

    details: CommitDetails
    state: CommitState
    written_us: Mapping[int, int]
    """The time of each record that exists, by its `seq`."""
    late_finishes: Mapping[int, LateFinish]

    @property
    def decided_us(self) -> int:
        """Return the time of the last record, which the decision follows at once."""
        return max(self.written_us.values(), default=self.details.started_us)

    def prepared_us(self, seq: int) -> int | None:
        """Return when a branch was prepared before the decision, if that is recorded."""
        if self.state.outcome is Outcome.COMMITTED:
            own_us = None if seq == DECIDER_SEQ else self.written_us.get(seq)
            return own_us or self.decided_us
        late = self.late_finishes.get(seq)  # a rollback removes the branch's record
        return late.prepared_us if late and late.prepared_us <= self.decided_us else None


def insert_sql(commits: Sequence[EndedCommit]) -> str:
    """Return the statement that stores those of the commits that are not stored yet."""
    rows = ascii_literal(json.dumps([_row(commit) for commit in commits]))
    return _INSERT.format(commits=rows, protocol=Protocol.TWO_PHASE, register=ROW_REGISTER)


def end_sql(commits: Sequence[EndedCommit]) -> str:
    """Return the statement that hands stored commits to the auditor."""
    return _END.format(gids=_gids(commits), audited_at="NULL")


def skip_sql(commits: Sequence[EndedCommit]) -> str:
    """Return the statements that report a gap in the audit, and end any interrupted import."""
    end = _END.format(gids=_gids(commits), audited_at="clock_timestamp()")
    return f"{end}; SELECT concord_event_gap_add('transaction', {len(commits)})"


def _gids(commits: Sequence[EndedCommit]) -> str:
    return ",".join(f"'{commit.details.gid}'" for commit in commits)


def _row(commit: EndedCommit) -> dict[str, Any]:
    details = commit.details
    prepared_us = [finish.prepared_us for finish in commit.late_finishes.values()]
    # The clocks may differ.
    begun_us = min([details.started_us, *commit.written_us.values(), *prepared_us])
    plans = list(_plans(details))
    row = {
        "gid": details.gid,
        "name": details.name,
        "node": node_of(details.gid),
        "outcome": commit.state.outcome,
        "reason": details.reason,
        "actor": details.by,
        "heuristic": commit.state.heuristic,
        "created_at": us_to_iso(begun_us - details.checks_us),
        "deadline_at": us_to_iso(begun_us + details.limit_ms * 1000),
        "decided_at": us_to_iso(commit.decided_us),
        "branches": [plan | result for plan, result in zip(plans, _results(commit), strict=True)],
    }
    return row | {"events": list(_events(row, plans))}


def _plans(details: CommitDetails) -> Iterator[dict[str, Any]]:
    for seq, member in enumerate(details.members, start=DECIDER_SEQ):
        plan: dict[str, Any] = {
            "seq": seq,
            "participant": BLOCK_PARTICIPANT + member.alias,
            "node": node_of(details.gid),
            "using": member.alias,
            "mode": Mode.XA,
            "form": Form.LAST if seq == DECIDER_SEQ else Form.PREPARE,
            "args": {},
            "after": [],
        }
        if seq == DECIDER_SEQ and details.traceparent:
            plan["traceparent"] = details.traceparent
        yield plan


def _results(commit: EndedCommit) -> Iterator[dict[str, Any]]:
    for seq, actual in enumerate(commit.state.actuals, start=DECIDER_SEQ):
        result = {"actual": actual, "reason": _REASONS.get(actual, "")}
        if (prepared_us := commit.prepared_us(seq)) is not None:
            result |= {"vote": Vote.YES, "voted_at": us_to_iso(prepared_us)}
        finished_us = commit.decided_us
        # A note says nothing of the step that went against the decision.
        if not actual.heuristic and (late := commit.late_finishes.get(seq)):
            result["reason"] = late.finisher.reason
            finished_us = max(late.at_us, finished_us + 1)  # the clocks may differ
        result["finished_at"] = us_to_iso(finished_us)
        yield result


def _events(
    row: Mapping[str, Any], plans: Sequence[Mapping[str, Any]]
) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the kind, time and data of the events that the coordinator would have emitted."""

    def data(source: Mapping[str, Any], *keys: str, **others: Any) -> dict[str, Any]:
        return {key: source[key] for key in keys} | others | {"by": row["actor"]}

    fixed = {"protocol": Protocol.TWO_PHASE, "register": ROW_REGISTER, "key": None}
    begun = data(row, "name", "node", "deadline_at", branches=plans, **fixed)
    yield "transaction.begun", row["created_at"], begun
    decider, *unfinished = row["branches"]
    prepared = [branch for branch in unfinished if "vote" in branch]
    for branch in sorted(prepared, key=itemgetter("voted_at")):
        vote = data(branch, "seq", "vote", reason="", actual=None)
        yield "branch.voted", branch["voted_at"], vote
    if row["outcome"] is Outcome.COMMITTED:
        yield "branch.voted", row["decided_at"], data(decider, "seq", "vote", "reason", "actual")
    else:
        unfinished = row["branches"]
    yield "transaction.decided", row["decided_at"], data(row, "outcome", "reason")
    for branch in sorted(unfinished, key=itemgetter("finished_at")):
        yield "branch.finished", branch["finished_at"], data(branch, "seq", "actual", "reason")
    ended_at = max(branch["finished_at"] for branch in row["branches"])
    yield "transaction.ended", ended_at, data(row, "outcome", "heuristic")
