"""Find the sessions and prepared transactions whose locks keep a branch waiting.

Every attempt holds its branch's advisory lock, which identifies its session in any process. Any
role may read the locks, but only `pg_read_all_stats` shows the state and query of another role.
"""

import re
from dataclasses import dataclass

from django.utils.translation import gettext as _

from coordination.kernel import sql_lexer
from coordination.security.redaction import redact_text
from coordination.transactions.core import prepared_names

QUERY_CHARS = 300
# Takes branch gids and, for each, the holder that its last error names. It follows the waiters to
# the holders that do not wait themselves. A prepared transaction blocks as pid 0.
SQL = """
WITH RECURSIVE locks AS MATERIALIZED (SELECT * FROM pg_locks), given AS (
    SELECT * FROM unnest(%s::text[], %s::text[]) AS x(branch, holder)
), chain (branch, waiter, pid) AS (
    SELECT branch, l.pid, unnest(pg_blocking_pids(l.pid)) FROM given JOIN locks l
        ON l.locktype = 'advisory' AND l.objsubid = 1 AND l.granted
        AND (l.classid::bigint << 32 | l.objid::bigint) = hashtextextended(branch, 0)
    UNION SELECT branch, pid, unnest(pg_blocking_pids(pid)) FROM chain WHERE pid <> 0
), holders AS (
    SELECT branch, l.virtualtransaction AS holder FROM chain JOIN locks l USING (pid)
    WHERE pid NOT IN (SELECT waiter FROM chain)
    UNION SELECT branch, h.virtualtransaction FROM chain c
    JOIN locks w ON c.pid = 0 AND w.pid = c.waiter AND NOT w.granted
    JOIN locks h ON h.pid IS NULL AND h.locktype = w.locktype
        AND (w.database, w.relation, w.transactionid, w.classid, w.objid)
            IS NOT DISTINCT FROM (h.database, h.relation, h.transactionid, h.classid, h.objid)
    UNION SELECT branch, holder FROM given WHERE branch NOT IN (SELECT branch FROM chain)
)
SELECT DISTINCT branch, holder, l.pid, coalesce(x.gid, ''), coalesce(a.application_name, ''),
    coalesce(a.usename, x.owner, '')::text, coalesce(a.state, ''),
    extract(epoch FROM statement_timestamp() - coalesce(a.xact_start, x.prepared))::float8 AS age,
    CASE WHEN a.state IS NULL THEN '' ELSE a.query END
FROM holders JOIN locks l ON l.virtualtransaction = holder
LEFT JOIN pg_stat_activity a ON a.pid = l.pid
LEFT JOIN pg_prepared_xacts x ON l.pid IS NULL AND x.transaction = l.transactionid
WHERE l.pid IS NOT NULL OR x.gid IS NOT NULL ORDER BY age DESC LIMIT 10"""
NOTE_PREFIX = "Blocked by "
_NOTED = re.compile(rf"{NOTE_PREFIX}.*\[virtual transaction (-?\d+/\d+)\]")
_VALUE = re.compile(r"""(?P<name>"[\w$]*")|(?:\b[eE])?''|(?<![\w$])\d[\w.]*""")


@dataclass(frozen=True, slots=True)
class LockHolder:
    """A row of `SQL`: a session or, if `pid` is None, a prepared transaction."""

    branch_gid: str
    """The branch that waits."""
    virtual_transaction: str
    pid: int | None
    prepared_gid: str
    application: str
    user: str
    state: str
    age_s: float | None
    _query: str

    @property
    def query(self) -> str:
        """The session's latest query without its values, which may be a participant's arguments."""
        code = sql_lexer.split(self._query).code
        masked = _VALUE.sub(lambda match: match["name"] or "?", code)
        return " ".join(masked.split())[:QUERY_CHARS]

    @property
    def gid(self) -> str:
        """The distributed transaction of a prepared branch, or "" for any other holder."""
        return prepared_names.gid_of(self.prepared_gid) or ""

    @property
    def label(self) -> str:
        """The holder's name in the active language."""
        if self.pid is None:
            return _("prepared transaction {gid}").format(gid=self.prepared_gid)
        return _("session {pid} (application {application}, user {user})").format(
            pid=self.pid, application=redact_text(self.application) or "-", user=self.user or "-"
        )

    @property
    def command(self) -> str:
        """The command that leads to the release of the lock."""
        if self.pid is not None:
            return f"SELECT pg_terminate_backend({self.pid});"
        if self.gid:  # rolling it back in SQL could contradict its outcome
            return "python manage.py concord resolve"
        return "ROLLBACK PREPARED '{}';".format(self.prepared_gid.replace("'", "''"))

    @property
    def note(self) -> str:
        """The text for the error of an attempt that timed out. `noted_holder` reads it."""
        return f"{NOTE_PREFIX}{self.label} [virtual transaction {self.virtual_transaction}]"


def noted_holder(error: str) -> str:
    """Return the virtual transaction that blocked a branch's last attempt, or ""."""
    match = _NOTED.search(error)
    return match[1] if match else ""
