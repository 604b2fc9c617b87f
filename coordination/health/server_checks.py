"""Lists the checks of the servers that Concord uses.

Each check is cheap, has a deadline and reuses its connection.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial

from celery import current_app
from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import conf
from coordination.base.celery_api import application
from coordination.connections import visits
from coordination.connections.backend_settings import cache_aliases, task_entries
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.redis.address import is_redis
from coordination.health.abandoned import review
from coordination.health.causes import KEY_CHECK_ID, Cause
from coordination.health.facts import ServerUse
from coordination.health.probes import database_pings, store_pings
from coordination.health.probes.attempt_inspection import AttemptInspection
from coordination.health.probes.beat_inspection import BeatInspection
from coordination.health.probes.block_databases import BlockDatabases
from coordination.health.probes.broker_check import BrokerConnection, WaitingTaskInspection
from coordination.health.probes.celery_inspection import CeleryInspection
from coordination.health.probes.commit_inspection import CommitInspection
from coordination.health.probes.connection_trial import CONNECT_MS
from coordination.health.probes.database_inspection import (
    DatabaseInspection,
    OutboxInspection,
    PostgreSQLInspection,
)
from coordination.health.probes.ending_inspection import EndingInspection
from coordination.health.probes.follow_up_inspection import FollowUpInspection
from coordination.health.probes.inspections import DEADLINE_MS, ServerCheck
from coordination.health.probes.key_inspection import KeyInspection
from coordination.health.probes.layout_inspection import LayoutInspection
from coordination.health.probes.module_inspection import ModuleInspection
from coordination.health.probes.rejection_inspection import RejectionInspection
from coordination.health.probes.schedule_inspection import ScheduleInspection
from coordination.health.probes.shared_commit_inspection import SharedCommitInspection
from coordination.health.probes.stall_inspection import StallInspection
from coordination.health.probes.store_pings import address_of
from coordination.health.probes.visiting_probe import SharedSessionPool
from coordination.kernel.settings.values import (
    DATABASE,
    Settings,
    StoreSettings,
)
from coordination.runtime import clock
from coordination.transactions.participants.registry import project_participants
from coordination.workers.heartbeats.stores.backends import sends_heartbeats
from coordination.workers.supervisor import project
from coordination.workers.supervisor.roles import on_demand_roles

__all__ = ["DEADLINE_MS", "configured_checks", "database_pool"]


def configured_checks() -> list[ServerCheck]:
    """Return the checks of the project's databases, stores, caches and broker. Does no I/O."""
    settings = conf.current()
    checks = [
        *map(_with_trial, _database_checks(settings)),
        *_store_checks(settings),
        *_cache_checks(),
    ]
    inspections = [check.inspection for check in checks]
    databases = [each for each in inspections if isinstance(each, PostgreSQLInspection)]
    checks.append(ServerCheck(None, inspection=CommitInspection(databases)))
    of_databases = [each for each in inspections if isinstance(each, DatabaseInspection)]
    checks.append(ServerCheck(None, inspection=CeleryInspection(of_databases)))
    checks.append(ServerCheck(None, inspection=BeatInspection()))
    if len(settings.atomic_databases) > 1:
        checks.append(ServerCheck(None, inspection=SharedCommitInspection(databases)))
    if application.has_broker():
        broker = BrokerConnection(current_app._get_current_object())  # type: ignore[attr-defined]
        server = ServerUse(cause=Cause.BROKER_UNREACHABLE, address=broker.address)
        roles = on_demand_roles(project.read_facts())
        inspection = WaitingTaskInspection(roles, settings.node) if roles else None
        checks.append(
            ServerCheck(server, broker.ping, broker.close, inspection, connect=broker.connect)
        )
    if application.has_broker() or application.project_has_app():
        checks.append(ServerCheck(None, inspection=RejectionInspection()))
    if not conf.is_silenced(KEY_CHECK_ID):
        checks.append(ServerCheck(None, inspection=KeyInspection()))
    if not sends_heartbeats():
        checks.append(ServerCheck(None, inspection=StallInspection()))
        checks.append(ServerCheck(None, inspection=ModuleInspection()))
    checks.append(ServerCheck(None, inspection=AttemptInspection()))
    if connections[settings.transactions.using].vendor == "postgresql":
        pool = database_pool(settings.transactions.using)
        checks.append(ServerCheck(None, inspection=EndingInspection(pool)))
    checks += [ServerCheck(None, inspection=ScheduleInspection(alias)) for alias in task_entries()]
    if task_entries():
        checks.append(ServerCheck(None, inspection=FollowUpInspection()))
    if review.is_enabled():
        checks.append(ServerCheck(None, inspection=LayoutInspection()))
    return checks


@conf.cached
def database_pool(alias: str) -> PostgreSQLPool:
    """Return the connection pool that is used to read health data and to write incidents."""
    return PostgreSQLPool(alias, store=alias, rarely_blocks=True)


def _probe_pool(alias: str) -> PostgreSQLPool:
    if alias in visits.current().servers:
        return SharedSessionPool(alias, store=alias)
    return database_pool(alias)


def _with_trial(check: ServerCheck) -> ServerCheck:
    """Add the trial of a new connection to the check of a PostgreSQL database."""
    if check.server is None or connections[check.server.alias].vendor != "postgresql":
        return check
    return replace(check, connect=partial(_connect, database_pool(check.server.alias)))


def _connect(pool: PostgreSQLPool) -> None:
    pool.open(clock.monotonic() + CONNECT_MS / 1000, prepares=False).close()


