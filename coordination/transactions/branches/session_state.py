"""Save and restore the PostgreSQL session settings that Concord's SQL depends on.

The settings are read when a branch starts and restored when the participant returns, because the
participant may have changed them. With a changed role, the branch would be prepared under that
role, and no other role could finish it. With a changed search path, Concord's tables might not be
found. With `synchronous_commit` off, a commit that decides the transaction might not be flushed to
disk.
"""

from collections.abc import Sequence

from coordination.connections.django_db.database import Statement

COLUMNS = """current_setting('session_authorization'), current_setting('role'),
    current_setting('synchronous_commit'), current_setting('search_path')"""
"""The SQL select list that reads the session settings that a participant might change.

It yields `COUNT` values. Pass them to `restore` after the participant has run.
"""
COUNT = 4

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
    """Return the SQL statements that undo a participant's changes to its session settings.

    `saved` holds the PostgreSQL settings, such as the role, from before the participant ran (see
    `COLUMNS`). The first statement checks deferred constraints, so that deferred triggers still run
    with the participant's settings.
    """
    return _CHECK_DEFERRED, Statement(_RESTORE, [value for value in saved for _ in range(2)])
