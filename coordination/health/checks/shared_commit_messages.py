"""The check message for each obstacle to a shared commit."""

from collections.abc import Iterable, Sequence
from typing import Final

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004

from coordination import conf
from coordination.kernel.commit_obstacles import POSTGRESQL, CommitObstacle, DatabaseFacts, Reason
from coordination.kernel.server_advice import ENABLE_PREPARE
from coordination.kernel.settings.values import DATABASE
from coordination.routers import migrate_advice

SETTING: Final = "COORDINATION['ATOMIC_DATABASES']"
DECORATOR_ID: Final = "concord.W295"
UNVERIFIED_ID: Final = "concord.W296"
_NAMES_MAX: Final = 3
_ERROR_IDS: Final = {
    Reason.AUTOCOMMIT_OFF: "concord.E290",
    Reason.MIRROR: "concord.E290",
    Reason.ENGINE: "concord.E291",
    Reason.COORDINATOR: "concord.E292",
    Reason.CANNOT_PREPARE: "concord.E292",
    Reason.MISSING_TABLES: "concord.E293",
}
_DEVELOPMENT: Final = "For development only, set COORDINATION['UNSAFE_SEQUENTIAL_COMMIT'] = True."


def for_setting(obstacle: CommitObstacle) -> CheckMessage:
    """Return the message for an obstacle among the databases in ATOMIC_DATABASES."""
    if obstacle.reason is Reason.UNVERIFIED:
        return _unverified(obstacle, SETTING)
    problem, fix = _explain(obstacle)
    return Error(
        f"The databases in {SETTING} cannot commit together: {problem}.",
        hint=fix,
        id=_ERROR_IDS[obstacle.reason],
    )


def for_decorators(obstacle: CommitObstacle, functions: Sequence[str]) -> CheckMessage:
    """Return only a warning, because a function may name a database that it never writes to."""
    source = f"@distributed_atomic on {', '.join(functions[:_NAMES_MAX])}"
    if len(functions) > _NAMES_MAX:
        source += f" and {len(functions) - _NAMES_MAX} more"
    if obstacle.reason is Reason.UNVERIFIED:
        return _unverified(obstacle, source)
    problem, fix = _explain(obstacle)
    if obstacle.reason is not Reason.AUTOCOMMIT_OFF:
        fix += " A call that writes to only one database is not affected."
    return Warning(
        f"The databases of {source} cannot commit together: {problem}.", hint=fix, id=DECORATOR_ID
    )


def for_early_commit(database: DatabaseFacts) -> CheckMessage:
    """Return the warning that the database of a plain `atomic()` cannot commit last."""
    alias = database.alias
    fixes = _fixes_to_prepare([database])
    return Warning(
        f"{alias!r} is in {SETTING} but cannot prepare a transaction, so it commits before the "
        "other databases, and not last as in Django. Its row locks then do not protect their rows "
        "from readers without that setting: a process during the deployment, a replica or another "
        "program.",
        hint=f"{' '.join(fixes)} Silence this check if no lock in {alias!r} guards another "
        "database's rows for such a reader.",
        id="concord.W298",
    )


def _unverified(obstacle: CommitObstacle, source: str) -> CheckMessage:
    problem, fix = _explain(obstacle)
    return Warning(
        f"It is unknown whether the databases of {source} can commit together: {problem}",
        hint=fix,
        id=UNVERIFIED_ID,
    )


def _explain(obstacle: CommitObstacle) -> tuple[str, str]:
    """Return the problem and its fix."""
    database = obstacle.databases[0]
    alias = database.alias
    match obstacle.reason:
        case Reason.AUTOCOMMIT_OFF:
            problem = f"AUTOCOMMIT is off for {alias!r}, so atomic() does not commit there"
            fix = f"Remove 'AUTOCOMMIT': False from DATABASES[{alias!r}]."
        case Reason.MIRROR:
            problem = (
                f"{alias!r} is a replica, because its TEST['MIRROR'] is {database.mirror_of!r}"
            )
            fix = f"Remove {alias!r} from the list. Name only databases that the project writes to."
        case Reason.ENGINE:
            problem = (
                f"the engine of {alias!r} is {database.vendor}, and only PostgreSQL and SQLite "
                "can share a commit"
            )
            fix = (
                f"Remove {alias!r} from the list, and write to it from a queue's consumer. "
                f"{_DEVELOPMENT}"
            )
        case Reason.COORDINATOR:
            problem = (
                f"the coordinator's database {alias!r}, which records each outcome, is "
                f"{database.vendor}"
            )
            fix = (
                "Name a PostgreSQL database in COORDINATION['TRANSACTIONS']['USING']. "
                f"{_DEVELOPMENT}"
            )
        case Reason.CANNOT_PREPARE:
            problem, fix = _explain_unprepared(obstacle.databases)
        case Reason.MISSING_TABLES:
            problem = f"{alias!r} lacks Concord's tables ({', '.join(database.missing_tables)})"
            fix = migrate_advice(alias)
        case Reason.UNVERIFIED:
            problem = f"{alias!r} could not be queried: {database.error}"
            fix = (
                "Repeat this check where the database is reachable. It reads "
                "max_prepared_transactions, and looks for Concord's tables."
            )
    return problem, fix


def _fixes_to_prepare(databases: Sequence[DatabaseFacts]) -> list[str]:
    fixes = []
    if chosen := [db for db in databases if db.never_prepares]:
        fixes.append(f"Remove {_aliases(chosen)} from COORDINATION['NEVER_PREPARE'].")
    if servers := [db for db in databases if db.prepared_max == 0]:
        fixes.append(f"{ENABLE_PREPARE} The setting is 0 for {_aliases(servers)}.")
    if files := [db for db in databases if db.vendor != POSTGRESQL]:
        fixes.append(f"SQLite cannot prepare, so move {_aliases(files)} to PostgreSQL.")
    return fixes


def _explain_unprepared(databases: Sequence[DatabaseFacts]) -> tuple[str, str]:
    fixes = _fixes_to_prepare(databases)
    register = conf.current().transactions.register
    if register == DATABASE:
        rule = "only one such database may take part"
        fixes.append("One of these databases may stay as it is.")
    else:
        rule = f"with the register {register!r}, no such database may take part"
        fixes.append("The default COORDINATION['TRANSACTIONS']['REGISTER'] allows one.")
    problem = f"{_aliases(databases)} cannot prepare a transaction, and {rule}"
    return problem, " ".join([*fixes, _DEVELOPMENT])


def _aliases(databases: Iterable[DatabaseFacts]) -> str:
    return " and ".join(repr(database.alias) for database in databases)
