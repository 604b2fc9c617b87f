"""The statements with which a worker claims a message's row, renews its lease and ends it."""

import json
import logging
from base64 import b64decode
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from enum import Enum, auto
from functools import lru_cache
from typing import Any, Final, NamedTuple

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import row_sql, secret_removal
from coordination.celery_outbox.core import transitions
from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.repeats import IS_UNDECIDED
from coordination.celery_outbox.core.states import CeleryState, LossReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.message_runs import OnceRecord
from coordination.celery_outbox.row_sql import (
    INDEXED_TABLE,
    LEASE_END,
    TABLE,
    WAIT_END,
    allows,
    target,
)
from coordination.celery_outbox.run_endings import RunEnding
from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.queues.inbox import repository as inbox

logger = logging.getLogger(__name__)

BATCH_SIZE: Final = 500

# This commit is flushed. If a crash of the database undid it, a plain task could run twice.
_CLAIM_SETS: Final = f"""
crashes = crashes + CASE WHEN {row_sql.has_state(CeleryState.RUNNING)} THEN 1 ELSE 0 END,
starts = starts + 1, previous_worker = worker, worker = %(worker)s, owner = %(owner)s,
copy_id = %(copy_id)s, may_rerun = %(may_rerun)s, is_suspect = false, error = '',
started_us = {{now}}, ended_us = 0, due_us = {LEASE_END}, state = {target(MessageEvent.CLAIM)}"""
_MAY_CLAIM: Final = f"""
id = %(id)s AND owner <> %(owner)s AND (
    {allows(MessageEvent.CLAIM)}
    OR {allows(MessageEvent.CLAIM_LOST)}
        AND (starts = 0 OR %(may_rerun)s OR error = '{LossReason.VANISHED}')
    OR {allows(MessageEvent.CLAIM_DROPPED)}
        AND reason IN ('{SweepReason.PURGED}', '{SweepReason.QUEUE_LIMIT}')
    OR {allows(MessageEvent.CLAIM_REDELIVERED)} AND %(is_redelivered)s AND copy_id = %(copy_id)s)"""
_CLAIM: Final = f"UPDATE {INDEXED_TABLE} SET {_CLAIM_SETS} WHERE {_MAY_CLAIM}"
_CLAIMED: Final = "crashes, previous_worker, payload IS NOT NULL"
_NEVER_RAN: Final = f"starts = 0 AND {row_sql.has_state(CeleryState.DISCARDED)}"
_READ: Final = f"SELECT owner, {_NEVER_RAN}, {_CLAIMED} FROM {INDEXED_TABLE} WHERE id = %(id)s"
_READ_REFUSAL: Final = f"""
SELECT {_NEVER_RAN} FROM {INDEXED_TABLE}
WHERE id = %(id)s AND owner <> %(owner)s AND NOT ({_MAY_CLAIM})"""
_INSERT: Final = f"""
{{insert}} {TABLE} (id, node, task_id, task, retries, queue, priority, state, sends, created_us,
    sent_us, eta_us, expires_us, due_us)
VALUES (%(id)s, %(node)s, %(task_id)s, %(task)s, %(retries)s, '', 0, {target(MessageEvent.ADOPT)},
    1, {{now}}, {{now}}, 0, 0, {LEASE_END}) {{unless_present}}"""
_IS_OWN: Final = "id = %(id)s AND owner = %(owner)s"
_CHANGES: Final = {
    MessageEvent.END_KILLED: "error = %(error)s",
    MessageEvent.REQUEUE: f"sent_us = {{now}}, due_us = {LEASE_END}",
    MessageEvent.RELEASE: f"""
starts = starts - 1, started_us = CASE WHEN previous_worker = '' THEN 0 ELSE started_us END,
worker = previous_worker, error = '{LossReason.RETURNED}', is_suspect = false, seen_us = {{now}},
due_us = {LEASE_END}""",
    MessageEvent.RERUN: """
crashes = crashes + %(crashes)s, error = %(error)s, reason = %(reason)s, is_suspect = false,
owner = '', due_us = {now} + %(delay_us)s""",
}
"""The assignments of each ending that applies only to its own claim."""
_FENCE: Final = row_sql.update(
    MessageEvent.FENCE, f"owner = %(owner)s, due_us = {LEASE_END}", where="id = %(id)s"
)
_MAY_END: Final = f"""
id = %(id)s AND (
    {allows(MessageEvent.END_RUN)} OR {allows(MessageEvent.END_LAST_RUN)} AND owner = %(owner)s)"""
