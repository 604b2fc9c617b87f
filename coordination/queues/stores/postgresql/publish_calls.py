"""Builds the statements that publish messages. `functions/publishing.sql` describes the functions.

`joined` means that the statements run in the caller's transaction. The last one returns the result.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from coordination import conf
from coordination.connections.statements import Statement
from coordination.queues.core.types import RESULT_TTL_MS, Declaration, OutgoingMessage
from coordination.queues.stores import sql_codec
from coordination.queues.stores.companions import Companion

FIRST_USE: Final = "SELECT set_config('concord.first_use', %s, true)"
"""SQL that marks an op id as new, so that `publish` does not look up a saved result for it.

Under SERIALIZABLE, that lookup would conflict with concurrent publishers. See
`concord_queue_told` in `functions/results.sql`.
"""
APPEND_ARGUMENTS: Final = """
    p_node => %(node)s, p_queue => %(queue)s, p_op => %(op)s, p_kept_ms => %(result_ttl_ms)s,
    p_wakes => %(wakes)s, p_id => %(id)s, p_headers => %(headers)s, p_body => %(body)s,
    p_priority => %(priority)s, p_data => %(event)s"""
APPEND: Final = f"concord_queue_append({APPEND_ARGUMENTS})"
BATCH_COLUMNS: Final = (
    "ids",
    "headers",
    "bodies",
    "priorities",
    "delays",
    "dues",
    "lifetimes",
    "groups",
    "dedups",
)
"""The names of the results of `sql_codec.encode_batch`."""
PUBLISH: Final = """concord_queue_publish(
    p_node => %(node)s, p_queue => %(queue)s, p_op => %(op)s, p_kept_ms => %(result_ttl_ms)s,
    p_content => %(suffix)s, p_bound => %(max_length)s, p_window_ms => %(dedup_window_ms)s,
    p_wakes => %(wakes)s, p_ids => %(ids)s, p_headers => %(headers)s, p_bodies => %(bodies)s,
    p_priorities => %(priorities)s, p_delays => %(delays)s, p_dues => %(dues)s,
    p_lasts => %(lifetimes)s, p_groups => %(groups)s, p_dedups => %(dedups)s,
    p_wait_ms => %(wait_ms)s)"""


def is_plain(batch: Sequence[OutgoingMessage]) -> bool:
    """Return whether the batch is one message without a delay, expiry, group or dedup id."""
    if len(batch) != 1:
        return False
    (message,) = batch
    is_timed = message.delay_ms or message.due_us or message.expires_ms
    return not (is_timed or message.group or message.dedup)


def append(
    message: OutgoingMessage,
    companion: Companion | None,
    *,
    node: str,
    queue: str,
    op: str,
    joined: bool,
) -> list[Statement]:
    """Publish a plain message under a random op id, to a queue without a `max_length`."""
    event: dict[str, Any] = {"op": op, "ids": [message.id]}
    if message.priority:
        event |= {"priorities": [message.priority], "dues": [0], "groups": [""]}
    params = {
        "node": node,
        "queue": queue,
        "op": op,
        "result_ttl_ms": 0 if joined else RESULT_TTL_MS,  # a joined call is never retried
        "wakes": "false" if joined else "true",
        "id": message.id,
        "headers": message.headers,
        "body": message.body,
        "priority": message.priority,
        "event": json.dumps(event),
    }
    if companion and companion.append_function:
        row = _argument(companion, body="body")
        sql = f"SELECT {companion.append_function}({APPEND_ARGUMENTS}, p_row => {row})"
        return [Statement(sql, params | {"result_ttl_ms": 0, "argument": companion.argument})]
    return [_select(APPEND, params, companion, body="body")]


def publish(  # noqa: PLR0913
    batch: Sequence[OutgoingMessage],
    companion: Companion | None,
    *,
    node: str,
    queue: Declaration,
    op: str,
    joined: bool,
    result_ttl_ms: int,
    suffix: str,
    wait_ms: int,
) -> list[Statement]:
    """Publish any batch. `suffix` is empty unless the caller has chosen the op id."""
    params = {
        "node": node,
        "queue": queue.name,
        "op": op,
        "result_ttl_ms": result_ttl_ms,
        "suffix": suffix,
        "max_length": queue.max_length,
        "dedup_window_ms": conf.current().queues.dedup_window_ms,
        "wakes": "false" if joined else "true",
        **dict(zip(BATCH_COLUMNS, sql_codec.encode_batch(batch), strict=True)),
        "wait_ms": wait_ms,
    }
    setup = [Statement(FIRST_USE, (op,))] if joined and not suffix else []
    return [*setup, _select(PUBLISH, params, companion, body="bodies")]


def _select(
    call: str, params: Mapping[str, Any], companion: Companion | None, *, body: str
) -> Statement:
    if companion is None:
        return Statement(f"SELECT {call}", params)
    sql = f"SELECT {companion.function}({call}, {_argument(companion, body=body)})"
    return Statement(sql, {**params, "argument": companion.argument})


def _argument(companion: Companion, *, body: str) -> str:
    """Return the SQL for a companion's argument. `body` names the parameter of the body."""
    if companion.body_index is None:
        return "%(argument)s"
    return f"jsonb_set(%(argument)s, '{{{companion.body_index}}}', %({body})s::text::jsonb)"
