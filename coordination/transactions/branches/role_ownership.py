"""Finish prepared branches that belong to a different PostgreSQL role.

PostgreSQL lets only the role that prepared a transaction, or a superuser, finish it. Membership in
that role is not enough: the session has to switch to it first.
"""

from dataclasses import dataclass

from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementBatch
from coordination.connections.django_db.errors import discard
from coordination.connections.postgresql.pooler_detection import is_transaction_pooler
from coordination.transactions.errors import StepFailed

FOREIGN = """
SELECT gid, owner::text, session_user::text, current_setting('role'),
    pg_has_role(session_user, owner, CASE
        WHEN current_setting('server_version_num')::int >= 160000 THEN 'SET' ELSE 'MEMBER' END)
FROM pg_prepared_xacts
WHERE database = current_database() AND starts_with(gid, %s) AND owner <> current_user
    AND NOT current_setting('is_superuser')::bool
ORDER BY prepared"""
SET_ROLE = "SELECT set_config('role', %s, false)"


@dataclass(frozen=True, slots=True)
class ForeignBranch:
    """A prepared branch owned by another PostgreSQL role: one row of the `FOREIGN` query."""

    branch_gid: str
    owner: str
    login: str
    role: str
    """The role that this process's database session uses now (PostgreSQL's `role` setting).

    The session switches back to this role after it has finished the branch as `owner`.
    """
    may_switch: bool


def foreign_branches(using: str, prefix: str) -> list[ForeignBranch]:
    """Return the transaction branches that other PostgreSQL roles have prepared in `using`.

    Only branches whose id starts with `prefix` are included.
    """
    rows = database.rows(using, FOREIGN, (prefix,))
    return [ForeignBranch(*row) for row in rows]


def why_unfinishable(using: str, branch: ForeignBranch) -> str | None:
    """Explain why this process cannot finish a branch that another PostgreSQL role prepared.

    The text includes the fix. Return None if this process can commit or roll back the branch.
    """
    prepared = f"branch {branch.branch_gid} in {using!r} was prepared by the role {branch.owner!r}"
    same_role = "give all processes one role, with assume_role in the database's OPTIONS"
    if not branch.may_switch:
        return (
            f"{prepared}, and the user {branch.login!r} may not switch to that role to finish it: "
            f'run GRANT "{branch.owner}" TO "{branch.login}", or {same_role}'
        )
    if is_transaction_pooler(using):
        return (
            f"{prepared}, and switching to that role is unsafe behind a pool in transaction mode: "
            f"connect the sweeper directly to PostgreSQL, or {same_role}"
        )
    return None


def finish_as_owner(using: str, branch_gid: str, finish: Statement) -> StatementBatch:
    """Run COMMIT PREPARED or ROLLBACK PREPARED under the role that prepared the branch.

    Raises StepFailed if this process cannot switch to that role.
    """
    matches = [
        branch for branch in foreign_branches(using, branch_gid) if branch.branch_gid == branch_gid
    ]
    if not matches:  # another process has finished it
        return database.wait_for(database.start(using, finish))
    branch = matches[0]
    if (reason := why_unfinishable(using, branch)) is not None:
        raise StepFailed(reason)
    try:
        # These commands cannot run inside a transaction, so SET LOCAL is not an option.
        database.run(using, Statement(SET_ROLE, (branch.owner,)))
        return database.wait_for(database.start(using, finish))
    finally:
        _switch_back(using, branch.role)


def _switch_back(using: str, role: str) -> None:
    try:
        database.run(using, Statement(SET_ROLE, (role,)))
    except BaseException:
        discard(connections[using])
        raise
