"""Makes a commit durable where `synchronous_commit` is off, and notices one that is not."""

from psycopg.errors import Diagnostic

MAKE_DURABLE = """
    CASE WHEN current_setting('synchronous_commit') <> 'off' THEN NULL
        WHEN set_config('synchronous_commit', NULL, true) = 'off'
        THEN set_config('synchronous_commit', 'on', true) END"""
"""An SQL expression that overrides `synchronous_commit = off` until the transaction ends.

It tries the session's default first, which may be stronger than `on`. The SQL function
`concord_make_durable` is the same expression, for the functions that migrations install.
"""


class StandbyWarning:
    """A notice handler. If a commit's wait for a standby is cancelled, PostgreSQL only warns."""

    was_sent = False

    def __call__(self, notice: Diagnostic) -> None:
        self.was_sent |= notice.source_function == "SyncRepWaitForLSN"
