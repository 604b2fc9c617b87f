"""Lets a statement on Concord's own connections ask for a plan that only follows indexes.

A prepared statement keeps the plan that suited an empty table until the next ANALYZE. With this
hint, an ORDER BY also chooses the index.
"""

from typing import Final

BY_INDEX: Final = "/* by index */"
"""The hint, which may stand anywhere in a statement. Other databases ignore it."""

_HINT: Final = BY_INDEX.encode()
# JIT is included because a disabled plan type has a cost that would trigger compilation.
_SETTINGS: Final = (
    "enable_seqscan",
    "enable_bitmapscan",
    "enable_sort",
    "enable_incremental_sort",
    "jit",
)


class PlannerSettings:
    """The settings of one session. They change only between statements that differ in the hint."""

    def __init__(self, *, behind_pooler: bool) -> None:
        self._is_local = behind_pooler
        self._is_hinted = False
        self._is_pending = False

    def setup_for(self, sql: bytes) -> list[str]:
        """Return the statements that must precede this one in its transaction."""
        is_hinted = _HINT in sql
        if self._is_local:
            return [_set_all(is_hinted, is_local=True)] if is_hinted else []
        if is_hinted == self._is_hinted and not self._is_pending:
            return []
        self._is_hinted = is_hinted
        self._is_pending = True
        return [_set_all(is_hinted, is_local=False)]

    def confirm(self) -> None:
        """Note that the statement has committed. An error would have undone the settings."""
        self._is_pending = False


def _set_all(is_hinted: bool, *, is_local: bool) -> str:
    value = "'off'" if is_hinted else "NULL"
    calls = (f"set_config('{name}', {value}, {is_local})" for name in _SETTINGS)
    return f"SELECT {', '.join(calls)}"
