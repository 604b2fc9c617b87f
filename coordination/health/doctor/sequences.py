"""Find the PostgreSQL sequences that are behind Concord's stored data.

Logical replication copies no sequences. `sqlsequencereset` does not know the order of messages,
the table behind the view `concord_event`, or the ids in packed history.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from django.apps import apps
from django.core.checks import CheckMessage, Warning  # noqa: A004

SAMPLED_MESSAGES: Final = 10_000
"""No index orders all messages, so a check reads only this many. A repair reads them all."""

_TABLES_WITHOUT_MODELS: Final = (
    "concord_event_batch",
    "concord_event_gap",
    "concord_event_row",
    "concord_packed_record",
)
_READABLE_TABLES: Final = """
SELECT name FROM unnest(%s::text[]) name WHERE has_table_privilege(to_regclass(name), 'SELECT')"""
_READABLE_SEQUENCES: Final = """
SELECT owner, sequence::regclass::text, has_sequence_privilege(sequence, 'SELECT') FROM (
    SELECT name, pg_get_serial_sequence(name, attname) FROM unnest(%s::text[]) name
    JOIN pg_attribute ON attrelid = to_regclass(name) AND attname = 'id'
    UNION ALL
    SELECT 'concord_queue_message', to_regclass('concord_queue_seq')::text
    OFFSET 0
) found (owner, sequence)
WHERE has_sequence_privilege(sequence, 'SELECT, USAGE') ORDER BY 2"""
# Events are batched almost in the order of their ids, so each object's last batches suffice.
_BATCHED_EVENT_IDS: Final = """
WITH RECURSIVE objects (object) AS (
    SELECT min(object) FROM concord_event_batch
    UNION ALL
    SELECT (SELECT min(object) FROM concord_event_batch WHERE object > o.object)
    FROM objects o WHERE o.object IS NOT NULL)
SELECT max(e.id::bigint + e.shift) FROM objects o, LATERAL (
    SELECT offsets, body FROM concord_event_batch
    WHERE object = o.object ORDER BY last_seq DESC LIMIT 3) b,
    ROWS FROM (json_array_elements_text(b.body -> 'id'), unnest(b.offsets)) e (id, shift)"""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaggingSequence:
    """A sequence that would return a number which is already in use."""

    name: str
    last_value: int
    highest_stored: int


def find_lagging(cursor: Any, *, messages_max: int | None = None) -> list[LaggingSequence]:
    """Return the lagging sequences, of those that the cursor's role may read."""
    models = apps.get_app_config("coordination").get_models()
    known = {model._meta.db_table for model in models}.union(_TABLES_WITHOUT_MODELS)
    cursor.execute(_READABLE_TABLES, [list(known)])
    tables = [table for (table,) in cursor.fetchall()]
    cursor.execute(_READABLE_SEQUENCES, [tables])
    lagging = []
    for owner, name, may_select in cursor.fetchall():
        if owner not in tables:
            continue
        uses = _highest_uses(owner, messages_max)
        highest = ", ".join(f"({query})" for table, query in uses.items() if table in tables)
        # A sequence ignores the statement's snapshot, so it is read later than the tables.
        position = _position(name, may_select=may_select)
        cursor.execute(f"SELECT ({position}), greatest(0, {highest})")
        last_value, stored = cursor.fetchone()
        if last_value < stored:
            lagging.append(LaggingSequence(name=name, last_value=last_value, highest_stored=stored))
    return lagging


def check(cursor: Any, alias: str) -> Iterator[CheckMessage]:
    """Yield one warning for all lagging sequences. An error would stop `migrate`, the repair."""
    listed = ", ".join(
        f"{sequence.name} (at {sequence.last_value}, but {sequence.highest_stored} is in use)"
        for sequence in find_lagging(cursor, messages_max=SAMPLED_MESSAGES)
    )
    if listed:
        yield Warning(
            f"Sequences in the database {alias!r} are behind its data, as after a move by logical "
            f"replication: {listed}. Calls can fail, and messages can arrive out of order.",
            hint=f"Run manage.py migrate --database={alias}, which advances them.",
            id="concord.W118",
        )


def _position(name: str, *, may_select: bool) -> str:
    if may_select:  # Only this shows where an unused sequence was restarted.
        return f"SELECT last_value - (NOT is_called)::int FROM {name}"  # noqa: S608
    return f"SELECT coalesce(pg_sequence_last_value('{name}'), 0)"


def _highest_uses(owner: str, messages_max: int | None) -> dict[str, str]:
    """Return a query for each table that stores numbers from the sequence of the table `owner`."""
    if owner == "concord_queue_message":
        limit = messages_max or "ALL"
        return {owner: f"SELECT max(seq) FROM (SELECT seq FROM {owner} LIMIT {limit}) m"}  # noqa: S608
    uses = {owner: f"SELECT max(id) FROM {owner}"}  # noqa: S608
    if owner == "concord_event_row":
        uses["concord_event_batch"] = _BATCHED_EVENT_IDS
    elif owner in ("concord_lock_grant", "concord_message_record"):
        packed = f"SELECT max(upper(ids)) - 1 FROM concord_packed_record WHERE source = '{owner}'"  # noqa: S608
        uses["concord_packed_record"] = packed
    return uses
