"""Build a transaction's dashboard record, with a one-line summary, from its events. Pure.

`apply` takes events in version order and ignores versions that it has already applied. A skipped
version or a malformed event marks the record as incomplete by setting `gap`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import datetime, timedelta
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.transactions.core.choices import RecordState
from coordination.transactions.core.types import OPERATOR_REASON, SKIPPED_REASON, Protocol

DONE_BY_HAND = "done_by_hand"


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchRecord:
    """The dashboard's view of one transaction branch, built from the transaction's events.

    `phase` is the step that the branch has been asked to run, such as "prepare", if any. It is
    `DONE_BY_HAND` once an operator has ended that step. The field names are stored as JSON keys.
    """

    seq: int
    participant: str = ""
    node: str = ""
    using: str = ""
    mode: str = ""
    form: str = ""
    after: tuple[int, ...] = ()
    vote: str | None = None
    reason: str = ""
    actual: str | None = None
    attempts: int = 0
    voted_at: str | None = None
    finished_at: str | None = None
    phase: str | None = None
    error: str = ""
    retry_at: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectedTransaction:
    """A transaction as derived from its events. The fields are the columns of its record table."""

    gid: str
    feed_seq: int = 0
    version: int = 0
    name: str = ""
    protocol: str = ""
    node: str = ""
    key: str | None = None
    state: RecordState = RecordState.VOTING
    outcome: str | None = None
    reason: str = ""
    heuristic: str = ""
    branches: tuple[BranchRecord, ...] = ()
    begun_at: datetime | None = None
    deadline_at: datetime | None = None
    decided_at: datetime | None = None
    ended_at: datetime | None = None
    waits_for: str = ""
    gap: bool = False

    def branch(self, seq: int) -> BranchRecord:
        """Return the transaction's branch number `seq`, or an empty record if it is unknown."""
        return next((known for known in self.branches if known.seq == seq), BranchRecord(seq=seq))

    def with_branch(self, changed: BranchRecord) -> ProjectedTransaction:
        """Return a copy with one branch replaced, keeping the branches sorted by number."""
        others = [branch for branch in self.branches if branch.seq != changed.seq]
        ordered = sorted((*others, changed), key=lambda branch: branch.seq)
        return replace(self, branches=tuple(ordered))

    def as_row(self) -> dict[str, Any]:
        """Return this record as JSON values, with ISO 8601 times and a dict per branch."""
        row: dict[str, Any] = {column: getattr(self, column) for column in COLUMNS}
        row["state"] = self.state.value
        row["branches"] = [
            {column: getattr(branch, column) for column in BRANCH_COLUMNS}
            | {"after": list(branch.after)}
            for branch in self.branches
        ]
        for column in TIMES:
            row[column] = None if row[column] is None else row[column].isoformat()
        return row

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> ProjectedTransaction:
        """Build a record from a database row whose times are aware datetimes."""
        values = {column: row[column] for column in COLUMNS}
        values["state"] = RecordState(values["state"])
        values["branches"] = tuple(
            BranchRecord(**{**branch, "after": tuple(branch.get("after", ()))})
            for branch in values["branches"]
        )
        return cls(**values)


COLUMNS = tuple(column.name for column in fields(ProjectedTransaction))
BRANCH_COLUMNS = tuple(column.name for column in fields(BranchRecord))
TIMES = ("begun_at", "deadline_at", "decided_at", "ended_at")


APPROVING_VOTES = ("yes", "read_only")


def mark_due_branches(record: ProjectedTransaction) -> ProjectedTransaction:
    """Return the dashboard record with `phase` set on each branch that should now run.

    The phase is "prepare" before the decision and "finish" after it. This mirrors the order in
    `core.protocols`, but only for display.
    """
    known = {branch.seq: branch for branch in record.branches}
    phase = "prepare" if record.outcome is None else "finish"
    branches = tuple(
        replace(branch, phase=phase, attempts=1)
        if branch.phase is None and branch.actual is None and _is_due(record, branch, known)
        else branch
        for branch in record.branches
    )
    return record if branches == record.branches else replace(record, branches=branches)