def _is_essential(store: StoreSettings, settings: Settings) -> bool:
    named = {settings.default, settings.transactions.register, *(r.store for r in settings.routes)}
    supporting = {settings.transactions.mailbox, *settings.consensus.acceptors}
    return store.alias in named or store.alias not in supporting


def _database_checks(settings: Settings) -> Iterator[ServerCheck]:
    coordinator = settings.transactions.using
    stores = [store for store in settings.stores.values() if store.backend == DATABASE]
    acceptors = {store.using for store in stores if store.alias in settings.consensus.acceptors}
    essential = {coordinator, *(store.using for store in stores if _is_essential(store, settings))}
    essential |= {each.using for each in project_participants()}
    essential.update(settings.atomic_databases)
    unnamed = connections.settings.keys() - essential - acceptors
    blocks = BlockDatabases(unnamed, node=settings.node)
    for alias, entry in sorted(connections.settings.items()):
        if alias in unnamed:
            with suppress(ImproperlyConfigured):  # its driver is missing, so nothing uses it
                if not entry["TEST"].get("MIRROR"):
                    yield _unnamed_database_check(alias, blocks)
            continue
        vendor = connections[alias].vendor
        is_coordinator = alias == coordinator and vendor == "postgresql"
        server = ServerUse(
            cause=Cause.DATABASE_UNREACHABLE,
            alias=alias,
            address=_database_address(alias),
            is_essential=alias in essential,
            is_acceptor=alias in acceptors,
            is_coordinator=is_coordinator,
            holds_heartbeats=is_coordinator and settings.transactions.mailbox is None,
        )
        if vendor == "postgresql":
            pool = _probe_pool(alias)
            inspection = PostgreSQLInspection(alias, pool, is_used=True)
            run: Callable[[], object] = partial(database_pings.ping_postgresql, pool)
            if server.is_coordinator:
                run = database_pings.CoordinatorReader(pool, settings, inspection, blocks).read
            yield ServerCheck(server, run, pool.drop, inspection)
        elif vendor != "sqlite":
            run = partial(database_pings.ping_with_django, alias)
            yield ServerCheck(server, run, connections.close_all, OutboxInspection(alias))
        elif its_stores := [store for store in stores if store.using == alias]:
            run = partial(database_pings.ping_sqlite, alias, its_stores)
            yield ServerCheck(server, run, connections.close_all, OutboxInspection(alias))
        else:
            yield _outbox_check(alias)


def _database_address(alias: str) -> str:
    entry = connections.settings[alias]
    return f"{entry['HOST']}:{entry['PORT']}" if entry["HOST"] else ""


def _unnamed_database_check(alias: str, blocks: BlockDatabases) -> ServerCheck:
    """Return a check that inspects the outbox, and pings the database once blocks need it."""
    server = ServerUse(
        cause=Cause.DATABASE_UNREACHABLE,
        alias=alias,
        address=_database_address(alias),
        is_for_blocks=True,
    )
    run: Callable[[], object] = partial(database_pings.ping_with_django, alias)
    if connections[alias].vendor == "postgresql":
        run = partial(blocks.ping, _probe_pool(alias))
    current_use = partial(blocks.current_use, server)
    check = _outbox_check(alias, is_needed=current_use)
    return replace(check, server=server, run=run, current_use=current_use)


def _outbox_check(alias: str, *, is_needed: Callable[[], object] = lambda: False) -> ServerCheck:
    if connections[alias].vendor != "postgresql":
        return ServerCheck(None, close=connections.close_all, inspection=OutboxInspection(alias))
    pool = _probe_pool(alias)
    has_inbox = alias in project.atomic_databases()
    inspection = PostgreSQLInspection(
        alias, pool, is_used=False, has_inbox=has_inbox, is_needed=is_needed
    )
    return ServerCheck(None, close=pool.drop, inspection=inspection)


def _cache_checks() -> Iterator[ServerCheck]:
    """Yield one check for each LOCATION of Concord's caches, named after the first cache there."""
    write_back = cache_aliases("WriteBackCache")
    by_location: dict[str, str] = {}
    for alias in (*write_back, *cache_aliases()):
        location = django_settings.CACHES[alias].get("LOCATION") or ""
        by_location.setdefault(
            str(location[0] if isinstance(location, list | tuple) else location), alias
        )
    for location, alias in by_location.items():
        server = ServerUse(
            cause=Cause.CACHE_UNREACHABLE,
            alias=alias,
            address=address_of(location),
            is_essential=alias in write_back,
        )
        connect = partial(store_pings.connect_to_cache, alias)
        yield ServerCheck(server, partial(store_pings.ping_cache, alias), connect=connect)


def _store_checks(settings: Settings) -> Iterator[ServerCheck]:
    for store in settings.stores.values():
        holds_heartbeats = store.alias == settings.transactions.mailbox
        ping = (
            store_pings.ping_redis
            if is_redis(store.location)
            else store_pings.PINGS.get(store.backend)
        )
        if ping is not None:
            server = ServerUse(
                cause=Cause.STORE_UNREACHABLE,
                alias=store.alias,
                address=address_of(store.location),
                is_essential=_is_essential(store, settings),
                is_acceptor=store.alias in settings.consensus.acceptors,
                holds_heartbeats=holds_heartbeats,
            )
            run = partial(store_pings.read_heartbeats if holds_heartbeats else ping, store.alias)
            connect = partial(store_pings.connect_to_redis, store.alias)
            yield ServerCheck(server, run, connect=connect if is_redis(store.location) else None)
