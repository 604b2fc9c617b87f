"""Opens a PostgreSQL session for Concord exactly as the project opens its own, within a deadline.

The project's database backend does the connecting, so each new session gets a fresh password and
whatever `get_new_connection`, `init_connection_state` and `connection_created` set up. Only
psycopg's `connect` is replaced, because its own timeout counts whole seconds and does not cover the
setup statements.
"""

import select
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import psycopg
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from psycopg import pq
from psycopg.adapt import AdaptersMap
from psycopg.conninfo import make_conninfo
from psycopg.pq import PollingStatus

from coordination.connections import tls
from coordination.connections.django_db import patches
from coordination.connections.django_db.async_connection_thread import outside_event_loop
from coordination.connections.django_db.deadlines import wait_until
from coordination.connections.django_db.lifecycle import without_pool
from coordination.runtime import clock

ADDRESS_KEYS = ("host", "hostaddr", "port")
_TLS_FILE_KEYS = ("sslrootcert", "sslcert", "sslkey")
_NOT_FILES = (None, "", "system")

# Concord's SQL needs READ COMMITTED, and its tokens and votes must survive a crash of the server.
# Behind a pooler, which reports a process id of its own, other clients would inherit a setting.
CONFIGURE = """
SELECT pg_backend_pid() <> %(pid)s,
    CASE WHEN pg_backend_pid() = %(pid)s
        THEN set_config('default_transaction_isolation', 'read committed', false) END,
    CASE WHEN pg_backend_pid() = %(pid)s AND current_setting('synchronous_commit') = 'off'
        THEN set_config('synchronous_commit', NULL, false) END"""

Host = tuple[str, ...]
"""The `(host, hostaddr, port)` of one server. The database's HOST setting may list several."""


