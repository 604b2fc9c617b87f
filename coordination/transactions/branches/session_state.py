"""Session settings that a participant's body may change and that Concord's statements depend on.

They are read when a branch starts and restored when its body returns. Otherwise the branch would
be prepared under the body's role, which alone could finish it; the witness or barrier row might be
out of reach; and a commit that decides the transaction might not be flushed to disk.
"""

from collections.abc import Sequence

from coordination.connections.database import Statement

COLUMNS = """current_setting('session_authorization'), current_setting('role'),
    current_setting('synchronous_commit'), current_setting('search_path')"""
"""A select list of `COUNT` values, which `restore` takes."""
COUNT = 4
RESTORE_STATEMENTS = 2
"""How many statements `restore` returns."""

# Deferred triggers belong to the body, so they run with its role and search path.
_CHECK_DEFERRED = Statement("SET CONSTRAINTS ALL IMMEDIATE")

# For the session, because a SET without LOCAL outlasts PREPARE and COMMIT. A search path that still
# includes Concord's tables is restored only for this transaction: django-tenants sets the path
# lazily and remembers that it did.
_RESTORE = """
SELECT
    CASE WHEN current_setting('session_authorization') <> %s
        THEN set_config('session_authorization', %s, false) END,
    CASE WHEN current_setting('role') <> %s THEN set_config('role', %s, false) END,
    CASE WHEN current_setting('synchronous_commit') <> %s
        THEN set_config('synchronous_commit', %s, false) END,
    CASE WHEN current_setting('search_path') <> %s
        THEN set_config('search_path', %s, to_regclass('concord_witness') IS NOT NULL) END"""


def restore(saved: Sequence[str]) -> tuple[Statement, ...]:
    """Return the statements that check deferred constraints and then restore the settings."""
    return _CHECK_DEFERRED, Statement(_RESTORE, [value for value in saved for _ in range(2)])