# Celery also lists an expired task as revoked, just before it reports the expiry.
_REVOCABLE: Final = """task_id {among} AND COALESCE(node, '') = %(node)s
    AND (expires_us = 0 OR expires_us > {now})"""
_RENEW: Final = f"""
UPDATE {INDEXED_TABLE}
SET due_us = {{greatest}}(due_us, {LEASE_END}), is_suspect = false, ended_us = 0, error = '',
    state = CASE WHEN {allows(MessageEvent.RENEW_RUN)} THEN {target(MessageEvent.RENEW_RUN)}
        ELSE {target(MessageEvent.RENEW_WAIT)} END
WHERE id {{among}} AND {{unflushed}} AND ({allows(MessageEvent.RENEW_WAIT)}
    OR {allows(MessageEvent.RENEW_RUN)} AND worker = %(worker)s
        AND error IN ('', '{LossReason.WORKER}'))"""
_HOLD: Final = row_sql.update(
    MessageEvent.RENEW_WAIT,
    f"""due_us = {{greatest}}(due_us, {{now}} + %(hold_us)s), owner = %(holder)s,
    is_suspect = false, seen_us = {{now}}, ended_us = 0,
    error = CASE WHEN error = '{LossReason.RETURNED}' THEN error ELSE '' END""",
    where="id {among} AND (is_suspect OR due_us < {now} + %(half_us)s) AND {unflushed}",
)
_END_HOLD: Final = row_sql.update(
    MessageEvent.END_HOLD,
    f"owner = '', seen_us = {{now}}, due_us = {WAIT_END}",
    where="id {among} AND owner = %(holder)s AND {unflushed}",
)
_SEE: Final = row_sql.update(
    MessageEvent.SEE, "seen_us = {now}", where="id {among} AND {unflushed}"
)
_BROKERS: Final = f"SELECT DISTINCT broker FROM {INDEXED_TABLE} WHERE id {{among}}"
_CLAIM_COLUMNS: Final = {
    **dict.fromkeys(("id", "owner", "worker", "copy_id"), "text"),
    **dict.fromkeys(("may_rerun", "is_redelivered"), "boolean"),
}
_END_COLUMNS: Final = dict.fromkeys(("id", "owner", "error"), "text")
# A batch that waited for a row while it had others could deadlock with a sender's batch.
_LOCK_FREE_ROWS: Final = f"""
free AS (SELECT id FROM {INDEXED_TABLE} WHERE id {{among}} FOR NO KEY UPDATE SKIP LOCKED)"""
_SHORTEN: Final = """
of_inbox AS (
    UPDATE concord_inbox SET forget_at = now() + {ttl_ms} * interval '1 ms'
    WHERE key = ANY (ARRAY(
        SELECT ended_key
        FROM json_to_recordset(%(inbox)s::json) AS given (ended_id text, ended_key uuid)
        WHERE ended_id IN (SELECT id FROM free))))"""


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
    has_payload: bool
    """Whether the outbox can send the message again."""


class Refusal(Enum):
    """Why a row does not let a delivered message run."""

    SECOND_COPY = auto()
    DISCARDED = auto()


