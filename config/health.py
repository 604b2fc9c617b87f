"""Liveness and readiness endpoints.

``/livez`` reports that the process responds. ``/readyz`` reports that it can work: every PostgreSQL
alias is reachable and migrated, and Redis and the broker respond. Each probe has its own timeout,
so a frozen server causes a 503 instead of a hang.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing
from functools import cache, partial

from django.conf import settings
from django.db.migrations.loader import MigrationLoader
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from config import celery_app
from coordination.connections.django_db.errors import StatementError
from coordination.connections.postgresql.connection import PostgreSQLConnectionLost
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.health.probes.broker_check import BrokerConnection
from coordination.health.probes.store_pings import ping_redis
from coordination.health.server_checks import database_pool
from coordination.health.write_rejections import is_denial, is_write_rejection
from coordination.runtime import deadlines
from coordination.runtime.clock import monotonic

PROBE_TIMEOUT_S = 1.5
# How long a result is cached, so that frequent probes do not load the servers.
CACHE_S = 1.0
UNDEFINED_TABLE = "42P01"

_cached: tuple[float, dict[str, str]] = (float("-inf"), {})


@require_safe
@never_cache
def livez(request: HttpRequest) -> HttpResponse:
    """Return 200 while the process is serving requests."""
    return HttpResponse("ok\n", content_type="text/plain")


@require_safe
@never_cache
async def readyz(request: HttpRequest) -> JsonResponse:
    """Return 200, or 503 with the name and the problem of each failing server."""
    global _cached  # noqa: PLW0603 - one small cache per process
    now = monotonic()
    if now - _cached[0] > CACHE_S:
        _cached = (now, await problems())
    current = _cached[1]
    return JsonResponse({"ready": not current, "problems": current}, status=503 if current else 200)


async def problems() -> dict[str, str]:
    """Return the problem of each failing server by server name; empty when all are ready."""
    known = _known_migrations()  # slow at first, so it must not count against the timeouts
    probes: dict[str, Callable[[], None]] = {
        alias: partial(_probe_database, alias, known) for alias in settings.DATABASES
    }
    probes["redis"] = partial(_ping, partial(ping_redis, "redis"))
    if settings.BROKER == "rabbitmq":
        probes["rabbitmq"] = partial(_ping, _broker().ping)
    reasons = await asyncio.gather(*(_reason(probe) for probe in probes.values()))
    return {name: reason for name, reason in zip(probes, reasons, strict=True) if reason}


async def _reason(probe: Callable[[], None]) -> str:
    until = monotonic() + PROBE_TIMEOUT_S
    try:
        # The deadline frees the thread. The timeout covers steps without one, such as a DNS lookup.
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            await asyncio.to_thread(deadlines.run, probe, until=until)
    except TimeoutError:
        return f"no response within {PROBE_TIMEOUT_S} s"
    except _NotReadyError as error:
        return str(error)
    except CoordinationError as error:
        return type(error).__name__  # the message contains addresses and user names
    return ""


class _NotReadyError(Exception):
    """The server responds but cannot be used."""


def _ping(ping: Callable[[], None]) -> None:
    """Accept a server that is full or read-only: operators then need the dashboard most."""
    try:
        ping()
    except CoordinationError as error:
        text = f"{error} {getattr(error, 'reason', '')}"
        if is_denial(text) or not is_write_rejection(text):
            raise


def _probe_database(alias: str, known: frozenset[tuple[str, str]]) -> None:
    """Use a new connection, as each request does. An open one would hide a full server."""
    until = deadlines.cap(monotonic() + PROBE_TIMEOUT_S)
    try:
        with closing(database_pool(alias).open(until, prepares=False)) as connection:
            applied = connection.run(b"SELECT app, name FROM django_migrations", (), until)
    except (PostgreSQLConnectionLost, StatementError) as error:
        if isinstance(error, StatementError) and error.sqlstate == UNDEFINED_TABLE:
            raise _NotReadyError("not migrated") from None
        raise StoreUnavailable(str(error), store=alias) from error
    missing = known.difference(map(tuple, applied))
    if missing:
        raise _NotReadyError(f"{len(missing)} migrations not applied")


@cache
def _known_migrations() -> frozenset[tuple[str, str]]:
    return frozenset(MigrationLoader(None).graph.nodes)


@cache
def _broker() -> BrokerConnection:
    return BrokerConnection(celery_app)
