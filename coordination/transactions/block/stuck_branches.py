"""Lets a statement run beside a commit that cannot be finished, unless it reads its tables.

The locks show which tables the prepared branch has written, and which the statement has used, even
through a view or a function.
"""

from collections.abc import Callable, Sequence
from typing import Any

from coordination.transactions.block.prepared_branches import OtherBranch, run

# A prepared transaction's locks have no pid. No reader misses messages or Concord's records.
_WRITTEN = """
WITH locks AS MATERIALIZED (SELECT * FROM pg_locks)
SELECT DISTINCT x.gid FROM pg_prepared_xacts x
JOIN locks own ON own.transactionid = x.transaction AND own.pid IS NULL
JOIN locks written ON written.virtualtransaction = own.virtualtransaction AND written.pid IS NULL
    AND written.mode NOT IN ('AccessShareLock', 'RowShareLock')
JOIN pg_class c ON c.oid = written.relation AND c.relkind IN ('r', 'p', 'm')
    AND c.relname !~ '^concord_(commit|witness|barrier|queue|task|outbox|celery|event)'
WHERE x.gid IN ({names}) AND {condition}"""
_IS_USED = """EXISTS (SELECT FROM locks used WHERE used.pid = pg_backend_pid()
    AND used.relation = c.oid
    AND ({may_update} OR used.mode IN ('AccessShareLock', 'RowShareLock')))"""
_SAVEPOINT = "concord_stuck"


class StatementGuard:
    """One of Django's `execute_wrappers`, for a single statement."""

    def __init__(
        self, branches: Sequence[OtherBranch], wait: Callable[[list[OtherBranch]], None]
    ) -> None:
        """`wait` returns once the branches that it gets are finished, or raises an error."""
        self._branches = branches
        self._wait = wait

    def __call__(
        self, execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Any
    ) -> Any:
        connection = context["connection"]
        connection.execute_wrappers.remove(self)
        if many:
            params = list(params)
        pending = list(self._branches)
        while pending:
            run(connection, f"SAVEPOINT {_SAVEPOINT}")
            result = execute(sql, params, many, context)
            needed = _used_by(connection, pending, sql)
            if not needed:
                run(connection, f"RELEASE {_SAVEPOINT}")
                return result
            run(connection, f"ROLLBACK TO {_SAVEPOINT}; RELEASE {_SAVEPOINT}")
            self._wait(needed)
            pending = [branch for branch in pending if branch not in needed]
        return execute(sql, params, many, context)


def with_concords_rows(connection: Any, branches: Sequence[OtherBranch]) -> list[OtherBranch]:
    """Return the branches whose rows a call of Concord's could miss, as that of a counter."""
    return _having_written(connection, branches, "starts_with(c.relname, 'concord_')")


def _used_by(connection: Any, branches: Sequence[OtherBranch], sql: str) -> list[OtherBranch]:
    may_update = not sql.startswith(("SELECT", "INSERT"))
    return _having_written(connection, branches, _IS_USED.format(may_update=may_update))


def _having_written(
    connection: Any, branches: Sequence[OtherBranch], condition: str
) -> list[OtherBranch]:
    names = ",".join(f"'{branch.name}'" for branch in branches)
    (rows,) = run(connection, _WRITTEN.format(names=names, condition=condition))
    return [branch for branch in branches if (branch.name,) in rows]