class ConnectFailed(Exception):
    """No session could be opened."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PostgreSQLSession:
    """An open libpq connection in autocommit, which belongs to the caller alone."""

    pgconn: pq.abc.PGconn
    hosts: tuple[Host, ...]
    """The connected server, followed by the others in the order in which to try them."""
    prepares: bool
    """Whether statements may be prepared by name."""
    behind_pooler: bool
    """Whether the connection goes through a pooler such as PgBouncer.

    The server's default isolation level is then unknown, so each transaction sets its own level.
    """


def open_session(alias: str, until: float, *, preferred: Sequence[Host] = ()) -> PostgreSQLSession:
    """Connect to the database `alias` by `until`, in monotonic seconds.

    Args:
        preferred: the order in which to try the servers, where HOST names several.

    Raises ConnectFailed, or ImproperlyConfigured for invalid settings.
    """
    driver = _DeadlineDriver(until, preferred)
    # Django does not connect inside an event loop, but a sync call there has chosen to block.
    with outside_event_loop(), _private_wrapper(alias, driver) as wrapper:
        try:
            wrapper.connect()
            raw = wrapper.connection
            # Django's cursor, because django-tenants sets the search path when one is created.
            with wrapper.cursor() as cursor:
                cursor.execute(CONFIGURE, {"pid": raw.pgconn.backend_pid})
                behind_pooler = cursor.fetchone()[0]
        except ImproperlyConfigured:
            raise
        # the project's code, such as a token request, may raise anything
        except Exception as error:
            raise ConnectFailed(f"{one_line(error)} while connecting") from error
        session = PostgreSQLSession(
            pgconn=raw.pgconn,
            hosts=driver.hosts,
            prepares=raw.prepare_threshold is not None,
            behind_pooler=behind_pooler,
        )
        wrapper.connection = None
        # A `connection_created` receiver may have kept psycopg's connection object. Detach it, so
        # that it can neither use nor close the session.
        raw.pgconn = _closed_pgconn()
        raw.__dict__.pop("wait", None)
    return session


def conninfos(alias: str) -> list[str]:
    """Return libpq's connection string for each server that the alias's HOST names."""
    params = connections[alias].get_connection_params()
    return [make_conninfo(**each) for each in _by_host(params)]


def one_line(error: Exception) -> str:
    """Return an error's message on one line. libpq's messages span several lines."""
    return " ".join(str(error).split()).rstrip(".") or type(error).__name__


@contextmanager
def _private_wrapper(alias: str, driver: "_DeadlineDriver") -> Iterator[Any]:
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
    # Test runners block `ensure_connection`, but leases are still renewed between tests.
    patches.intercept_use(wrapper, lambda: None)
    previous = [each for each in connections.all(initialized_only=True) if each.alias == alias]
    patches.set_connection(alias, wrapper)  # receivers often use `django.db.connection`
    try:
        yield wrapper
    finally:
        if previous:
            patches.set_connection(alias, previous[0])
        else:
            patches.unset_connection(alias)
        patches.restore_use(wrapper)
        wrapper.close()


class _DeadlineDriver:
    """Stands in for the `psycopg` module in one Django connection, to connect with a deadline."""

    def __init__(self, until: float, preferred: Sequence[Host]) -> None:
        self._until = until
        self._preferred = preferred
        self.connection_class: type[psycopg.Connection[Any]] | None = None
        self.hosts: tuple[Host, ...] = ()

    def __getattr__(self, name: str) -> Any:
        return getattr(psycopg, name)

    def connect(self, conninfo: str = "", **params: Any) -> psycopg.Connection[Any]:
        """Like `psycopg.connect`, with a deadline that also covers the setup statements."""
        if self.connection_class is not None:
            params["connect_timeout"] = max(2, int(self._until - clock.monotonic()))
            raw = self.connection_class.connect(conninfo, **params)
        else:
            raw = psycopg.Connection(self._connect_first(conninfo, params))
            raw.prepare_threshold = params.get("prepare_threshold")
            raw.cursor_factory = params.get("cursor_factory") or raw.cursor_factory
            raw.row_factory = params.get("row_factory") or raw.row_factory
            if (context := params.get("context")) is not None:
                raw._adapters = AdaptersMap(context.adapters)
        raw.wait = partial(wait_until, raw, self._until)  # type: ignore[method-assign]
        return raw

    def _connect_first(self, conninfo: str, params: dict[str, Any]) -> pq.abc.PGconn:
        """Connect to the first server that accepts. Each gets an equal share of the time left."""
        servers = {_host(each): each for each in _by_host(params)}
        order = [host for host in self._preferred if host in servers]
        order += [host for host in servers if host not in order]
        limit_s = float(params.get("connect_timeout") or 0) or float("inf")
        failures = []
        for tried, host in enumerate(order):
            now = clock.monotonic()
            share_s = max(0.0, self._until - now) / (len(order) - tried)
            address = make_conninfo(conninfo, **servers[host])
            try:
                pgconn = _connect(address, now + min(share_s, limit_s))
            except psycopg.Error as error:
                failures.append(error)
            else:
                self.hosts = (host, *(other for other in order if other != host))
                return pgconn
        raise psycopg.OperationalError(_describe(failures, params)) from failures[-1]


def _describe(failures: Sequence[Exception], params: dict[str, Any]) -> str:
    """Return why no server accepted the connection, with advice if TLS is the cause."""
    reason = "; ".join(map(one_line, failures))
    paths = [str(params[key]) for key in _TLS_FILE_KEYS if params.get(key) not in _NOT_FILES]
    if not paths and "certificate" not in reason:
        return reason
    # libpq skips a client certificate that does not exist, so its error does not name the file.
    problem = tls.file_problem(paths, has_password=True)
    return f"{reason} ({problem})" if problem else tls.with_advice(reason)


def _host(info: dict[str, Any]) -> Host:
    return tuple(str(info.get(key, "")) for key in ADDRESS_KEYS)


def _by_host(params: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield libpq's connection parameters for each server that HOST names.

    In a non-blocking connect, libpq itself never moves on from a server that does not respond.
    """
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    info = {key: value for key, value in params.items() if key in known and value is not None}
    lists = {key: str(info.get(key, "")).split(",") for key in ADDRESS_KEYS}
    several = {key: parts for key, parts in lists.items() if len(parts) > 1}
    if len({len(parts) for parts in several.values()}) != 1:  # libpq reports a mismatch
        yield info
        return
    for parts in zip(*several.values(), strict=True):
        yield info | dict(zip(several, parts, strict=True))


def _connect(conninfo: str, until: float) -> pq.abc.PGconn:
    # Only the lookup of a host name, by the C library, has no deadline.
    pgconn = pq.PGconn.connect_start(conninfo.encode())
    try:
        while (status := pgconn.connect_poll()) != PollingStatus.OK:
            if status not in (PollingStatus.READING, PollingStatus.WRITING):
                raise psycopg.OperationalError(pgconn.get_error_message())
            poll = select.poll()  # each step may have another socket
            reads = status == PollingStatus.READING
            poll.register(pgconn.socket, select.POLLIN if reads else select.POLLOUT)
            if not poll.poll(max(0.0, until - clock.monotonic()) * 1000):
                raise psycopg.OperationalError("no answer in time")
    except BaseException:
        pgconn.finish()
        raise
    pgconn.nonblocking = 1
    return pgconn


def _closed_pgconn() -> pq.abc.PGconn:
    pgconn = pq.PGconn.connect_start(b"=")  # invalid, so nothing is opened
    pgconn.finish()
    return pgconn
