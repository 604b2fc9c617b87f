"""The statements with which callers and the sweeper publish saved messages.

On a saved row, `is_suspect` says that the message is unconfirmed: a publish may have arrived. Only
the sweeper takes such a row. Every statement that makes a row saved again clears the flag.
"""

import json
import secrets
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from coordination.celery_outbox import relay, row_sql
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.states import COPY_DAYS, ENDED, CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.row_sql import INDEXED_TABLE, LEASE_END
from coordination.connections.celery.refusals import FinalRefusal, PartlyRefused
from coordination.exceptions import OutcomeUnknown

_DUE: Final = f"""
SELECT id, COALESCE(length(payload), 0) FROM {INDEXED_TABLE}
WHERE node = %(node)s AND {row_sql.has_state(CeleryState.SAVED)}
    AND due_us > %(after_us)s AND due_us <= {{now}} AND broker {{among}}
ORDER BY due_us LIMIT %(limit)s"""
_UNSENT: Final = f"SELECT id, state, owner FROM {INDEXED_TABLE} WHERE id {{among}}"
_IS_FREE: Final = "id {among} AND (owner = '' OR due_us <= {now}) AND {unflushed}"
_IS_OWN: Final = "id {among} AND owner = %(owner)s"
_TAKE: Final = row_sql.update(
    MessageEvent.LEASE,
    f"owner = %(owner)s, due_us = {LEASE_END}",
    where=f"{_IS_FREE} AND NOT is_suspect",
)
_TAKE_DUE: Final = row_sql.update(
    MessageEvent.LEASE,
    f"owner = %(owner)s, due_us = {LEASE_END} + %(extra_us)s, broker = %(broker)s",
    where=_IS_FREE,
)
_TAKEN_COLUMNS: Final = f"""
id, task, queue, {{now}} - created_us, is_suspect,
CASE WHEN error = '{OutcomeUnknown.__name__}' THEN sends ELSE 0 END,
substr(payload, 1, %(bytes)s)"""
_READ_PAYLOAD: Final = f"""
SELECT substr(payload, %(start)s, %(bytes)s) FROM {INDEXED_TABLE} WHERE id = %(id)s"""
_POSTPONE: Final = row_sql.update(
    MessageEvent.LEASE,
    "due_us = {now} + %(delay_us)s, error = %(error)s",
    where="id {among} AND {unflushed}",
)

# These two are flushed. If a crash of the database undid one, the task could run twice.
_BEGIN_PUBLISH: Final = row_sql.update(
    MessageEvent.LEASE,
    f"is_suspect = true, owner = %(owner)s, due_us = {{greatest}}(due_us, {LEASE_END})",
    where="id {among} AND NOT is_suspect",
)
_UNCONFIRMED: Final = row_sql.update(MessageEvent.LEASE, "is_suspect = true", where="id {among}")
_CANCEL_PUBLISH: Final = row_sql.update(
    MessageEvent.LEASE, "is_suspect = false", where=f"{_IS_OWN} AND {{unflushed}}"
)
_COUNT_COPY: Final = row_sql.update(
    MessageEvent.LEASE, "is_suspect = false, sends = sends + 1", where="id {among} AND {unflushed}"
)
_HOLD: Final = row_sql.update(
    MessageEvent.HOLD_UNCONFIRMED,
    f"reason = '{SweepReason.UNCONFIRMED}', sends = sends + 1, sent_us = {{now}}, owner = ''",
    where=_IS_OWN,
)
_HOLD_REFUSED: Final = row_sql.update(
    MessageEvent.HOLD_REFUSED,
    f"reason = '{SweepReason.REFUSED}', error = %(error)s, owner = ''",
    where="id {among}",
)
_HOLD_PARTLY_REFUSED: Final = row_sql.update(
    MessageEvent.HOLD_REFUSED,
    f"""reason = '{SweepReason.PARTLY_REFUSED}', error = %(error)s, owner = '',
    sends = sends + 1, sent_us = {{now}}""",
    where="id {among}",
)


def _sent_sql(*, sent_us: str, is_unsent: str) -> str:
    """Return the record of a publish. A worker may have claimed, and even ended, the row."""
    is_ended = " OR ".join(map(row_sql.has_state, ENDED))
    return f"""
UPDATE {INDEXED_TABLE} SET
    due_us = CASE
        WHEN {is_unsent} THEN {{greatest}}(eta_us, {{now}}) + {LEASE_US}
        WHEN sends + %(copies)s > 1 AND ({is_ended}) AND payload IS NULL AND failure IS NULL
            THEN {{greatest}}(due_us, {{now}} + {COPY_DAYS * 24 * 3600 * 1_000_000})
        ELSE due_us END,
    sends = sends + %(copies)s,
    sent_us = {sent_us},
    error = CASE WHEN {is_unsent} THEN '' ELSE error END,
    is_suspect = CASE WHEN {is_unsent} THEN false ELSE is_suspect END,
    state = CASE WHEN {is_unsent} THEN {row_sql.target(MessageEvent.PUBLISH)} ELSE state END
WHERE id {{among}} AND {{unflushed}}"""


_IS_UNSENT: Final = row_sql.allows(MessageEvent.PUBLISH)
_SENT: Final = _sent_sql(sent_us="{now}", is_unsent=_IS_UNSENT)
_SENT_EARLIER: Final = _sent_sql(
    sent_us="{greatest}(sent_us, {now} - (%(ago_us)s::jsonb ->> id)::bigint)",
    is_unsent=f"{_IS_UNSENT} AND starts = 0",  # or it has run, and waits to be sent again
)


