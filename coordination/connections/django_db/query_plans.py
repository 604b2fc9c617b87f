"""Keeps the plans of bulk statements independent of PostgreSQL's table statistics.

After a table has been emptied and analyzed, the planner expects one row until the next ANALYZE. It
may then compare each row of a batch with each row of the table, which takes longer than the
statement's deadline.
"""

from typing import Final

from coordination.connections.django_db.database import Statement

# JIT is included because a disabled plan type has a cost that would trigger compilation.
_SETTINGS: Final = (
    "enable_seqscan",
    "enable_bitmapscan",
    "enable_hashjoin",
    "enable_mergejoin",
    "enable_material",
    "jit",
)


def with_index_lookups(statement: Statement) -> list[Statement]:
    """Return three statements for one transaction, in which `statement` looks rows up by index.

    The first changes the planner's settings, and the last resets them. These settings do not
    determine the join order, so `statement` must use an outer join or a correlated subquery.
    """
    return [_set_all("'off'"), statement, _set_all("NULL")]


def _set_all(value: str) -> Statement:
    calls = (f"set_config('{name}', {value}, true)" for name in _SETTINGS)
    return Statement(f"SELECT {', '.join(calls)}")