def _is_due(
    record: ProjectedTransaction, branch: BranchRecord, known: Mapping[int, BranchRecord]
) -> bool:
    before = [known[seq] for seq in branch.after if seq in known]
    if record.outcome is None:
        if branch.form == "last":
            before = [other for other in known.values() if other is not branch]
        voting = branch.vote is None and branch.form != "forward"
        return voting and all(other.vote in APPROVING_VOTES for other in before)
    if record.outcome == "aborted":
        successors = [other for other in known.values() if branch.seq in other.after]
        return all(other.actual is not None for other in successors)
    return branch.form != "forward" or all(other.actual is not None for other in before)


NAMED_BRANCHES_MAX = 2


def summarize(record: ProjectedTransaction) -> str:
    """Describe what a transaction is waiting for or, if it has ended, how it ended."""
    if record.ended_at is not None:
        return _describe_end(record)
    if record.outcome is None:
        return _describe_undecided(record)
    unfinished = [branch for branch in record.branches if branch.actual is None]
    if not unfinished:
        # A transaction ends with its last branch, unless a continuation still has to be sent.
        return "its continuation to be sent"
    # In a saga, name only the steps that are due.
    due = [branch for branch in unfinished if branch.phase == "finish"] or unfinished
    if all(branch.mode == "saga" for branch in due):
        todo = "be done" if record.outcome == "committed" else "be compensated"
        return f"{_names(due)} to {todo}{_describe_retries(due)}"
    todo = "its commit" if record.outcome == "committed" else "its rollback"
    if len(due) > 1:
        todo = todo.replace("its", "their")
    return f"{_names(due)} to confirm {todo}{_describe_retries(due)}"


def _describe_undecided(record: ProjectedTransaction) -> str:
    if voter := _no_voter(record):
        return f"the abort to be recorded, {voter.participant} voted no"
    due = [branch for branch in record.branches if branch.phase == "prepare"]
    if due:
        return f"{_names(due)} to vote{_describe_retries(due)}"
    missing = [b for b in record.branches if b.vote is None and b.form != "forward"]
    if missing:
        return f"{_names(missing)} to be asked to vote"
    if record.protocol == Protocol.THREE_PHASE:
        return "every participant to pre-commit, then its register to decide"
    return "its register to return the outcome"


def _describe_end(record: ProjectedTransaction) -> str:
    heuristic = [b for b in record.branches if b.actual is not None and b.actual.startswith("heur")]
    if heuristic:
        return f"ended against its outcome, {record.outcome}: {_describe_heuristics(heuristic)}"
    if record.outcome == "committed":
        return _describe_commit(record.branches)
    return _describe_abort(record)


def _describe_commit(branches: Sequence[BranchRecord]) -> str:
    read_only = sum(branch.actual == "read_only" for branch in branches)
    applied = sum(branch.actual == "committed" for branch in branches)
    total = len(branches) - read_only
    if total == 0:
        return f"nothing to apply, {read_only} read only"
    rest = f", {read_only} read only" if read_only else ""
    return f"{applied} of {total} applied{rest}"


def _no_voter(record: ProjectedTransaction) -> BranchRecord | None:
    """Return the first branch that voted no, or None.

    Skipped branches also have a no vote, but one is returned only if no other branch voted no.
    """
    voters = [branch for branch in record.branches if branch.vote == "no"]
    return min(voters, key=lambda branch: branch.reason.startswith(SKIPPED_REASON), default=None)


