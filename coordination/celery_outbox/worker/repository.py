"""The statements with which a worker claims a message's row, renews its lease and ends it."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final, NamedTuple

from coordination.celery_outbox import row_sql
from coordination.celery_outbox.core.states import CeleryState, LossReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.portable_sql import PortableSql
from coordination.celery_outbox.row_sql import INDEXED_TABLE, LEASE_END, TABLE, allows, target

BATCH_SIZE: Final = 500

# This commit is flushed. If a crash of the database undid it, a plain task could run twice.
_CLAIM: Final = f"""
UPDATE {INDEXED_TABLE}
SET crashes = crashes + CASE WHEN {row_sql.has_state(CeleryState.RUNNING)} THEN 1 ELSE 0 END,
    starts = starts + 1, previous_worker = worker, worker = %(worker)s, owner = %(owner)s,
    copy_id = %(copy_id)s, may_rerun = %(may_rerun)s, is_suspect = false, error = '',
    started_us = {{now}}, ended_us = 0, due_us = {LEASE_END}, state = {target(MessageEvent.CLAIM)}
WHERE id = %(id)s AND owner <> %(owner)s AND (
    {allows(MessageEvent.CLAIM)}
    OR {allows(MessageEvent.CLAIM_LOST)} AND (starts = 0 OR %(may_rerun)s)
    OR {allows(MessageEvent.CLAIM_REDELIVERED)} AND %(is_redelivered)s AND copy_id = %(copy_id)s)"""
_CLAIMED: Final = "crashes, previous_worker"
_READ: Final = f"SELECT owner, {_CLAIMED} FROM {INDEXED_TABLE} WHERE id = %(id)s"
_INSERT: Final = f"""
{{insert}} {TABLE} (id, node, task_id, task, retries, queue, priority, state, sends, created_us,
    sent_us, eta_us, expires_us, due_us)
VALUES (%(id)s, %(node)s, %(task_id)s, %(task)s, %(retries)s, '', 0, {target(MessageEvent.ADOPT)},
    1, {{now}}, {{now}}, 0, 0, {LEASE_END}) {{unless_present}}"""
_REQUEUE: Final = row_sql.update(
    MessageEvent.REQUEUE,
    f"sent_us = {{now}}, due_us = {LEASE_END}",
    where="id = %(id)s AND owner = %(owner)s",
)
_MAY_END: Final = f"""
id = %(id)s AND (
    {allows(MessageEvent.END_RUN)} OR {allows(MessageEvent.END_LAST_RUN)} AND owner = %(owner)s)"""
_REVOCABLE: Final = "task_id {among} AND COALESCE(node, '') = %(node)s"
_RENEW: Final = f"""
UPDATE {INDEXED_TABLE}
SET due_us = {{greatest}}(due_us, {LEASE_END}), is_suspect = false, ended_us = 0, error = '',
    state = CASE WHEN {allows(MessageEvent.RENEW_RUN)} THEN {target(MessageEvent.RENEW_RUN)}
        ELSE {target(MessageEvent.RENEW_WAIT)} END
WHERE id {{among}} AND {{unflushed}} AND ({allows(MessageEvent.RENEW_WAIT)}
    OR {allows(MessageEvent.RENEW_RUN)} AND worker = %(worker)s
        AND error IN ('', '{LossReason.WORKER}'))"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimRequest:
    """A delivered copy of a message, and the run that it would start."""

    id: str
    copy_id: str
    task_id: str
    task: str
    retries: int
    owner: str
    worker: str
    may_rerun: bool
    has_once: bool
    is_redelivered: bool
    """Whether the broker itself repeats an `acks_late` task, which then runs as it always has."""


class GrantedClaim(NamedTuple):
    """What a claimed row says about earlier runs."""

    crashes: int
    previous_worker: str


class ClaimedMessages:
    """The rows of one database, as a worker changes them. Each method is idempotent."""

    def __init__(self, using: str, *, is_urgent: bool = False) -> None:
        self._sql = PortableSql(using, is_urgent=is_urgent)

    def claim(self, request: ClaimRequest) -> GrantedClaim | None:
        """Mark a row as running. Return None if this copy must not run."""
        sql, params = self._sql, asdict(request)
        while True:
            if rows := sql.change_and_read(_CLAIM, _CLAIMED, where="id = %(id)s", **params):
                return GrantedClaim(*rows[0])
            for owner, *columns in sql.rows(_READ, **params):  # a reply may have been lost
                return GrantedClaim(*columns) if owner == request.owner else None
            # A message without a row runs. The sender's INSERT may still arrive, and then fails.
            sql.change(_INSERT, **params)

    def requeue(self, request: ClaimRequest) -> None:
        """Record that the task has put its message back into the queue."""
        self._sql.change(_REQUEUE, id=request.id, owner=request.owner)

    def end_run(self, request: ClaimRequest, state: CeleryState, error: str) -> None:
        """Record how a run has ended, also if it was given up for lost meanwhile."""
        sets = row_sql.assignments(MessageEvent.END_RUN, state)
        sql = f"UPDATE {INDEXED_TABLE} SET {sets}, error = %(error)s WHERE {_MAY_END}"
        # If a crash of the database undid this commit, the sweeper would repeat the task.
        if request.has_once or not request.may_rerun:
            sql += " AND {unflushed}"
        self._sql.change(sql, error=error, id=request.id, owner=request.owner)

    def end_killed(self, row_id: str, state: CeleryState, error: str, *, worker: str) -> None:
        """End a row that a process of this worker was running."""
        where = "id = %(id)s AND worker = %(worker)s"
        self._end(MessageEvent.END_KILLED, state, where, error=error, id=row_id, worker=worker)

    def end_unstarted(self, row_id: str, state: CeleryState, error: str) -> None:
        """End a row whose message Celery has dropped, unless another copy has started."""
        self._end(MessageEvent.DROP, state, "id = %(id)s", error=error, id=row_id)

    def revoke(self, task_ids: Sequence[str]) -> None:
        """End the waiting rows of these tasks."""
        for start in range(0, len(task_ids), BATCH_SIZE):
            batch = task_ids[start : start + BATCH_SIZE]
            self._end(MessageEvent.REVOKE, CeleryState.REVOKED, _REVOCABLE, error="", among=batch)

    def renew(self, ids: Sequence[str], *, worker: str | None) -> None:
        """Renew the leases of prefetched messages, and of those that `worker` is running."""
        for start in range(0, len(ids), BATCH_SIZE):
            self._sql.change(_RENEW, among=ids[start : start + BATCH_SIZE], worker=worker)

    def _end(self, event: MessageEvent, state: CeleryState, where: str, **params: object) -> None:
        sql = row_sql.update(event, "error = %(error)s", where=where, to=state)
        self._sql.change(sql, **params)
