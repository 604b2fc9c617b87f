"""Makes Django connect to PostgreSQL within a deadline.

psycopg's own timeout is 130 s by default, counts whole seconds for each address, and does not cover
the statements that set the session up. Django's pool has a fixed timeout, and none for its check.
"""

import select
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from functools import partial
from types import MethodType
from typing import Any

import psycopg
from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg import pq
from psycopg.conninfo import make_conninfo
from psycopg.pq import PollingStatus

from coordination.connections import psycopg_patches, tls
from coordination.connections.django_db import patches
from coordination.connections.django_db.errors import discard
from coordination.connections.django_db.lifecycle import is_pooled
from coordination.connections.django_db.polling import (
    NO_TIME_LEFT,
    StatementTimeout,
    poll_until,
    wait_until,
)
from coordination.runtime import clock, deadlines

ADDRESS_KEYS = ("host", "hostaddr", "port")
_TLS_FILE_KEYS = ("sslrootcert", "sslcert", "sslkey")
_NOT_FILES = (None, "", "system")

Host = tuple[str, ...]
"""The `(host, hostaddr, port)` of one server. The database's HOST setting may list several."""


_connecting: ContextVar[DeadlineDriver | None] = ContextVar("coordination_connect", default=None)
"""The driver of the `connect_by` call that this thread is in. Django's pool is shared by all."""


def connect_by(
    connection: Any, until: float, connect: Callable[[BaseDatabaseWrapper], None]
) -> None:
    """Run `connect(connection)` by `until`, in monotonic seconds, or the call's deadline."""
    if "Database" in vars(connection):  # an outer call has set a deadline
        connect(connection)
        return
    driver, outer = DeadlineDriver(deadlines.cap(until)), _connecting.get()
    options = connection.settings_dict["OPTIONS"]
    # Tracing libraries wrap psycopg's function, and only psycopg implements these two options.
    if (
        type(psycopg.connect) is not MethodType
        or "load_balance_hosts" in options
        or options.get("target_session_attrs") == "prefer-standby"
    ):
        driver.connection_class = psycopg
    try:
        _connecting.set(driver)
        if not is_pooled(connection):
            patches.set_driver(connection, driver)
        elif options.get("pool"):
            psycopg_patches.hook_pool(connection.pool, getconn=_take_pooled, check=_check_pooled)
        connect(connection)
    except BaseException:
        discard(connection)  # the session may be set up only in part
        raise
    finally:
        _connecting.set(outer)
        patches.restore_driver(connection)
        driver.lift_deadline()


def _take_pooled(
    pool: Any, getconn: Callable[..., psycopg.Connection[Any]], timeout: float | None = None
) -> psycopg.Connection[Any]:
    if (driver := _connecting.get()) is None:
        return getconn(timeout)
    return driver.limit(getconn(min(pool.timeout, max(0.0, driver.until - clock.monotonic()))))


def _check_pooled(check: Callable[[Any], None], raw: psycopg.Connection[Any]) -> None:
    if (driver := _connecting.get()) is None:
        check(raw)
        return
    try:
        check(driver.limit(raw))
    finally:
        driver.lift_deadline()


def one_line(error: Exception) -> str:
    """Return an error's message on one line. libpq's messages span several lines."""
    return " ".join(str(error).split()).rstrip(".") or type(error).__name__


class DeadlineDriver:
    """Stands in for the `psycopg` module in one Django connection, to connect with a deadline."""

    def __init__(self, until: float, preferred: Sequence[Host] = ()) -> None:
        self.until = until
        self._preferred = preferred
        self._limited: tuple[psycopg.Connection[Any], object] | None = None
        self.connection_class: Any = None
        """If set, its `connect` opens the connection, with a timeout in whole seconds."""
        self.hosts: tuple[Host, ...] = ()

    def __getattr__(self, name: str) -> Any:
        return getattr(psycopg, name)

    def connect(self, conninfo: str = "", **params: Any) -> psycopg.Connection[Any]:
        """Like `psycopg.connect`, with a deadline that also covers the setup statements."""
        left_s = max(deadlines.least_wait_s(), self.until - clock.monotonic())
        if left_s <= 0:
            raise StatementTimeout(NO_TIME_LEFT)
        if self.connection_class is not None:
            share_s = left_s / len(list(by_host(params)))  # psycopg's timeout is for each server
            limit_s = float(params.get("connect_timeout") or 0) or share_s
            params["connect_timeout"] = max(2, int(min(share_s, limit_s)))
            raw = self.connection_class.connect(conninfo, **params)
        else:
            raw = psycopg.Connection(self._connect_first(conninfo, params))
            raw.prepare_threshold = params.get("prepare_threshold")
            raw.cursor_factory = params.get("cursor_factory") or raw.cursor_factory
            raw.row_factory = params.get("row_factory") or raw.row_factory
            if (context := params.get("context")) is not None:
                psycopg_patches.copy_adapters(raw, context.adapters)
        return self.limit(raw)

    def limit(self, raw: psycopg.Connection[Any]) -> psycopg.Connection[Any]:
        """Apply the deadline to the statements of `raw` until `lift_deadline`, and return `raw`."""
        wait = partial(wait_until, raw, self.until)
        self._limited = raw, wait
        psycopg_patches.replace_wait(raw, wait)
        return raw

    def lift_deadline(self) -> None:
        """Undo `limit`, unless another deadline has replaced this one."""
        if self._limited is not None:
            (raw, wait), self._limited = self._limited, None
            psycopg_patches.restore_wait(raw, only_if=wait)

    def _connect_first(self, conninfo: str, params: dict[str, Any]) -> pq.abc.PGconn:
        """Connect to the first server that accepts. Each gets an equal share of the time left."""
        servers = {_host(each): each for each in by_host(params)}
        order = [host for host in self._preferred if host in servers]
        order += [host for host in servers if host not in order]
        limit_s = float(params.get("connect_timeout") or 0) or float("inf")
        failures = []
        for tried, host in enumerate(order):
            now = clock.monotonic()
            share_s = max(0.0, self.until - now) / (len(order) - tried)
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


def by_host(params: dict[str, Any]) -> Iterator[dict[str, Any]]:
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
            if not poll_until(poll, until):
                raise psycopg.OperationalError("no answer in time")
    except BaseException:
        pgconn.finish()
        raise
    pgconn.nonblocking = 1
    return pgconn
