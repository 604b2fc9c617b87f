"""Names the PostgreSQL sessions that Concord opens for itself, for `pg_stat_activity`.

The sessions of the site's requests, tasks and consumers keep their own name, or none.

The name is not part of the login, for two reasons. It would override one that the site has given
to its role or database. And PgBouncer leaves a client's name on the server's session, where the
site's unnamed clients inherit it. Behind a pooler, the name therefore lasts for one transaction.
"""

import threading
from typing import Any, Final

from django.db.backends.signals import connection_created

from coordination.connections.django_db import patches
from coordination.connections.django_db.held_session import seems_pooled
from coordination.connections.django_db.lifecycle import is_pooled, is_separate
from coordination.connections.django_db.session_setup import run_without_begin

NAME_TRANSACTION: Final = """CASE WHEN current_setting('application_name') = ''
    THEN set_config('application_name', 'concord', true) END"""
"""An SQL expression that names the open transaction, unless the session has a name."""

# Does nothing behind a pooler, whose process ids are not those of the server.
_NAME_SESSION: Final = (
    "SELECT set_config('application_name', 'concord', false) WHERE pg_backend_pid() = {pid:d}"
)
_OWN_THREADS: Final = "concord-"
_HANDLER_THREADS: Final = "concord-consumer-"
"""How the names begin of the threads that run the site's consumers and Django's tasks."""

_is_own_process = False


def install() -> None:
    """Name each of Django's connections that Concord opens from now on."""
    connection_created.connect(_name_if_own, dispatch_uid=__name__)


def set_own_process(*, is_own: bool) -> None:
    """Say whether all connections of this process are Concord's, as those of a sweeper are."""
    global _is_own_process  # noqa: PLW0603 - a process runs one command
    _is_own_process = is_own


def _name_if_own(*, connection: Any, **_: Any) -> None:
    if connection.vendor != "postgresql" or not _is_own(connection):
        return
    raw = patches.session_of(connection)
    # The server has reported the name, so a session that has one costs no round trip.
    if raw.info.parameter_status("application_name") or seems_pooled(raw):
        return
    # Not through Django's cursor, whose statements the site's wrappers and tests count.
    with connection.wrap_database_errors:
        run_without_begin(raw, _NAME_SESSION.format(pid=raw.info.backend_pid))


def _is_own(connection: Any) -> bool:
    if _is_own_process:
        return True
    if is_pooled(connection):  # the site's requests get the same sessions
        return False
    state = patches.existing_state(connection)
    if is_separate(connection) or (state is not None and state.loan is not None):
        return True
    thread = threading.current_thread().name
    return thread.startswith(_OWN_THREADS) and not thread.startswith(_HANDLER_THREADS)