class ClaimedMessages:
    """The rows of one database, as a worker changes them. Each method is idempotent."""

    def __init__(
        self, using: str, *, is_urgent: bool = False, sql: PortableSql | None = None
    ) -> None:
        self._sql = sql or PortableSql(using, is_urgent=is_urgent)

    def require_writable(self) -> None:
        """Raise the error that a claim would get from this database."""
        self._sql.change(_FENCE, id="", owner="")

    def claim(self, request: ClaimRequest) -> GrantedClaim | Refusal:
        """Mark a row as running, unless this copy must not run."""
        sql, params = self._sql, asdict(request)
        while True:
            if rows := sql.change_and_read(_CLAIM, _CLAIMED, where="id = %(id)s", **params):
                return GrantedClaim(*rows[0])
            for owner, is_discarded, *columns in sql.rows(_READ, **params):
                is_own = owner == request.owner  # a reply may have been lost
                return GrantedClaim(*columns) if is_own else _refusal(is_discarded=is_discarded)
            # A message without a row runs. The sender's INSERT may still arrive, and then fails.
            sql.change(_INSERT, **params)

    def read_refusal(self, request: ClaimRequest) -> Refusal | None:
        """Return why `claim` would refuse, without writing. A missing row refuses nothing."""
        for (is_discarded,) in self._sql.rows(_READ_REFUSAL, **asdict(request)):
            return _refusal(is_discarded=is_discarded)
        return None

    def finish(self, ending: RunEnding, *, is_late: bool = False) -> None:
        """Save an ending. One that `is_late` leaves alone a row that has moved on."""
        params: dict[str, Any] = {"id": ending.id, "owner": ending.owner, "error": ending.error}
        if ending.event is MessageEvent.END_RUN:
            where = _MAY_END + (" AND owner = %(owner)s" if is_late else "")
            where += "" if ending.is_flushed else " AND {unflushed}"
            sets = _end_sets(ending.state)
            keeps_error = bool(ending.failure and conf.current().celery_failed_ttl_ms)

            def save(condition: str) -> int:
                return secret_removal.end_rows(
                    self._sql,
                    lambda more: f"UPDATE {INDEXED_TABLE} SET {sets}{more} WHERE {condition}",
                    [ending.id],
                    transitions.target(ending.event, ending.state),
                    failure=b64decode(ending.failure),
                    **params,
                )

            # Only a repeated task pays for the search of its arguments.
            if not (is_saved := save(f"{where} AND NOT {IS_UNDECIDED}")):
                secret_removal.retain_arguments(self._sql, [ending.id])
                is_saved = save(where)
            if is_saved and (record := ending.once_record):
                # Another database's outage must not hold up this one's tasks.
                _shorten(record, must_succeed=record.using == ending.using, has_failed=keeps_error)
            return
        if ending.event is MessageEvent.RELEASE and not is_late:
            self._sql.change(_FENCE, **params)
        if ending.event is MessageEvent.END_KILLED:
            secret_removal.retain_arguments(self._sql, [ending.id])
        event, state = ending.event, ending.state
        secret_removal.end_rows(
            self._sql,
            lambda more: row_sql.update(event, _CHANGES[event] + more, where=_IS_OWN, to=state),
            [ending.id],
            transitions.target(event, state),
            crashes=int(ending.is_crash),
            delay_us=round(ending.delay_s * 1_000_000),
            reason=_rerun_reason(ending),
            **params,
        )

    def end_and_claim(
        self, endings: Sequence[RunEnding], claims: Sequence[ClaimRequest]
    ) -> tuple[set[str], dict[str, GrantedClaim]]:
        """Try all in one statement. Return the owners of saved endings, and the claims by owner.

        The others need `finish` and `claim`, as do all on another database than PostgreSQL.
        """
        ids = [each.id for each in endings] + [each.id for each in claims]
        if not self._sql.is_postgresql or len(set(ids)) < len(ids):
            return set(), {}
        records: dict[str, list[dict[str, object]]] = defaultdict(list)
        for ending in endings:
            once = ending.once_record
            is_plain = ending.event is MessageEvent.END_RUN and not ending.failure
            if ending.state is CeleryState.FAILED and conf.current().celery_failed_ttl_ms:
                is_plain = False  # its payload may have secrets to remove
            if is_plain and (not once or once.using == ending.using):
                records[str(ending.state)].append(_record(ending, _END_COLUMNS))
                if once:
                    records["inbox"].append({"ended_id": ending.id, "ended_key": once.key.hex})
        for claim in claims:
            records["claims"].append(_record(claim, _CLAIM_COLUMNS))
        if not records:
            return set(), {}
        is_flushed = bool(claims) or any(ending.is_flushed for ending in endings)
        settings = conf.current()
        ttls_ms = settings.op_id_ttl_ms, settings.celery_failed_ttl_ms
        sql = _batch_sql(tuple(sorted(records)), is_flushed, *ttls_ms)
        params = {name: json.dumps(values) for name, values in records.items()}
        changed = {
            owner: GrantedClaim(*row) for owner, *row in self._sql.rows(sql, among=ids, **params)
        }
        granted = {c.owner: changed.pop(c.owner) for c in claims if c.owner in changed}
        return set(changed), granted

    def end_unstarted(self, row_id: str, state: CeleryState, error: str) -> None:
        """End a row whose message Celery has dropped, unless another copy has started."""

        def statement(more: str) -> str:
            changes = f"error = %(error)s{more}"
            return row_sql.update(MessageEvent.DROP, changes, where="id = %(id)s", to=state)

        secret_removal.end_rows(self._sql, statement, [row_id], state, error=error, id=row_id)

    def hand_over(self, ids: Sequence[str]) -> None:
        """End the waiting rows of messages that will start without a claim."""
        changes = f"error = '', reason = '{SweepReason.OWN_STRATEGY}'"
        sql = row_sql.update(MessageEvent.RECEIVE_UNGATED, changes, where="id {among}")
        self._sql.change_in_batches(sql, ids, BATCH_SIZE)

    def see(self, ids: Sequence[str]) -> None:
        """Note that these messages are in a worker, or have only just returned to their queue."""
        self._sql.change_in_batches(_SEE, ids, BATCH_SIZE)

    def brokers(self, ids: Sequence[str]) -> set[str]:
        """Return the addresses for which these rows were made."""
        return {broker for (broker,) in self._sql.rows(_BROKERS, among=ids) if broker}

    def revoke(self, task_ids: Sequence[str]) -> None:
        """End the waiting rows of these tasks."""
        sql = row_sql.update(MessageEvent.REVOKE, "error = ''", where=_REVOCABLE)
        self._sql.change_in_batches(sql, task_ids, BATCH_SIZE)

    def renew(self, ids: Sequence[str], *, worker: str) -> None:
        """Renew the leases of the messages that `worker` is running, or is about to."""
        self._sql.change_in_batches(_RENEW, ids, BATCH_SIZE, worker=worker)

    def hold(self, ids: Sequence[str], *, holder: str, hold_us: int) -> None:
        """Lease messages that wait in a worker. A row is rewritten once half its lease is over."""
        params = {"holder": holder, "hold_us": hold_us, "half_us": hold_us // 2}
        self._sql.change_in_batches(_HOLD, ids, BATCH_SIZE, **params)

    def end_holds(self, ids: Sequence[str], *, holder: str) -> None:
        """Shorten the leases of messages that have left a worker without a start."""
        self._sql.change_in_batches(_END_HOLD, ids, BATCH_SIZE, holder=holder)


def _refusal(*, is_discarded: bool) -> Refusal:
    return Refusal.DISCARDED if is_discarded else Refusal.SECOND_COPY


def _shorten(record: OnceRecord, *, must_succeed: bool, has_failed: bool) -> None:
    """Let the record of a `@once` task expire, now that its saved ending rules out a rerun."""
    # An operator can send a failed task again, and its message may then wait in a queue.
    extra_ms = conf.current().celery_failed_ttl_ms + row_sql.COPY_US // 1000 if has_failed else 0
    try:
        inbox.shorten([record.key], using=record.using, extra_ms=extra_ms)
    except DATABASE_ERRORS as error:
        if must_succeed and is_transient(error):
            raise  # the ending is then saved again
        logger.warning("The record of a @once task stays in database %r: %s", record.using, error)


def _rerun_reason(ending: RunEnding) -> str:
    if ending.error == LossReason.WORKER:
        return SweepReason.WORKER_DIED.value
    return SweepReason.DATABASE_AWAY.value if ending.delay_s else ""


def _end_sets(state: CeleryState | None) -> str:
    return f"{row_sql.assignments(MessageEvent.END_RUN, state)}, error = %(error)s"


def _record(source: object, columns: Mapping[str, str]) -> dict[str, object]:
    return {f"new_{name}": getattr(source, name) for name in columns}


@lru_cache(maxsize=64)
def _batch_sql(parts: tuple[str, ...], is_flushed: bool, ttl_ms: int, _failed_ttl_ms: int) -> str:
    """Return the statement for these parts: "claims", "inbox", and the states of endings."""
    inbox_update = [_SHORTEN.format(ttl_ms=ttl_ms)] if "inbox" in parts else []
    parts = tuple(part for part in parts if part != "inbox")
    may_end = f"{_MAY_END} AND NOT {IS_UNDECIDED}"  # `finish` retains their arguments
    updates = [
        _update_each(part, _CLAIM_SETS, _MAY_CLAIM, _CLAIM_COLUMNS)
        if part == "claims"
        else _update_each(part, _end_sets(CeleryState(part)), may_end, _END_COLUMNS)
        for part in parts
    ]
    updates += inbox_update
    results = " UNION ALL ".join(f"SELECT * FROM of_{part}" for part in parts)
    where = "" if is_flushed else "WHERE {unflushed}"
    return f"WITH {_LOCK_FREE_ROWS}, {', '.join(updates)} SELECT * FROM ({results}) changed {where}"


def _update_each(part: str, sets: str, where: str, columns: Mapping[str, str]) -> str:
    """Return a one-row UPDATE as a query that takes its parameters from each record of `part`."""
    for name in columns:
        sets = sets.replace(f"%({name})s", f"new_{name}")
        where = where.replace(f"%({name})s", f"new_{name}")
    typed = ", ".join(f"new_{name} {kind}" for name, kind in columns.items())
    return f"""
of_{part} AS (
    UPDATE {TABLE} SET {sets} FROM json_to_recordset(%({part})s::json) AS given ({typed})
    WHERE id = ANY (ARRAY(SELECT id FROM free)) AND {where} RETURNING new_owner, {_CLAIMED})"""
