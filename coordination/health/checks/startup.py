"""Stops the start of a project whose settings are unsafe.

Web servers and Celery workers do not stop for a system check, so these rules raise instead.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any, Final

from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured

from coordination import conf, failpoints

_REMOVED_MIDDLEWARE: Final = "coordination.caches.read_your_writes"
_PSYCOPG2_LEVELS: Final = {
    1: "READ_COMMITTED",
    2: "REPEATABLE_READ",
    3: "SERIALIZABLE",
    4: "READ_UNCOMMITTED",
}
_PSYCOPG_LEVELS: Final = {
    1: "READ_UNCOMMITTED",
    2: "READ_COMMITTED",
    3: "REPEATABLE_READ",
    4: "SERIALIZABLE",
}


def check_before_start() -> None:
    """Raise ImproperlyConfigured if the project must not start with its settings."""
    conf.check_required_keys()
    for alias, database in django_settings.DATABASES.items():
        _check_isolation_level(alias, database)
    _check_middleware()
    _check_failpoints_are_allowed()


def _check_isolation_level(alias: str, database: Mapping[str, Any]) -> None:
    """Reject a number, such as psycopg2's constants. Only PostgreSQL's backends accept one."""
    level = (database.get("OPTIONS") or {}).get("isolation_level")
    if isinstance(level, int) and not isinstance(level, Enum) and level in _PSYCOPG2_LEVELS:
        raise ImproperlyConfigured(
            f"DATABASES[{alias!r}]['OPTIONS']['isolation_level'] is the number {level}, which "
            f"means {_PSYCOPG2_LEVELS[level]} to psycopg2, but {_PSYCOPG_LEVELS[level]} to psycopg "
            "3, which Django uses once Concord is installed. Add `from psycopg import "
            "IsolationLevel`, and name the level. For the one that a constant of psycopg2 stands "
            f"for, write 'isolation_level': IsolationLevel.{_PSYCOPG2_LEVELS[level]}. A site that "
            "has already run on psycopg 3, as with an earlier release of Concord, has had "
            f"IsolationLevel.{_PSYCOPG_LEVELS[level]}."
        )


def _check_middleware() -> None:
    if _REMOVED_MIDDLEWARE in django_settings.MIDDLEWARE:
        raise ImproperlyConfigured(
            f"Remove {_REMOVED_MIDDLEWARE!r} from MIDDLEWARE. It no longer exists, because every "
            "request sees all cache writes that had finished when it began."
        )


def _check_failpoints_are_allowed() -> None:
    if failpoints.enabled() and not conf.current().failpoints:
        raise ImproperlyConfigured(
            f"{failpoints.ENVIRONMENT} is set, which enables fault injection: a file in the "
            "directory that this environment variable names could kill this process. Unset it or, "
            "in tests only, set COORDINATION['FAILPOINTS'] = True."
        )
