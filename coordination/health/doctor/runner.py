"""Run the doctor's checks (probes) of all configured servers concurrently, under one deadline."""

import queue
import threading
from collections.abc import Callable, Mapping

from django.conf import settings as django_settings
from django.db import connections

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.redis.address import is_redis
from coordination.health.doctor import (
    Probe,
    broker,
    connection_budget,
    neighbours,
    transactions,
    zookeeper_rabbitmq,
)
from coordination.health.doctor import acceptors as acceptors_probe
from coordination.health.doctor import database as database_probe
from coordination.health.doctor import redis as redis_probe
from coordination.runtime import clock

ProbeFunction = Callable[[], Probe]


def probe_all(*, deadline_ms: int) -> list[Probe]:
    """Check each database, store and cache, the acceptors, the transactions and the broker.

    The results are in that order. A server that has not responded by the deadline is reported as
    unreachable. One more result follows for each store that other nodes use, and those on the
    Celery outbox.
    """
    # System checks must not load the stores.
    from coordination.health.doctor import celery_outbox

    optional: dict[str, ProbeFunction] = {}
    for alias in conf.current().stores:
        optional[f"nodes {alias}"] = _bind(neighbours.probe, alias)
    if conf.current().celery_outbox:
        optional[celery_outbox.OUTBOX] = celery_outbox.probe_coverage
    if (app := broker.app_to_probe()) is not None:
        if conf.current().celery_outbox:
            optional[celery_outbox.ROUTES] = _bind(celery_outbox.probe_routes, app)
        optional[celery_outbox.TRANSPORT] = _bind(celery_outbox.probe_transport, app)
    results: list[Probe] = []
    for probe in run_probes(_configured_probes() | optional, deadline_ms=deadline_ms):
        # A server's own probe reports its failure.
        if probe.name not in optional or (probe.answered and probe.detail):
            results += [probe, *probe.parts]
        elif probe.name == celery_outbox.OUTBOX:
            unknown = celery_outbox.unknown_coverage()
            results += [unknown, *unknown.parts]
    return results


def run_probes(functions: Mapping[str, ProbeFunction], *, deadline_ms: int) -> list[Probe]:
    """Run each server check in its own thread, and return one result for each check.

    A check that has not finished by the deadline is reported as "no response".
    """
    results: queue.SimpleQueue[tuple[str, Probe]] = queue.SimpleQueue()
    for name, function in functions.items():
        # Use daemon threads, so that a probe stuck on a frozen server cannot block the exit.
        arguments = (name, function, results)
        threading.Thread(target=_run_probe, args=arguments, name=name, daemon=True).start()
    until = clock.monotonic() + deadline_ms / 1000
    by_name: dict[str, Probe] = {}
    while len(by_name) < len(functions):
        try:
            name, probe = results.get(timeout=max(0.001, until - clock.monotonic()))
        except queue.Empty:
            break
        by_name[name] = probe
    timeout_detail = f"no response within {deadline_ms / 1000:g} s"
    return [
        by_name.get(name) or Probe(name=name, answered=False, detail=timeout_detail)
        for name in functions
    ]


def _run_probe(
    name: str, function: ProbeFunction, results: queue.SimpleQueue[tuple[str, Probe]]
) -> None:
    try:
        probe = function()
    except Exception as error:  # noqa: BLE001  any failure is the probe's result
        failure = f"{type(error).__name__}: {error}"
        probe = Probe(name=name, answered=False, detail=failure)
    # Close first: once the caller has the result, it may drop the database.
    connections.close_all()
    results.put((name, probe))


def _configured_probes() -> dict[str, ProbeFunction]:
    settings = conf.current()
    by_name: dict[str, ProbeFunction] = {}
    roles = {alias: database_probe.roles_of(alias) for alias in django_settings.DATABASES}
    needs = connection_budget.project_needs(roles)
    for alias, its_roles in roles.items():
        by_name[f"database {alias}"] = _bind(database_probe.probe, alias, its_roles, needs)
    for store in settings.stores.values():
        if is_redis(store.location):
            by_name[f"redis {store.alias}"] = _bind(redis_probe.probe, store.alias)
        elif store.backend in zookeeper_rabbitmq.CHECKS_BY_BACKEND:
            function = _bind(zookeeper_rabbitmq.probe, store.backend, store.alias)
            by_name[f"{store.backend} {store.alias}"] = function
    for alias in redis_probe.cache_aliases():
        by_name[f"cache {alias}"] = _bind(redis_probe.probe_cache, alias)
    if settings.consensus.acceptors:
        by_name["acceptors"] = acceptors_probe.probe
    coordinator = settings.transactions.using
    if coordinator in django_settings.DATABASES and database.is_postgresql(coordinator):
        by_name[transactions.NAME] = transactions.probe
    app = broker.app_to_probe()
    if app is not None:
        by_name["broker"] = _bind(broker.probe, app)
    return by_name


def _bind(probe: Callable[..., Probe], *arguments: object) -> ProbeFunction:
    return lambda: probe(*arguments)