def _describe_abort(record: ProjectedTransaction) -> str:
    if record.reason.startswith(OPERATOR_REASON):  # often after the deadline
        return f"aborted: {record.reason}"
    if voter := _no_voter(record):
        return f"voted no: {voter.participant}" + (f", {voter.reason}" if voter.reason else "")
    if deadline_s := _missed_deadline_s(record):
        return f"deadline {round(deadline_s, 1):g} s passed before every vote"
    return f"aborted: {record.reason}" if record.reason else "aborted"


def _missed_deadline_s(record: ProjectedTransaction) -> float:
    """Return the transaction's time limit in seconds if the decision came after its deadline.

    Otherwise return 0.
    """
    begun_at, deadline_at, decided_at = record.begun_at, record.deadline_at, record.decided_at
    if begun_at is None or deadline_at is None or decided_at is None or decided_at < deadline_at:
        return 0
    return (deadline_at - begun_at).total_seconds()


def _describe_heuristics(branches: Sequence[BranchRecord]) -> str:
    descriptions = {
        "heuristic_commit": "was committed",
        "heuristic_rollback": "was rolled back",
        "heuristic_hazard": "ended with an unknown result",
    }
    return ", ".join(
        f"{_name(branch)} {descriptions.get(branch.actual or '', '?')}" for branch in branches
    )


def _name(branch: BranchRecord) -> str:
    name = branch.participant or f"branch {branch.seq}"
    return f"{name} on {branch.using}" if branch.using else name


def _names(branches: Sequence[BranchRecord]) -> str:
    if len(branches) <= NAMED_BRANCHES_MAX:
        return " and ".join(_name(branch) for branch in branches)
    return f"{_name(branches[0])} and {len(branches) - 1} more"


def _describe_retries(branches: Sequence[BranchRecord]) -> str:
    worst = max(branches, key=lambda branch: branch.attempts)
    retry = f", retry {worst.attempts - 1}" if worst.attempts > 1 else ""
    error = next((branch.error for branch in branches if branch.error), "")
    return f"{retry} after: {error}" if error else retry


def apply(record: ProjectedTransaction | None, event: StoreEvent) -> ProjectedTransaction:
    """Return a transaction's dashboard record, updated with `event`.

    `record` is None for the transaction's first event. An event that was already applied only
    advances the record's `feed_seq`.
    """
    before = ProjectedTransaction(gid=event.name) if record is None else record
    feed_seq = max(event.seq, before.feed_seq)
    if event.version <= before.version:
        return replace(before, feed_seq=feed_seq)
    gap = before.gap or event.version > before.version + 1
    try:
        after = _HANDLERS.get(event.kind, _unchanged)(before, event)
        note = _acknowledgement(event)
    except KeyError, TypeError, ValueError:
        after, note, gap = before, "", True
    return replace(
        after,
        version=event.version,
        feed_seq=feed_seq,
        gap=gap,
        waits_for=summarize(after) + note,
    )


def fold(
    events: Iterable[StoreEvent], record: ProjectedTransaction | None = None
) -> ProjectedTransaction | None:
    """Return a transaction's dashboard record after applying each of `events` to `record`.

    The events must be in version order. Without `record`, the first event starts a new record.
    """
    for event in events:
        record = apply(record, event)
    return record


def _unchanged(record: ProjectedTransaction, _event: StoreEvent) -> ProjectedTransaction:
    return record


