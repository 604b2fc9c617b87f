"""The reasons why the databases of a block cannot share a commit, each with its fix."""

from collections.abc import Mapping

from coordination import conf
from coordination.connections import sqlstates
from coordination.connections.database_errors import sqlstate_of
from coordination.connections.django_db import database
from coordination.connections.django_db.errors import DatabaseNotSupported
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.server_advice import ENABLE_PREPARE
from coordination.transactions.block import prepare_obstacles
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.inspection import WriteStatus
from coordination.transactions.core.types import ROW_REGISTER
from coordination.transactions.participants.branch_plan import BARRIER_VENDORS

_SEQUENTIAL_HINT = (
    'For development only, COORDINATION["UNSAFE_SEQUENTIAL_COMMIT"] = True commits such databases '
    "one after the other."
)

Written = Mapping[BlockDatabase, WriteStatus]


def can_share_commit(written: Written) -> bool:
    """Return whether these databases' engines and settings allow one commit. Sends nothing."""
    return _find_obstacle(written) is None


def require_shareable(name: str, written: Written) -> None:
    """Raise NotSupportedByStore unless these databases can share the commit of the block `name`."""
    if obstacle := _find_obstacle(written):
        alias, problem = obstacle
        raise unsupported_error(name, alias, f"{problem} {_SEQUENTIAL_HINT}")
    for member, status in written.items():
        if member.has_messages and not status.can_prepare and len(written) > 1:
            raise unsupported_error(
                name,
                member.alias,
                f"database {member.alias!r} has stopped preparing transactions, so its "
                "messages would start before the other databases commit. Try again.",
            )


def unsupported_error(name: str, alias: str, problem: str) -> NotSupportedByStore:
    """Return the error for a commit that was not tried."""
    return DatabaseNotSupported(
        f"transaction {name!r} committed nothing: {problem}", name=name, store=alias
    )


def with_advice(error: Exception, alias: str) -> Exception:
    """Return a database's own error, with the fix in its message if it refused to prepare."""
    if sqlstate_of(error) == sqlstates.FEATURE_NOT_SUPPORTED:
        prepare_obstacles.reread_catalog(alias)
        message = (
            f"{error}. Nothing was committed. Set COORDINATION['NEVER_PREPARE'] = [{alias!r}], so "
            "that this database commits without PREPARE."
        )
        error.args = (message,)
    return error


def _find_obstacle(written: Written) -> tuple[str, str] | None:
    """Return the alias that prevents a shared commit, and the problem with its fix. Else None."""
    settings = conf.current().transactions
    if not database.is_postgresql(settings.using):
        return settings.using, (
            f"a commit of several databases is recorded in database {settings.using!r}, which is "
            "not PostgreSQL. Set COORDINATION['TRANSACTIONS']['USING'] to a database on "
            "PostgreSQL 15 or later."
        )
    for member, status in written.items():
        if status.foreign_table is not None:
            return member.alias, (
                f"it wrote to the foreign table {status.foreign_table} of database "
                f"{member.alias!r}, and PostgreSQL cannot prepare such a write. Add the remote "
                "database to DATABASES and to the block, or write to the table in a transaction "
                "of its own."
            )
        if member.connection.vendor not in BARRIER_VENDORS:
            return member.alias, (
                f"database {member.alias!r} is {member.connection.vendor}, and only PostgreSQL and "
                "SQLite can share a commit. Write to it from a queue's consumer, or in a "
                "transaction of its own."
            )
    unprepared = [member.alias for member, status in written.items() if not status.can_prepare]
    has_row_register = settings.register == ROW_REGISTER
    if len(unprepared) <= (1 if has_row_register else 0):
        return None
    rule = "Only one" if has_row_register else f"With the register {settings.register!r}, no"
    vendors = {member.connection.vendor for member in written if member.alias in unprepared}
    fix = ENABLE_PREPARE if "postgresql" in vendors else "Move from SQLite to PostgreSQL."
    if chosen := set(unprepared) & set(conf.current().never_prepare):
        choice = f"Remove {min(chosen)!r} from COORDINATION['NEVER_PREPARE']."
        fix = choice if len(chosen) == len(unprepared) else f"{fix} Or: {choice}"
    return unprepared[-1], (
        f"it wrote to {' and '.join(map(repr, unprepared))}, which cannot prepare a "
        f"transaction. {rule} such database may take part. {fix} Otherwise use a saga or TCC "
        "participant for a database that cannot prepare. A message or task counts as a write; "
        "within= chooses a message's database."
    )