class TakenRow(NamedTuple):
    """A saved row that the sweeper has leased."""

    id: str
    task: str
    queue: str
    age_us: int
    is_unconfirmed: bool
    lost_replies: int
    """How often it was published, if the last try got no reply."""
    payload: bytes | None
    """Its first bytes, if it is large."""


class SavedMessages:
    """The saved rows of one database, for one sender. No method joins a transaction."""

    def __init__(self, using: str) -> None:
        self.using = using
        self._sql = relay.sql_for(using)
        self._owner = ""

    @property
    def is_postgresql(self) -> bool:
        """Whether the rows are in PostgreSQL."""
        return self._sql.is_postgresql

    def due(self, *, limit: int, brokers: Sequence[str], after_us: int) -> dict[str, int]:
        """Return the sizes of these brokers' saved rows whose lease has ended, by their ids."""
        rows = self._sql.rows(_DUE, among=list(brokers), after_us=after_us or -1, limit=limit)
        return {id_: int(size) for id_, size in rows}

    def untouched(self, ids: Sequence[str]) -> set[str]:
        """Return those of the ids whose rows are committed, and that no sender has taken."""
        rows = self._sql.rows(_UNSENT, among=ids)
        return {id_ for id_, state, owner in rows if state == CeleryState.SAVED and not owner}

    def take(self, ids: Sequence[str]) -> set[str]:
        """Lease those of the rows that are committed and unsent, and return their ids."""
        return self._change_as_owner(_TAKE, ids)

    def take_due(
        self, ids: Sequence[str], *, broker: str, extra_s: float, bytes_max: int
    ) -> list[TakenRow]:
        """Like `take`, also for unconfirmed rows, and for `extra_s` longer.

        The oldest comes first. But a message whose publish got no reply goes behind the others, in
        case that message itself breaks the connection.
        """
        self._owner = secrets.token_hex(16)
        rows = self._sql.change_and_read(
            _TAKE_DUE,
            _TAKEN_COLUMNS,
            where=_IS_OWN,
            among=ids,
            owner=self._owner,
            broker=broker,
            extra_us=round(extra_s * 1_000_000),
            bytes=bytes_max,
        )
        return sorted(
            (TakenRow(*row) for row in rows), key=lambda row: (row.lost_replies, -row.age_us)
        )

    def whole_payload(self, row_id: str, head: bytes | None, size: int, bytes_max: int) -> bytes:
        """Read what follows the first `bytes_max`, in parts that each meet the deadline.

        Raises ValueError if the row has ended meanwhile, because the body would be truncated.
        """
        parts = [head]
        parts += (
            self._sql.value(_READ_PAYLOAD, id=row_id, start=skipped + 1, bytes=bytes_max)
            for skipped in range(bytes_max, size, bytes_max)
        )
        payload = b"".join(bytes(part or b"") for part in parts)
        if len(payload) != size:
            raise ValueError("its payload has changed while it was read")
        return payload

    def begin_publish(self, ids: Sequence[str]) -> set[str]:
        """Mark rows as unconfirmed, and renew their lease. Return those that were not yet."""
        return self._change_as_owner(_BEGIN_PUBLISH, ids)

    def cancel_publish(self, ids: Sequence[str]) -> None:
        """Undo the last `begin_publish` for messages that have certainly not arrived."""
        self._sql.change(_CANCEL_PUBLISH, among=ids, owner=self._owner)

    def mark_unconfirmed(self, ids: Sequence[str]) -> None:
        """Record that these messages may have arrived."""
        self._sql.change(_UNCONFIRMED, among=ids)

    def count_copy(self, ids: Sequence[str]) -> None:
        """Record that these messages may have arrived, and may be sent again nevertheless."""
        self._sql.change(_COUNT_COPY, among=ids)

    def hold(self, ids: Sequence[str]) -> None:
        """Leave unconfirmed rows from the last `take_due` to an operator."""
        self._sql.change(_HOLD, among=ids, owner=self._owner)

    def hold_refused(self, row_id: str, refusal: FinalRefusal) -> None:
        """Leave a row to an operator, because its message must not be published again."""
        sql = _HOLD_PARTLY_REFUSED if isinstance(refusal, PartlyRefused) else _HOLD_REFUSED
        self._sql.change(sql, among=[row_id], error=refusal.error_name)

    def mark_sent(self, tasks: Sequence[OutgoingTask], *, copies: int = 1) -> None:
        """Record that the broker has confirmed these messages.

        If this is lost, the sweeper sends a second copy or holds the row, so it is not awaited.
        """
        if claimable := [task.id for task in tasks if task.queue]:
            self._sql.change_soon(_SENT, among=claimable, copies=copies)
        if others := [task.id for task in tasks if not task.queue]:
            changes = "sends = sends + 1, sent_us = {now}, error = ''"
            sql = row_sql.update(MessageEvent.PUBLISH_UNFOLLOWED, changes, where="id {among}")
            self._sql.change(sql, among=others)

    def mark_sent_earlier(self, ago_us: Mapping[str, int]) -> None:
        """Record a first publish of these rows, and how long ago it was. Needs PostgreSQL."""
        self._sql.change(_SENT_EARLIER, among=list(ago_us), ago_us=json.dumps(ago_us), copies=1)

    def postpone(self, ids: Sequence[str], error: Exception, *, delay_s: float) -> None:
        """Record why these rows stay unsent, and end their lease after the delay."""
        name, delay_us = type(error).__name__, round(delay_s * 1_000_000)
        self._sql.change(_POSTPONE, among=ids, error=name, delay_us=delay_us)

    def _change_as_owner(self, sql: str, ids: Sequence[str]) -> set[str]:
        self._owner = secrets.token_hex(16)
        rows = self._sql.change_and_read(sql, "id", where=_IS_OWN, among=ids, owner=self._owner)
        return {id_ for (id_,) in rows}
