"""System checks of a project's configuration, each with a stable id and a remedy.

``concord.E0xx`` and ``W0xx`` read settings only. ``concord.E1xx`` and ``W1xx`` ask the servers, so
they run only when databases are named (``manage.py check --database default``) and in
``manage.py concord doctor``.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import update_wrapper
from typing import Any

from django.apps import apps
from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Tags, Warning, register  # noqa: A004
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import conf, failpoints, registry
from coordination.connections.redis import RedisStore
from coordination.connections.redis_address import identity_of, is_redis, listed
from coordination.connections.redis_django import locations_of
from coordination.connections.sqlite import require_supported_version
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel.nearest import unknown_message
from coordination.kernel.settings import DATABASE, Settings
from coordination.probes import acceptors as acceptors_probe
from coordination.probes import broker
from coordination.probes import database as database_probe
from coordination.probes import redis as redis_probe

TAG = "concord"
OP_ID_TTL_MS_MIN = 86_400_000
_POSTGRESQL, _SQLITE = "postgresql", "sqlite"

Check = Callable[[Settings], Iterator[CheckMessage]]


def _concord(check: Check) -> Callable[..., list[CheckMessage]]:
    """Give a check the parsed settings; without valid ones only E001 speaks."""

    def run(app_configs: object, **_: Any) -> list[CheckMessage]:
        try:
            settings = conf.current()
        except ImproperlyConfigured:
            return []
        return list(check(settings))

    update_wrapper(run, check)
    # Django asks for **kwargs in the signature, and inspect would look at the check's own.
    vars(run).pop("__wrapped__")
    return run


@register(TAG)
def check_settings(app_configs: object, **_: Any) -> list[CheckMessage]:
    """COORDINATION is valid (E001) and names this service (W001)."""
    try:
        conf.current()
    except ImproperlyConfigured as fault:
        return [Error(str(fault), id="concord.E001")]
    if "NODE" in getattr(django_settings, "COORDINATION", {}):
        return []
    return [
        Warning(
            "COORDINATION['NODE'] is not set.",
            hint="Name this service: two services of one name would take each other's messages.",
            id="concord.W001",
        )
    ]


@register(TAG)
@_concord
def check_coordinator(settings: Settings) -> Iterator[CheckMessage]:
    """The coordinator's tables, if they are wanted, are in a PostgreSQL that commits by itself."""
    alias = settings.transactions.using
    where = "COORDINATION['TRANSACTIONS']['USING']"
    if alias not in django_settings.DATABASES:
        message = unknown_message("database", alias, django_settings.DATABASES)
        yield Error(f"{where}: {message}", id="concord.E002")
        return
    if not _coordinates(settings):
        return
    if vendor_of(alias) != _POSTGRESQL:
        yield Error(
            f"{where} is {alias!r}, a {vendor_of(alias)} database.",
            hint="Transactions and the dashboard need PostgreSQL 15 or later: name such an alias.",
            id="concord.E003",
        )
    yield from _transaction_free(alias, f"the coordinator's database {alias!r}")


@register(TAG)
@_concord
def check_participants(settings: Settings) -> Iterator[CheckMessage]:
    """Each registered participant's alias exists and can do what its mode needs."""
    for alias, participants in sorted(database_probe.participants_by_alias().items()):
        names = ", ".join(sorted(one.name for one in participants))
        if alias not in django_settings.DATABASES:
            message = unknown_message("database", alias, django_settings.DATABASES)
            yield Error(f"Participants {names}: {message}", id="concord.E006")
            continue
        yield from _check_modes(alias, participants)
        if alias != settings.transactions.using:
            yield from _transaction_free(alias, f"the participants' database {alias!r}")


def _check_modes(alias: str, participants: Iterable[Any]) -> Iterator[CheckMessage]:
    from coordination.transactions.plan import VENDORS, remedy

    vendor, unusable = vendor_of(alias), dict[str, list[str]]()
    for one in participants:
        if vendor not in VENDORS[one.mode]:
            unusable.setdefault(one.mode, []).append(one.name)
    for mode, names in sorted(unusable.items()):
        yield Error(
            f"Participants {', '.join(sorted(names))} are mode {str(mode)!r} on {alias!r}, a "
            f"{vendor} database.",
            hint=remedy(vendor),
            id="concord.E007",
        )


@register(TAG)
@_concord
def check_last_resources(settings: Settings) -> Iterator[CheckMessage]:
    """What decides by its own commit is not beside a register that is to decide (W008)."""
    where = settings.transactions.register
    alone = [
        one.name
        for participants in database_probe.participants_by_alias().values()
        for one in participants
        if one.mode == "saga" and one.cancel is None
    ]
    if alone and where != DATABASE:
        yield Warning(
            f"Participants {', '.join(sorted(alone))} decide by their own commit, and "
            f"COORDINATION['TRANSACTIONS']['REGISTER'] is {where!r}.",
            hint="Enlist them in transactions with register='database', or as the pivot of a saga.",
            id="concord.W008",
        )


