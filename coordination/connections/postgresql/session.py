"""Opens a PostgreSQL session for Concord exactly as the project opens its own, within a deadline.

The project's database backend does the connecting, so each new session gets a fresh password and
whatever `get_new_connection`, `init_connection_state` and `connection_created` set up.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from psycopg import pq

from coordination.connections import psycopg_patches
from coordination.connections.database_bans import DatabaseForbidden
from coordination.connections.django_db import lost_sessions, patches, table_format
from coordination.connections.django_db.async_connection_thread import outside_event_loop
from coordination.connections.django_db.connecting import DeadlineDriver, Host, one_line
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.connections.django_db.lifecycle import without_pool
from coordination.connections.statements import AdaptContext

# Concord's SQL needs READ COMMITTED, and its tokens and votes must survive a crash of the server.
# Behind a pooler, which reports a process id of its own, other clients would inherit a setting.
# `on` is pinned even if it is in effect already, because a reload of the server could turn it off.
CONFIGURE = f"""
SELECT pg_backend_pid() <> %(pid)s,
    CASE WHEN pg_backend_pid() = %(pid)s
        THEN set_config('default_transaction_isolation', 'read committed', false) END,
    CASE WHEN pg_backend_pid() = %(pid)s AND level IN ('off', 'on')
        THEN set_config('synchronous_commit', current_setting('synchronous_commit'), false) END,
    CASE WHEN pg_backend_pid() = %(pid)s
        THEN set_config('lock_timeout', %(lock_timeout)s, false) END,
    CASE WHEN pg_backend_pid() = %(pid)s THEN set_config('concord.is_direct', 'on', false) END
FROM (SELECT current_setting('synchronous_commit') AS level, {MAKE_DURABLE}) AS found"""  # noqa: S608
DEADLINE_MS = 2_000
"""The default deadline of a statement. The session's `lock_timeout` is set to suit it."""


class ConnectFailed(Exception):
    """No session could be opened."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PostgreSQLSession:
    """An open libpq connection in autocommit, which belongs to the caller alone."""

    pgconn: pq.abc.PGconn
    adapters: AdaptContext
    hosts: tuple[Host, ...]
    """The connected server, followed by the others in the order in which to try them."""
    prepares: bool
    """Whether statements may be prepared by name."""
    behind_pooler: bool
    """Whether the connection goes through a pooler such as PgBouncer.

    The session's settings are then unknown, so each transaction sets its own isolation level and
    makes its own commit durable.
    """


def open_session(alias: str, until: float, *, preferred: Sequence[Host] = ()) -> PostgreSQLSession:
    """Connect to the database `alias` by `until`, in monotonic seconds.

    Args:
        preferred: the order in which to try the servers, where HOST names several.

    Raises ConnectFailed, OtherFormat, or ImproperlyConfigured for invalid settings.
    """
    driver = DeadlineDriver(until, preferred)
    # Django does not connect inside an event loop, but a sync call there has chosen to block.
    with outside_event_loop(), _private_wrapper(alias, driver) as wrapper:
        try:
            wrapper.connect()
            table_format.require(wrapper)
            raw = wrapper.connection
            # Django's cursor, because django-tenants sets the search path when one is created.
            with wrapper.cursor() as cursor:
                limit = str(lost_sessions.lock_timeout_ms(DEADLINE_MS))
                cursor.execute(CONFIGURE, {"pid": raw.pgconn.backend_pid, "lock_timeout": limit})
                behind_pooler = cursor.fetchone()[0]
        except ImproperlyConfigured, DatabaseForbidden, table_format.OtherFormat:
            raise
        # the project's code, such as a token request, may raise anything
        except Exception as error:
            raise ConnectFailed(f"{one_line(error)} while connecting") from error
        adapters = AdaptContext(raw)
        adapters.connection = None  # `raw` is detached below
        # Django prepares nothing by default, because it cannot know whether there is a pooler.
        follows_project = behind_pooler or "prepare_threshold" in wrapper.settings_dict["OPTIONS"]
        session = PostgreSQLSession(
            pgconn=raw.pgconn,
            adapters=adapters,
            hosts=driver.hosts,
            prepares=raw.prepare_threshold is not None or not follows_project,
            behind_pooler=behind_pooler,
        )
        wrapper.connection = None
        # A `connection_created` receiver may have kept psycopg's connection object.
        psycopg_patches.detach_pgconn(raw)
        driver.lift_deadline()
    return session


@contextmanager
def _private_wrapper(alias: str, driver: DeadlineDriver) -> Iterator[Any]:
    """Yield a new, unpooled Django connection object that connects through `driver`.

    During the block it replaces `connections[alias]`, because receivers of `connection_created`
    often use `django.db.connection`.
    """
    wrapper: Any = without_pool(alias)
    wrapper.settings_dict["AUTOCOMMIT"] = True
    pool = connections.settings[alias]["OPTIONS"].get("pool")
    # psycopg_pool rotates passwords through a custom connection class.
    driver.connection_class = pool.get("connection_class") if isinstance(pool, dict) else None
    patches.set_driver(wrapper, driver)
    patches.skip_ensure_connection(wrapper)
    previous = [each for each in connections.all(initialized_only=True) if each.alias == alias]
    patches.set_connection(alias, wrapper)  # receivers often use `django.db.connection`
    try:
        yield wrapper
    finally:
        if previous:
            patches.set_connection(alias, previous[0])
        else:
            patches.unset_connection(alias)
        patches.restore_ensure_connection(wrapper)
        wrapper.close()
