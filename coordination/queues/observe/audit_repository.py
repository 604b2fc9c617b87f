"""SQL that loads and saves the queue auditor's position in the event feed, its state between
passes, and its verdict.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from coordination.base.observer.cursors import FEED_CURSOR, move_cursor, run_if_cursor_unchanged
from coordination.base.observer.dropped_events import count_dropped
from coordination.base.observer.guarantee_checks.comparisons import Comparison
from coordination.base.observer.guarantee_checks.queries import (
    CREATE_CURSOR,
    READ_EVIDENCE,
    READ_POSITIONS,
    flag_violated_records,
    oldest_unsequenced_query,
)
from coordination.base.observer.guarantee_checks.verdicts import save_verdict
from coordination.base.observer.guarantee_checks.violations import ViolationRow, save_violations
from coordination.base.observer.losses.reports import Loss, record_loss
from coordination.base.observer.storage.reading import read_events
from coordination.base.observer.verdict_state import VerdictState
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementResult
from coordination.connections.django_db.query_plans import with_index_lookups
from coordination.kernel.events import StoreEvent
from coordination.queues.core.events import OBJECT, queue_key
from coordination.queues.observe.checker import MessageAuditState, QueueAuditState
from coordination.queues.observe.projection import message_ids_of

VERDICT: Final = "queue_balance"
AUDIT_CURSOR: Final = "queue-audit"
FEED_POSITIONS_MAX: Final = 5_000
"""The maximum number of entries of the event feed, of any event type, that one audit pass
covers.
"""
MESSAGES_MAX: Final = 20_000
"""The maximum number of messages that one audit pass checks. An event can cover many messages and
is never split, so the pass's last event may exceed the limit.
"""

READ_IMPORT_PROGRESS: Final = """
SELECT name, seq, extract(epoch FROM clock_timestamp() - updated_at)::float8
FROM concord_cursor WHERE name LIKE 'queue:%'
"""
READ_PUBLISHED_TOTAL: Final = """
SELECT coalesce(sum((state->>'published')::bigint), 0)::bigint FROM concord_queue_watch
"""
READ_USED_QUEUES: Final = """
SELECT key FROM concord_queue_watch WHERE starts_with(key, %s)
    AND (state @? '$.totals.*.* ? (@ > 0)' OR state @? '$.depth.arrived ? (@ > 0)')
"""
READ_UNCHANGED_FOR: Final = """
SELECT key, coalesce(extract(epoch FROM clock_timestamp() - (
    SELECT event_at FROM concord_queue_record WHERE key = w.key)), 0)::float8
FROM concord_queue_watch w WHERE starts_with(key, %s) ORDER BY state->'totals'->'counted_us', key
"""
READ_QUEUE_STATES: Final = "SELECT key, state FROM concord_queue_watch WHERE key = ANY(%s::text[])"
# The LIMIT keeps PostgreSQL from turning the lookup into a join, whose order it could reverse.
_GIVEN_MESSAGES: Final = """unnest(%s::text[], %s::text[]) AS x(key, message), LATERAL (
    SELECT * FROM concord_queue_watched WHERE key = x.key AND message = x.message LIMIT 1) m"""
READ_MESSAGE_STATES: Final = f"""
SELECT m.key, m.message, m.generation, m.acked, m.attempt, m.taker, m.until_us, m.at_us
FROM {_GIVEN_MESSAGES}
"""  # noqa: S608
SAVE_QUEUE_STATES: Final = """
INSERT INTO concord_queue_watch (key, state)
SELECT key, state FROM jsonb_to_recordset(%s::jsonb) AS x(key text, state jsonb)
ON CONFLICT (key) DO UPDATE SET state = excluded.state
"""
SAVE_MESSAGE_STATES: Final = """
INSERT INTO concord_queue_watched AS m
    (key, message, generation, acked, attempt, taker, until_us, at_us)
SELECT key, message, generation, acked, attempt, taker, until_us, at_us
FROM jsonb_to_recordset(%s::jsonb) AS x(key text, message text, generation int, acked boolean,
    attempt int, taker text, until_us bigint, at_us bigint)
ON CONFLICT (key, message) DO UPDATE SET generation = excluded.generation, acked = excluded.acked,
    attempt = excluded.attempt, taker = excluded.taker, until_us = excluded.until_us,
    at_us = excluded.at_us