@register(TAG)
@_concord
def check_database_stores(settings: Settings) -> Iterator[CheckMessage]:
    """Each database store is in an alias that can keep locks."""
    for store in settings.stores.values():
        if store.backend != DATABASE:
            continue
        where = f"COORDINATION['STORES'][{store.alias!r}]['USING']"
        if store.using not in django_settings.DATABASES:
            message = unknown_message("database", store.using, django_settings.DATABASES)
            yield Error(f"{where}: {message}", id="concord.E015")
        elif (vendor := vendor_of(store.using)) not in (_POSTGRESQL, _SQLITE):
            yield Error(
                f"{where} is {store.using!r}, a {vendor} database.",
                hint="Database stores need PostgreSQL 15 or later, or SQLite. With another "
                "database, list only Redis, ZooKeeper or RabbitMQ in COORDINATION['STORES'].",
                id="concord.E016",
            )
        elif vendor == _SQLITE:
            try:
                registry.sidecar_path(store)
            except NotSupportedByStore as error:
                yield Error(str(error), id="concord.E017")
            try:
                require_supported_version(store.alias)
            except NotSupportedByStore as error:
                # Not an error: a project that uses only caches or guarded models still works.
                yield Warning(str(error), id="concord.W161")


@register(TAG)
@_concord
def check_acceptors(settings: Settings) -> Iterator[CheckMessage]:
    """The acceptors of registers can be such (E040), each on a server of its own (W041)."""
    from coordination.consensus.checks import check_acceptors as found

    return found(settings)


@register(TAG)
def check_caches(app_configs: object, **_: Any) -> list[CheckMessage]:
    """The caches of `CACHES` that are ours can be made and harm nobody (E050 to E052, W053)."""
    from coordination.caches.checks import check_caches as found

    return list(found(django_settings.CACHES))


def _coordinates(settings: Settings) -> bool:
    """Whether the project wants transactions; locks, counters and queues do without."""
    return bool(
        "TRANSACTIONS" in getattr(django_settings, "COORDINATION", {})
        or settings.participants
        or database_probe.participants_by_alias()
        or apps.is_installed("dashboard")
    )


def _transaction_free(alias: str, what: str) -> Iterator[CheckMessage]:
    database = django_settings.DATABASES[alias]
    if not database.get("AUTOCOMMIT", True):
        yield Error(
            f"AUTOCOMMIT is off on {what}.",
            hint="A branch is prepared outside any transaction: remove AUTOCOMMIT = False.",
            id="concord.E004",
        )
    if database.get("ATOMIC_REQUESTS", False):
        yield Warning(
            f"ATOMIC_REQUESTS is on for {what}: every view is inside atomic(), where a distributed "
            "transaction refuses to begin.",
            hint="Mark the views that begin one @transaction.non_atomic_requests, and silence this "
            "check; or turn ATOMIC_REQUESTS off.",
            id="concord.W005",
        )


@register(TAG)
@_concord
def check_redis_urls(settings: Settings) -> Iterator[CheckMessage]:
    """The URL of each Redis store can be read."""
    for store in settings.stores.values():
        if is_redis(store.location):
            try:
                RedisStore(store.alias, store.location)
            except InvalidArgument as fault:
                yield Error(
                    str(fault),
                    hint="It is like redis://user:password@host:6379/1; a password's special "
                    "characters are %-encoded.",
                    id="concord.E018",
                )


@register(TAG)
@_concord
def check_redis_is_not_shared(settings: Settings) -> Iterator[CheckMessage]:
    """No cache, broker or result backend lives in a store's Redis database."""
    others = list(_redis_users())
    for store in settings.stores.values():
        if not is_redis(store.location):
            continue
        home = identity_of(store.location)
        for user, location in others:
            if identity_of(location) == home:
                example = "'OPTIONS': {'DB': 2}" if store.cache else "redis://host/1"
                yield Error(
                    f"The store {store.alias!r} shares its Redis database with {user}.",
                    hint=f"Give the store a database of its own, e.g. {example}: "
                    "cache.clear() is FLUSHDB.",
                    id="concord.E009",
                )


def _redis_users() -> Iterator[tuple[str, str]]:
    for alias, cache in django_settings.CACHES.items():
        for location in locations_of(cache):
            yield f"CACHES[{alias!r}]", location
    app = broker.celery_app()
    if app is not None:
        for location in listed(app.conf.broker_url or ()):
            yield "the Celery broker", location
        for location in listed(app.conf.result_backend or ()):
            yield "the Celery result backend", location


