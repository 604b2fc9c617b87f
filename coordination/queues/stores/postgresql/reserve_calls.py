"""Builds the statements that reserve messages. `functions/consuming.sql` describes the function."""

import json
import re
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final

from coordination.connections.postgresql.pool import Value

type ReserveParams = Mapping[str, Value]

_RESERVE: Final = """concord_queue_reserve(
    p_node => %(node)s, p_queue => %(queue)s, p_op => %(op)s, p_kept_ms => %(result_ttl_ms)s,
    p_count => %(count)s, p_visibility_us => %(visibility_us)s,
    p_max_attempts => %(max_attempts)s, p_dead => %(dead_letter)s, p_channel => %(channel)s,
    p_stay_us => %(waiter_ttl_us)s)"""
# A call that finds no message turns the commit's flush off, which the others' messages need. The
# window makes the last column wait for all calls.
_SEVERAL: Final = """
SELECT reserved.*, CASE WHEN bool_or(reserved.taken IS NOT NULL) OVER ()
    THEN set_config('synchronous_commit', given.durability, true) END
FROM (
    SELECT * FROM current_setting('synchronous_commit') AS durability, jsonb_to_recordset(%s)
        AS (node text, queue text, op text, result_ttl_ms bigint, count int, visibility_us bigint,
            max_attempts int, dead_letter text, channel text, waiter_ttl_us bigint, argument text)
    ORDER BY queue, op OFFSET 0) given,
    LATERAL (SELECT one.*, given.op FROM ({one}) one OFFSET 0) reserved"""


@cache
def for_one(companion: str | None) -> str:
    """Return the SQL for one queue. `companion` names the function that gives its last column."""
    result = f"{companion}(taken, %(op)s, %(argument)s::text::jsonb)" if companion else "NULL"
    lapsed = "current_setting('concord.lapsed', true)"
    return f"SELECT answer, look_us, taken, {lapsed}, {result} FROM {_RESERVE}"  # noqa: S608


def for_several(companion: str | None, calls: Sequence[ReserveParams]) -> tuple[str, list[str]]:
    """Return one statement for several calls of `for_one`. Each row also has the call's op id.

    The calls run in the order of their queues, so that two such statements cannot deadlock.
    """
    one = re.sub(r"%\((\w+)\)s", r"given.\1", for_one(companion))
    return _SEVERAL.format(one=one), [json.dumps(calls)]