"""
DELETE_MESSAGE_STATES: Final = f"""
DELETE FROM concord_queue_watched WHERE id = ANY(ARRAY(SELECT m.id FROM {_GIVEN_MESSAGES}))
"""  # noqa: S608
RECORD_GAPS: Final = """
UPDATE concord_queue_record SET gap_at = clock_timestamp() WHERE key = ANY(%s::text[])
"""
# The messages that are still in the queue according to the read model.
READ_MESSAGE_IDS: Final = """
SELECT message FROM concord_message_record
WHERE key = %s AND state IN ('waiting', 'in_flight') ORDER BY id LIMIT %s
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueAuditPosition:
    """The starting point of an audit pass (the check of one batch of events).

    It says how far the auditor has read the event feed, which is the numbered sequence of all
    events. It also describes the backlog of events that have not reached the feed yet.
    """

    after: int
    feed: int
    now: datetime
    evidence: Mapping[str, Any]
    published: int
    """The total number of published messages when the queues were last counted."""
    stores: Mapping[str, tuple[int, float]]
    """The import backlog of each store whose events are copied to the event table, by alias.

    Each value is (events left to copy, seconds since the importer last read the store).
    """
    oldest_unsequenced: datetime | None
    """The time of the oldest event that the observer has not yet numbered and added to the feed."""
    dropped: int
    """How many events PostgreSQL has ever deleted before an observer had read them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueAuditResult:
    """The result of checking one batch of queue events for violations (an audit pass)."""

    until: int
    state: VerdictState
    reason: str
    checked: int
    since: datetime | None
    evidence: Mapping[str, Any]
    violations: Sequence[ViolationRow]
    losses: Sequence[Loss]
    comparisons: Sequence[Comparison]
    gaps: Sequence[str]
    """Keys of the queues for which this audit pass found that events were lost."""


class QueueAuditRepository:
    """Reads and writes the auditor's tables in the database alias `using`. Methods raise the same
    errors as `database.run`.
    """

    def __init__(self, using: str) -> None:
        self._using = using

    def position(self) -> QueueAuditPosition:
        """Return how far the auditor has read the event feed. Create its cursor row on the first
        run.
        """
        cursor, verdict, stores, unsequenced, published, dropped = database.run(
            self._using,
            Statement(READ_POSITIONS, (FEED_CURSOR, AUDIT_CURSOR)),
            Statement(READ_EVIDENCE, (VERDICT,)),
            Statement(READ_IMPORT_PROGRESS),
            oldest_unsequenced_query(OBJECT),
            Statement(READ_PUBLISHED_TOTAL),
            count_dropped(OBJECT),
        )
        if not cursor.rows:
            database.run(self._using, Statement(CREATE_CURSOR, (AUDIT_CURSOR,)))
            return self.position()
        after, feed, now = cursor.rows[0]
        evidence = verdict.rows[0][1] if verdict.rows else {}
        return QueueAuditPosition(
            after=after,
            feed=feed,
            now=now,
            evidence=database.load_json(evidence),
            published=published.rows[0][0],
            stores=_import_progress(stores),
            oldest_unsequenced=unsequenced.rows[0][0] if unsequenced.rows else None,
            dropped=dropped.rows[0][0],
        )

    def events(self, position: QueueAuditPosition) -> tuple[int, list[StoreEvent]]:
        """Read the next batch of queue events after `position`. Return the feed sequence number at
        which the batch ends, and the events.
        """
        until = max(position.after, min(position.after + FEED_POSITIONS_MAX, position.feed))
        events, messages = read_events(self._using, position.after, until, OBJECT), 0
        for index, event in enumerate(events):
            if messages > MESSAGES_MAX:
                return event.seq - 1, events[:index]
            messages += len(message_ids_of(event))
        return until, events

    def used_queues(self, store: str) -> set[str]:
        """Return the names of a store's queues that are known to have had messages."""
        prefix = queue_key(store, "")
        rows = database.rows(self._using, READ_USED_QUEUES, (prefix,))
        return {key.removeprefix(prefix) for (key,) in rows}

    def unchanged_for(self, store: str) -> dict[str, float]:
        """Return the seconds since each queue's last event, least recently counted queue first."""
        prefix = queue_key(store, "")
        _, found, _ = database.run(
            self._using, *with_index_lookups(Statement(READ_UNCHANGED_FOR, (prefix,)))
        )
        return {key.removeprefix(prefix): age_s for key, age_s in found.rows}

    def load_states(self, keys: Iterable[str]) -> dict[str, QueueAuditState]:
        """Load the auditor's saved state for each queue in `keys`.

        A queue without saved state gets an empty one. Per-message state is loaded separately, by
        `load_message_states`.
        """
        states = {key: QueueAuditState(key) for key in sorted(keys)}
        if states:
            rows = database.rows(self._using, READ_QUEUE_STATES, (list(states),))
            for key, state in rows:
                saved = database.load_json(state)
                states[key] = QueueAuditState.from_json(key, saved)
        return states

    def load_message_states(
        self, states: Mapping[str, QueueAuditState], messages: Sequence[tuple[str, str]]
    ) -> None:
        """Load the auditor's saved state of each message into `states[queue key].messages`.

        `messages` are (queue key, message id) pairs. If some of a queue's events were lost, state
        that was saved before the loss may be wrong and is not loaded.
        """
        if not messages:
            return
        keys, ids = [key for key, _ in messages], [id_ for _, id_ in messages]
        read = Statement(READ_MESSAGE_STATES, (keys, ids))
        _, found, _ = database.run(self._using, *with_index_lookups(read))
        for row in found.rows:
            key, message, generation, acked, attempt, reserved_by, until_us, at_us = row
            if generation == states[key].generation:
                states[key].messages[message] = MessageAuditState(
                    acked=acked, attempt=attempt, taker=reserved_by, until_us=until_us, at_us=at_us
                )

    def message_ids(self, key: str, *, limit: int) -> set[str]:
        """Return the ids of the messages that are still in a queue according to `MessageRecord`."""
        rows = database.rows(self._using, READ_MESSAGE_IDS, (key, limit))
        return {row[0] for row in rows}

    def save(
        self,
        position: QueueAuditPosition,
        states: Mapping[str, QueueAuditState],
        messages: Sequence[tuple[str, str]],
        result: QueueAuditResult,
    ) -> None:
        """Save the result of an audit pass, in one transaction.

        This advances the auditors' shared position in the event feed, and saves the queue and
        message states, the violations and the verdict. Raises CursorMoved if another auditor
        advanced that position first.
        """
        verdict = save_verdict(
            VERDICT,
            result.state,
            result.reason,
            comparisons=result.comparisons,
            now=position.now,
            checked=result.checked,
            since=result.since,
            evidence=result.evidence,
        )
        run_if_cursor_unchanged(
            self._using,
            move_cursor(AUDIT_CURSOR, before=position.after, after=result.until),
            *_save_queue_states(states),
            *_save_message_states(states, messages),
            *save_violations(VERDICT, result.violations),
            *([Statement(RECORD_GAPS, (list(result.gaps),))] if result.gaps else []),
            *map(record_loss, result.losses),
            verdict,
        )
        database.run(self._using, flag_violated_records("concord_queue_record", VERDICT))