@register(TAG)
@_concord
def check_celery(settings: Settings) -> Iterator[CheckMessage]:
    """Celery loses no message of ours, takes JSON only and keeps its database connections."""
    app = broker.celery_app()
    if app is None:
        if settings.participants:
            yield Warning(
                "COORDINATION['PARTICIPANTS'] sends work to Celery workers, and this project has "
                "no Celery app.",
                hint="Make one, import it in the project's __init__.py, set CELERY_BROKER_URL.",
                id="concord.W010",
            )
        return
    if not app.conf.get("CELERY_DB_REUSE_MAX"):
        yield Warning(
            "CELERY_DB_REUSE_MAX is not set: Celery reconnects to every database around each task.",
            hint="Set CELERY_DB_REUSE_MAX = 10_000 in Django's settings.",
            id="concord.W002",
        )
    yield from _check_tasks(app)
    if not _only_json(app.conf.accept_content):
        yield Error(
            f"Celery accepts {sorted(app.conf.accept_content)}, not JSON alone.",
            hint="Set CELERY_ACCEPT_CONTENT = ['json']: a pickle from the broker can run any code.",
            id="concord.E011",
        )
    visible_s = (app.conf.broker_transport_options or {}).get("visibility_timeout", 0)
    if settings.op_id_ttl_ms < max(OP_ID_TTL_MS_MIN, visible_s * 1000):
        yield _short_op_ids(settings, max(OP_ID_TTL_MS_MIN // 1000, visible_s))


def _check_tasks(app: Any) -> Iterator[CheckMessage]:
    from coordination import tasks  # noqa: F401  registers by import

    ours = sorted(name for name in app.tasks if name.startswith("coordination."))
    for setting, why in (
        ("acks_late", "a killed worker would lose it"),
        ("reject_on_worker_lost", "it would count as done when its worker is killed"),
    ):
        losing = [name for name in ours if not getattr(app.tasks[name], setting)]
        if losing:
            yield Error(
                f"Celery's {setting} is off for {', '.join(losing)}: {why}.",
                hint=f"Set CELERY_TASK_{setting.upper()} = True.",
                id="concord.E010",
            )
    foreign = [name for name in ours if not _only_json([app.tasks[name].serializer])]
    if foreign:
        yield Error(
            f"The tasks {', '.join(foreign)} are not serialised as JSON.",
            hint="Set CELERY_TASK_SERIALIZER = 'json'.",
            id="concord.E011",
        )


def _only_json(content: Iterable[str]) -> bool:
    return set(content) <= {"json", "application/json"}


def _short_op_ids(settings: Settings, least_s: float) -> CheckMessage:
    return Error(
        f"COORDINATION['OP_ID_TTL'] is {settings.op_id_ttl_ms / 1000:g} s, less than {least_s:g} s:"
        " a message the broker delivers again later would be applied twice.",
        hint="Keep answers at least 24 hours and longer than the broker's visibility_timeout.",
        id="concord.E012",
    )


@register(TAG, Tags.security, deploy=True)
@_concord
def check_no_failpoints(settings: Settings) -> Iterator[CheckMessage]:
    """Failpoints, which let a directory kill this process, stay out of production."""
    if settings.failpoints or failpoints.enabled():
        yield Error(
            f"Failpoints are allowed (COORDINATION['FAILPOINTS'] or {failpoints.ENVIRONMENT}).",
            hint="They are for fault tests: remove both in production.",
            id="concord.E013",
        )


@register(TAG, Tags.database)
def check_servers(
    app_configs: object, databases: Sequence[str] | None = None, **_: Any
) -> list[CheckMessage]:
    """Ask the named databases, and every Redis store, whether they can keep the promises."""
    try:
        settings = conf.current()
    except ImproperlyConfigured:
        return []
    if not databases:
        return []
    found: list[CheckMessage] = []
    for alias in databases:
        found += _of_database(alias, database_probe.needs_of(alias))
    for store in settings.stores.values():
        if is_redis(store.location):
            found += redis_probe.probe(store.alias).messages
    if settings.consensus.acceptors:
        found += acceptors_probe.probe().messages
    return found


def _of_database(alias: str, needs: frozenset[str]) -> Sequence[CheckMessage]:
    messages = database_probe.probe(alias, needs).messages
    lacks = any(one.id == database_probe.LACKS_TABLES for one in messages)
    if not lacks or not database_probe.unapplied(connections[alias]):
        return messages
    # `migrate` checks before it makes the tables.
    return [one for one in messages if one.id != database_probe.LACKS_TABLES]


def vendor_of(alias: str) -> str:
    """Return Django's word for the database's kind, without connecting."""
    return connections[alias].vendor
