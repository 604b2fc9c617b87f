"""Liveness and readiness endpoints.

``/livez`` reports that the process responds. ``/readyz`` reports that it can work: every PostgreSQL
alias is reachable and migrated, and Redis and the broker respond. Each probe has its own timeout,
so a frozen server causes a 503 instead of a hang.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from functools import cache, partial
from time import monotonic
from typing import Any

import psycopg
from django.conf import settings
from django.db.migrations.loader import MigrationLoader
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from coordination import registry
from coordination.connections.postgresql.session import conninfos
from coordination.connections.rabbitmq.address import address_of
from coordination.exceptions import CoordinationError

PROBE_TIMEOUT_S = 1.5
# How long a result is cached, so that frequent probes do not open many connections.
CACHE_S = 1.0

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
    probes: dict[str, Callable[[], Awaitable[None]]] = {
        alias: partial(_probe_database, alias) for alias in settings.DATABASES
    }
    probes["redis"] = _probe_redis
    if settings.BROKER == "rabbitmq":
        probes["rabbitmq"] = _probe_rabbitmq
    reasons = await asyncio.gather(*(_reason(probe) for probe in probes.values()))
    return {name: reason for name, reason in zip(probes, reasons, strict=True) if reason}


async def _reason(probe: Callable[[], Awaitable[None]]) -> str:
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            await probe()
    except TimeoutError:
        return f"no response within {PROBE_TIMEOUT_S} s"
    except (OSError, psycopg.Error, CoordinationError, _NotReadyError) as error:
        # Report only the class: client error messages contain addresses and user names.
        return str(error) if isinstance(error, _NotReadyError) else type(error).__name__
    return ""


class _NotReadyError(Exception):
    """The server responds but cannot be used."""


async def _probe_database(alias: str) -> None:
    connection = await _connect(conninfos(alias))
    try:
        rows = await (await connection.execute(_MIGRATIONS)).fetchall()
    except psycopg.errors.UndefinedTable:
        raise _NotReadyError("not migrated") from None
    finally:
        await connection.close()
    missing = _known_migrations() - set(rows)
    if missing:
        raise _NotReadyError(f"{len(missing)} migrations not applied")


async def _connect(dsns: Sequence[str]) -> psycopg.AsyncConnection:
    """Connect to the first server in HOST that accepts. After a failover, one may not respond."""
    failure: Exception = _NotReadyError("no HOST")
    for dsn in dsns:
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S / len(dsns)):
                return await psycopg.AsyncConnection.connect(dsn, autocommit=True)
        except (TimeoutError, psycopg.Error) as error:
            failure = error
    raise failure


_MIGRATIONS = "SELECT app, name FROM django_migrations"


@cache
def _known_migrations() -> frozenset[tuple[str, str]]:
    return frozenset(MigrationLoader(None).graph.nodes)


async def _probe_redis() -> None:
    client = registry.aconnection("redis")
    try:
        await client.call("PING")
    finally:
        await client.aclose()


async def _probe_rabbitmq() -> None:
    """Send the AMQP 0-9-1 header; a working broker replies with a method frame (type 1)."""
    address = address_of(settings.RABBITMQ_URL.partition(";")[0])
    tls = _tls_arguments(address.options["ssl"]) if address.tls else {}
    reader, writer = await asyncio.open_connection(address.host, address.port, **tls)
    try:
        writer.write(b"AMQP\x00\x00\x09\x01")
        if await reader.readexactly(1) != b"\x01":
            raise _NotReadyError("does not speak AMQP 0-9-1")
    except asyncio.IncompleteReadError:
        raise _NotReadyError("closed the connection") from None
    finally:
        writer.transport.abort()  # `close` would wait for the end of the TLS session


def _tls_arguments(options: dict[str, Any]) -> dict[str, Any]:
    """Translate py-amqp's TLS options into those of `asyncio.open_connection`."""
    context = ssl.create_default_context(cafile=options.get("ca_certs"))
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # accept the certificates that py-amqp does
    context.check_hostname = bool(options["server_hostname"])
    context.verify_mode = options["cert_reqs"]
    if "certfile" in options:
        context.load_cert_chain(options["certfile"], options.get("keyfile"), password="")
    return {"ssl": context, "server_hostname": options["server_hostname"]}
