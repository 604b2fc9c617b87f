"""Decides which databases Concord may use in a project's test run.

A runner bans a database by replacing methods of Django's connection, which Concord's own
connections do not call. It has no ban at all while it imports the tests, in a plain
`unittest.TestCase` or after the last test, when the settings may name the real database.
"""

import sys
from collections.abc import Container, Mapping
from types import FrameType
from typing import Any, Final

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.exceptions import InvalidArgument
from coordination.runtime import isolated_run

_WRAPPERS: Final = (
    "coordination.connections.database_bans",
    "coordination.connections.isolation_patches",
    "coordination.connections.django_db.",
    "coordination.connections.psycopg_patches",
    "coordination.base.guarded_models.",
    "coordination.versions.",
    "coordination.transactions.block.",
    "coordination.runtime.patches.",
)
"""The modules through which the project's own queries pass."""


class DatabaseForbidden(InvalidArgument):
    """A test run has used a store in a database that it may not use."""


def identity(entry: Mapping[str, Any]) -> str:
    """Return the text that identifies the database of an entry of DATABASES."""
    return "|".join(str(entry.get(key) or "") for key in ("HOST", "PORT", "NAME"))


def is_real(entry: Mapping[str, Any]) -> bool:
    """Return whether this is an isolated test run, and the entry names no test database."""
    run = isolated_run.current
    if run is None or identity(entry) not in run.real_databases:
        return False
    return str(entry["TEST"]["NAME"]) != str(entry["NAME"])


def is_banned(alias: str) -> bool:
    """Return whether this is an isolated test run whose runner now bans the database."""
    allowed = None if isolated_run.current is None else _allowed_aliases()
    return allowed is not None and alias not in allowed


def check_own_connection(alias: str, *, renews_lease: bool) -> None:
    """Raise DatabaseForbidden if the runner bans the database, or if it is a real one.

    A lease, which a fixture may hold, is renewed in a test database between tests too.
    """
    if is_banned(alias) and not renews_lease:
        raise _forbidden(alias, "this test may not use it")
    _check_not_real(alias, connections.settings[alias])


def check_django_connection(connection: BaseDatabaseWrapper) -> None:
    """Raise DatabaseForbidden if Concord is about to use a real database through the connection.

    The project's own queries are left to Django. A runner that creates no test databases, such as
    one for a disposable server, may still give a test a configured database on purpose.
    """
    _check_not_real(connection.alias, connection.settings_dict)


def _check_not_real(alias: str, entry: Mapping[str, Any]) -> None:
    if not is_real(entry) or alias not in connections.settings:
        return
    if alias not in (_allowed_aliases() or ()) and _is_concords_access(sys._getframe(), alias):
        name = str(entry["NAME"])
        raise _forbidden(alias, f"it has no test database now, and {name!r} is the real one")


def _allowed_aliases() -> Container[str] | None:
    """Return the aliases that the runner allows now, or None if it restricts nothing."""
    guard: Any = BaseDatabaseWrapper.ensure_connection
    name = getattr(guard, "__name__", "")
    if name == "_blocking_wrapper":  # pytest-django
        return ()
    if name == "patched_ensure_connection":  # Django's test classes, also behind the `db` fixture
        test_class = guard.__closure__[guard.__code__.co_freevars.index("cls")].cell_contents
        aliases: Container[str] = test_class.databases
        return aliases
    return None


def _is_concords_access(frame: FrameType | None, alias: str) -> bool:
    is_concords = False
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if _was_given(module, frame, alias):
            return False
        is_concords |= module.startswith("coordination.") and not module.startswith(_WRAPPERS)
        frame = frame.f_back
    return is_concords


def _was_given(module: str, frame: FrameType, alias: str) -> bool:
    """Return whether the frame migrates or checks this database, because its caller named it."""
    if module == "django.core.management.commands.migrate":
        return bool(frame.f_locals.get("database") == alias)
    if module == "django.core.management.commands.check":
        return alias in (frame.f_locals.get("options", {}).get("databases") or ())
    return False


def _forbidden(alias: str, reason: str) -> DatabaseForbidden:
    return DatabaseForbidden(
        f"Concord cannot use the database {alias!r} in this test run: {reason}. Make the call in "
        f"a django.test.TestCase or TransactionTestCase whose `databases` include {alias!r}, or "
        f"in a test with @pytest.mark.django_db(databases=[{alias!r}]).",
        store=alias,
    )
