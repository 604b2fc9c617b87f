"""Notice that a participant sends NOTIFY, so that its branch is not rolled back as read-only.

PostgreSQL assigns no transaction id for a notification, and SQL cannot see a pending one. Only the
text of the participant's statements shows it. A match merely makes the branch count as written:
PostgreSQL then refuses to prepare it if a notification is really pending.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections import sqlstates
from coordination.connections.django_db.database import Statement, StatementError
from coordination.connections.django_db.stray_writes import sql_text

MARK_AS_WRITTEN = Statement("SELECT pg_current_xact_id()")

_NOTIFY = re.compile(r'\bnotify\s+["\w]|\bpg_notify"?\s*\(')
_HINT = " (send NOTIFY from transaction.on_commit() or a task of ctx.after_commit() instead)"


class NotifyDetector:
    """Notes whether a statement may have sent a notification."""

    def __init__(self) -> None:
        self.has_matched = False

    @contextmanager
    def installed(self, connection: BaseDatabaseWrapper) -> Iterator[None]:
        """Read the connection's statements during the block."""
        # `execute_wrapper()` would remove the last wrapper, which the participant may have added.
        connection.execute_wrappers.append(self._execute)
        try:
            yield
        finally:
            connection.execute_wrappers.remove(self._execute)

    def _execute(self, execute: Callable[..., Any], sql: Any, *args: Any) -> Any:
        text = sql_text(sql, args[-1]["connection"]).lower()
        if "notify" in text and _NOTIFY.search(text):
            self.has_matched = True
        return execute(sql, *args)

    def hint(self, error: Exception) -> str:
        """Return the fix if `error` is the refusal to prepare a notification, or else ""."""
        is_refusal = (
            isinstance(error, StatementError) and error.sqlstate == sqlstates.FEATURE_NOT_SUPPORTED
        )
        return _HINT if is_refusal and self.has_matched else ""