def _import_progress(reply: StatementResult) -> dict[str, tuple[int, float]]:
    return {
        name.split(":", 1)[1]: (left, age_s)
        for name, left, age_s in reply.rows
        if name.count(":") == 1
    }


def _save_queue_states(states: Mapping[str, QueueAuditState]) -> list[Statement]:
    rows = [
        {"key": key, "state": queue_state.as_json()} for key, queue_state in sorted(states.items())
    ]
    return [Statement(SAVE_QUEUE_STATES, (json.dumps(rows),))] if rows else []


def _save_message_states(
    states: Mapping[str, QueueAuditState], messages: Sequence[tuple[str, str]]
) -> list[Statement]:
    rows, gone = list[dict[str, Any]](), list[tuple[str, str]]()
    for key, message in messages:
        queue_state = states[key]
        message_state = queue_state.messages.get(message)
        if message_state is None:
            gone.append((key, message))
            continue
        rows.append(
            {
                "key": key,
                "message": message,
                "generation": queue_state.generation,
                "acked": message_state.acked,
                "attempt": message_state.attempt,
                "taker": message_state.taker,
                "until_us": message_state.until_us,
                "at_us": message_state.at_us,
            }
        )
    statements = []
    if gone:
        values = [key for key, _ in gone], [message for _, message in gone]
        statements += with_index_lookups(Statement(DELETE_MESSAGE_STATES, values))
    if rows:
        statements.append(Statement(SAVE_MESSAGE_STATES, (json.dumps(rows),)))
    return statements