def _on_begun(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    data = event.data
    begun = replace(
        record,
        name=data["name"],
        protocol=data["protocol"],
        node=data["node"],
        key=data["key"],
        begun_at=event.at,
        deadline_at=datetime.fromisoformat(data["deadline_at"]),
        branches=tuple(_new_branch(branch) for branch in data["branches"]),
    )
    return mark_due_branches(begun)


def _new_branch(branch: Mapping[str, Any]) -> BranchRecord:
    return BranchRecord(
        seq=branch["seq"],
        participant=branch["participant"],
        node=branch["node"],
        using=branch["using"],
        mode=branch["mode"],
        form=branch["form"],
        after=tuple(branch.get("after") or ()),
    )


def _on_enlisted(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    """Add a nested transaction's branches to the outer transaction's dashboard record.

    An existing branch that was going to skip PREPARE and decide the outcome by committing can no
    longer do so. The record now shows it as an ordinary two-phase branch.
    """
    known = tuple(
        replace(branch, form="prepare") if branch.form in ("last", "one_phase") else branch
        for branch in record.branches
    )
    added = tuple(_new_branch(branch) for branch in event.data["branches"])
    return mark_due_branches(replace(record, branches=(*known, *added)))


def _on_sent(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    data = event.data
    branch = record.branch(data["seq"])
    if branch.actual is not None or (branch.vote is not None and record.outcome is None):
        return record
    attempts = data.get("attempt", branch.attempts + 1)
    sent = replace(branch, phase=data["phase"], attempts=attempts, retry_at=None)
    return record.with_branch(sent)


def _on_voted(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    data, at = event.data, event.at.isoformat()
    actual = data.get("actual")
    branch = replace(
        record.branch(data["seq"]),
        vote=data["vote"],
        reason=data.get("reason") or "",
        actual=actual,
        voted_at=at,
        finished_at=at if actual is not None else None,
        phase=None,
        error="",
        retry_at=None,
    )
    return mark_due_branches(record.with_branch(branch))


def _on_decided(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    data = event.data
    outcome = data["outcome"]
    branches = tuple(
        branch
        if branch.actual is not None
        else replace(branch, phase=None, error="", retry_at=None)
        for branch in record.branches
    )
    decided = replace(
        record,
        outcome=outcome,
        state=RecordState.APPLYING if outcome == "committed" else RecordState.UNDOING,
        reason=data.get("reason") or "",
        decided_at=event.at,
        branches=branches,
    )
    return mark_due_branches(decided)


def _on_delayed(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    data = event.data
    branch = record.branch(data["seq"])
    if branch.actual is not None:
        return record
    retry_at = event.at + timedelta(milliseconds=data.get("retry_in_ms") or 0)
    delayed = replace(
        branch,
        phase=data["phase"],
        error=data.get("error") or "",
        attempts=data.get("attempt", branch.attempts),
        retry_at=retry_at.isoformat(),
    )
    return record.with_branch(delayed)


def _on_finished(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    data = event.data
    known = record.branch(data["seq"])
    branch = replace(
        known,
        actual=data["actual"],
        reason=data.get("reason") or known.reason,
        finished_at=event.at.isoformat(),
        phase=None,
        error="",
        retry_at=None,
    )
    return mark_due_branches(record.with_branch(branch))


def _on_ended(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    data = event.data
    heuristic = data.get("heuristic") or ""
    outcome = data["outcome"]
    return replace(
        record,
        outcome=outcome,
        heuristic=heuristic,
        state=RecordState.HEURISTIC if heuristic else RecordState(outcome),
        ended_at=event.at,
    )


def _on_resolved(record: ProjectedTransaction, event: StoreEvent) -> ProjectedTransaction:
    if event.data["action"] != DONE_BY_HAND:
        return record
    return record.with_branch(replace(record.branch(event.data["seq"]), phase=DONE_BY_HAND))


def _acknowledgement(event: StoreEvent) -> str:
    data = event.data
    if event.kind != "transaction.resolved" or data["action"] != "acknowledge":
        return ""
    return f"; acknowledged by {data['actor']}: {data['reason']}"


_HANDLERS: dict[str, Callable[[ProjectedTransaction, StoreEvent], ProjectedTransaction]] = {
    "transaction.begun": _on_begun,
    "branch.enlisted": _on_enlisted,
    "branch.sent": _on_sent,
    "branch.voted": _on_voted,
    "transaction.decided": _on_decided,
    "branch.delayed": _on_delayed,
    "branch.finished": _on_finished,
    "transaction.ended": _on_ended,
    "transaction.resolved": _on_resolved,
}
