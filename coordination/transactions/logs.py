"""A logging filter that adds the current transaction to a participant's log records."""

import logging

from coordination.transactions.participants.context import current


class TransactionFilter(logging.Filter):
    """Add `gid` and `branch` to every log record. Both are empty outside a participant.

    Configure it in `LOGGING["filters"]` and attach it to handlers: a filter on a logger sees only
    that logger's own records.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        """Add the current transaction's `gid` and `branch` to the log record, and return True."""
        context = current()
        for name in ("gid", "branch"):
            # Keep values that the caller passed in `extra`.
            record.__dict__.setdefault(name, getattr(context, name, ""))
        return True
