"""Compares the connections that are in use, and those that the project needs, with the limits."""

import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from django.core.checks import CheckMessage, Warning  # noqa: A004
from django.db import DEFAULT_DB_ALIAS, connections

from coordination.connections.postgresql.connection_limits import SESSIONS_BY_LIMIT
from coordination.health.doctor.database_roles import DatabaseRole, Roles

CHECK_ID: Final = "concord.W130"
SHARE_MAX: Final = 0.8
"""The doctor warns above this fraction of a limit, where a restarted process may not connect."""

Scope = Literal["server", "database", "role"]
Needs = Mapping[str, Mapping[str, int]]
"""The connections that the project needs, by database alias and kind of process."""

_SETTINGS: Final[Mapping[Scope, str]] = {
    "server": "max_connections",
    "database": "the database's CONNECTION LIMIT",
    "role": "the role's CONNECTION LIMIT",
}
_SHARED_KEYS: Final[Mapping[Scope, tuple[str, ...]]] = {
    "server": ("HOST", "PORT"),
    "database": ("HOST", "PORT", "NAME"),
    "role": ("HOST", "PORT", "USER"),
}
"""Aliases that agree in these settings count against the same limit."""

_LIMITS: Final = f"""
SELECT scope, maximum, count(*), count(*) FILTER (
    WHERE usename <> ALL(%(roles)s::name[] || session_user)
        OR datname <> ALL(%(databases)s::name[] || current_database()))
FROM ({SESSIONS_BY_LIMIT}) AS sessions GROUP BY scope, maximum"""  # noqa: S608


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionLimit:
    """One limit on connections, and what counts against it."""

    scope: Scope
    maximum: int
    in_use: int
    foreign: int
    """The connections in use whose role or database is not the project's."""
    needs: Mapping[str, int]
    """The connections that the project's busy processes need, by kind of process."""

    @property
    def needed(self) -> int:
        """The sum of `needs`."""
        return sum(self.needs.values())

    @property
    def spare(self) -> int:
        """The connections that are left when the project is busy."""
        return self.maximum - self.foreign - self.needed


def project_needs(roles: Mapping[str, Roles]) -> Needs:
    """Estimate the needs of one `concord run` and the web server, given each database's `roles`."""
    # System checks import this module, and must not pay for loading Celery and the consumers.
    from coordination.queues.declared_consumers import declared_consumers
    from coordination.workers.supervisor import connection_needs, project, visit_plans

    facts = project.read_facts()
    consumers = [consumer.options for consumer in declared_consumers().values()]
    with_models = {DEFAULT_DB_ALIAS, *(options.atomic for options in consumers)}
    configured = os.environ.get("WEB_CONCURRENCY", "").strip()
    web_workers = int(configured) if configured.isdecimal() else 1
    plan = visit_plans.of_sweeper()
    needs = {}
    for alias, its_roles in roles.items():
        use = connection_needs.DatabaseUse(
            has_models=alias in with_models
            or bool(its_roles - {DatabaseRole.LOCKS, DatabaseRole.COORDINATOR}),
            has_store=DatabaseRole.LOCKS in its_roles,
            is_coordinator=DatabaseRole.COORDINATOR in its_roles,
            is_transient=plan.is_transient(alias),
        )
        needs[alias] = connection_needs.of_roles(facts, consumers, use)
        needs[alias][f"web at WEB_CONCURRENCY={web_workers}"] = web_workers * use.of_process(1)
    return needs


def read_limits(cursor: Any, alias: str, needs: Needs) -> list[ConnectionLimit]:
    """Return the limits that apply to a PostgreSQL alias."""
    entries = [connections.settings[other] for other in _sharing("server", alias)]
    names = {
        "roles": [entry["USER"] or "" for entry in entries],
        "databases": [str(entry["NAME"]) for entry in entries],
    }
    cursor.execute(_LIMITS, names)
    limits = []
    for scope, maximum, in_use, foreign in cursor.fetchall():
        total: Counter[str] = Counter()
        for other in _sharing(scope, alias):
            total += Counter(needs.get(other))
        limits.append(
            ConnectionLimit(
                scope=scope, maximum=maximum, in_use=in_use, foreign=foreign, needs=total
            )
        )
    return limits


def describe(limits: Sequence[ConnectionLimit]) -> str:
    """Return the use of the tightest limit, and the project's need if it is known."""
    limit = min(limits, key=lambda limit: limit.maximum - limit.in_use)
    need = f"; the project needs about {limit.needed}" if limit.needs else ""
    return f"{limit.in_use} of {limit.maximum} connections in use ({_SETTINGS[limit.scope]}{need})"


def check(alias: str, limits: Sequence[ConnectionLimit]) -> Iterator[CheckMessage]:
    """Yield a warning if the connections are running out, and one if they will under load."""
    fullest = max(limits, key=lambda limit: limit.in_use / max(1, limit.maximum))
    if fullest.in_use > SHARE_MAX * fullest.maximum:
        yield _warning(
            f"The database {alias!r} has {fullest.in_use} of {fullest.maximum} connections in "
            "use, so a restarted process may fail to connect.",
            fullest,
        )
    tightest = min(limits, key=lambda limit: limit.spare)
    if tightest.needs and tightest.spare < 0:
        parts = ", ".join(f"{kind}: {count}" for kind, count in tightest.needs.items())
        yield _warning(
            f"Under load, the project needs about {tightest.needed} connections ({parts}). The "
            f"database {alias!r} allows {tightest.maximum}, of which other roles and databases "
            f"use {tightest.foreign}.",
            tightest,
        )


def _warning(text: str, limit: ConnectionLimit) -> CheckMessage:
    hint = (
        f"Raise {_SETTINGS[limit.scope]}, lower the concurrency of consumers and workers, or "
        "connect through PgBouncer."
    )
    return Warning(text, hint=hint, id=CHECK_ID)


def _sharing(scope: Scope, alias: str) -> list[str]:
    """Return the aliases that count against the same limit as `alias`."""
    own = connections.settings[alias]
    return [
        other
        for other, entry in connections.settings.items()
        if all(str(entry[key]) == str(own[key]) for key in ("ENGINE", *_SHARED_KEYS[scope]))
    ]
