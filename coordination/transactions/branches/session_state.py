"""Save and restore the PostgreSQL session settings that Concord's SQL depends on.

The settings are read when a branch starts and restored when the participant returns, because the
participant may have changed them. With a changed role, the branch would be prepared under that
role, and no other role could finish it. With a changed search path, Concord's tables might not be
found. With a weaker `synchronous_commit`, a crash or a failover could lose the branch's commit.
"""

from collections.abc import Sequence

from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.durability import MAKE_DURABLE

COLUMNS = """current_setting('session_authorization'), current_setting('role'),
    current_setting('synchronous_commit'), current_setting('search_path')"""
"""The SQL select list that reads the session settings that a participant might change.

It yields `COUNT` values. Pass them to `restore` after the participant has run.
"""
COUNT = 4

DURABLE_FROM_START = f"""(
    SELECT set_config('concord.found_commit', current_setting('synchronous_commit'), true),
        {MAKE_DURABLE}) AS durable"""
"""The FROM item with which a query of `COLUMNS` first makes its transaction durable.

It is for transactions that commit without `concord_seal`. It remembers the session's own setting
for `restore`.
"""

# Deferred triggers belong to the body, so they run with its role and search path.
_CHECK_DEFERRED = Statement("SET CONSTRAINTS ALL IMMEDIATE")

_LEVELS = "'{off,local,remote_write,on,remote_apply}'::text[]"

# For the session, because a SET without LOCAL outlasts PREPARE and COMMIT. A search path that still
# includes Concord's tables is restored only for this transaction: django-tenants sets the path
# lazily and remembers that it did. The branch itself commits with the stronger synchronous_commit.
_RESTORE = f"""
SELECT
    CASE WHEN current_setting('session_authorization') <> saved.login
        THEN set_config('session_authorization', saved.login, false) END,
    CASE WHEN current_setting('role') <> saved.role THEN set_config('role', saved.role, false) END,
    CASE WHEN chosen <> saved.level THEN set_config('synchronous_commit',
        coalesce(nullif(current_setting('concord.found_commit', true), ''), saved.level), false)
        END,
    CASE WHEN chosen <> saved.level THEN set_config('synchronous_commit', ({_LEVELS})[greatest(
        array_position({_LEVELS}, chosen), array_position({_LEVELS}, saved.level))], true) END,
    CASE WHEN current_setting('search_path') <> saved.path
        THEN set_config('search_path', saved.path, to_regclass('concord_witness') IS NOT NULL) END
FROM current_setting('synchronous_commit') AS chosen,
    (SELECT %s::text, %s::text, %s::text, %s::text) AS saved (login, role, level, path)"""  # noqa: S608


def restore(saved: Sequence[str]) -> tuple[Statement, ...]:
    """Return the SQL statements that undo a participant's changes to its session settings.

    `saved` holds the PostgreSQL settings, such as the role, from before the participant ran (see
    `COLUMNS`). The first statement checks deferred constraints, so that deferred triggers still run
    with the participant's settings.
    """
    return _CHECK_DEFERRED, Statement(_RESTORE, saved)
