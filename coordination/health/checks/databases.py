"""Checks of the aliases in DATABASES that the coordinator, participants and stores use."""

from collections.abc import Iterable, Iterator
from importlib.util import find_spec
from typing import Any

from django.apps import apps
from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Warning, register  # noqa: A004
from django.db import connections

from coordination import registry
from coordination.exceptions import NotSupportedByStore
from coordination.health.checks.capabilities import register_capability_check
from coordination.health.checks.registration import TAG, with_settings
from coordination.kernel.settings.values import (
    DATABASE,
    Settings,
)
from coordination.kernel.suggestions import unknown_message

_POSTGRESQL, _SQLITE = "postgresql", "sqlite"


@register_capability_check(TAG)
@with_settings
def check_coordinator(settings: Settings) -> Iterator[CheckMessage]:
    """Check that the coordinator's database, if one is needed, is PostgreSQL in autocommit mode."""
    alias = settings.transactions.using
    where = "COORDINATION['TRANSACTIONS']['USING']"
    if alias not in django_settings.DATABASES:
        message = unknown_message("database", alias, django_settings.DATABASES)
        yield Error(f"{where}: {message}", id="concord.E002")
        return
    if not _needs_coordinator(settings):
        return
    if vendor_of(alias) != _POSTGRESQL:
        yield Error(
            f"{where} is {alias!r}, a {vendor_of(alias)} database.",
            hint="Transactions and the dashboard need PostgreSQL 15 or later. Name the alias of "
            "such a database.",
            id="concord.E003",
        )
    yield from _check_autocommit(alias, f"the coordinator's database {alias!r}")


def _needs_coordinator(settings: Settings) -> bool:
    """Return whether the project uses transactions or the dashboard, which need a coordinator."""
    return bool(
        "TRANSACTIONS" in settings.given
        or settings.participants
        or participants_by_alias()
        or any(getattr(config, "is_concord_dashboard", False) for config in apps.get_app_configs())
    )


@register(TAG)
@with_settings
def check_durable_databases(settings: Settings) -> Iterator[CheckMessage]:
    """Check that each alias in DURABLE_DATABASES exists."""
    for alias in settings.durable_databases:
        if alias not in django_settings.DATABASES:
            message = unknown_message("database", alias, django_settings.DATABASES)
            yield Error(f"COORDINATION['DURABLE_DATABASES']: {message}", id="concord.E002")


@register_capability_check(TAG)
@with_settings
def check_participants(settings: Settings) -> Iterator[CheckMessage]:
    """Check that each participant's database alias exists and supports the participant's mode."""
    for alias, participants in sorted(participants_by_alias().items()):
        names = ", ".join(sorted(participant.name for participant in participants))
        if alias not in django_settings.DATABASES:
            message = unknown_message("database", alias, django_settings.DATABASES)
            yield Error(f"Participants {names}: {message}", id="concord.E006")
            continue
        yield from _check_modes(alias, participants)
        if alias != settings.transactions.using:
            yield from _check_autocommit(alias, f"the participants' database {alias!r}")


def _check_modes(alias: str, participants: Iterable[Any]) -> Iterator[CheckMessage]:
    from coordination.transactions.participants.branch_plan import VENDORS, unsupported_vendor_hint

    vendor, unusable = vendor_of(alias), dict[str, list[str]]()
    for participant in participants:
        if vendor not in VENDORS[participant.mode]:
            unusable.setdefault(participant.mode, []).append(participant.name)
    for mode, names in sorted(unusable.items()):
        yield Error(
            f"Participants {', '.join(sorted(names))} use mode {str(mode)!r}, which {alias!r}, a "
            f"{vendor} database, does not support.",
            hint=unsupported_vendor_hint(vendor),
            id="concord.E007",
        )


@register(TAG)
@with_settings
def check_last_resources(settings: Settings) -> Iterator[CheckMessage]:
    """Warn (W008) if a last-resource participant exists but REGISTER is not "database".

    A last resource is a transaction participant that can neither prepare nor be compensated, so its
    own commit decides the transaction's outcome. The REGISTER setting selects where outcomes are
    stored.
    """
    where = settings.transactions.register
    last_resources = [
        participant.name
        for participants in participants_by_alias().values()
        for participant in participants
        if participant.mode == "saga" and participant.cancel is None
    ]
    if last_resources and where != DATABASE:
        yield Warning(
            f"Participants {', '.join(sorted(last_resources))} decide a transaction's outcome by "
            f"their own commit, but COORDINATION['TRANSACTIONS']['REGISTER'] is {where!r}.",
            hint="Enlist them in transactions with register='database', or as the pivot of a saga.",
            id="concord.W008",
        )


@register_capability_check(TAG)
@with_settings
def check_database_stores(settings: Settings) -> Iterator[CheckMessage]:
    """Check that each database store uses an alias that exists and is supported."""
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
            from coordination.connections.sqlite.sidecar import require_supported_version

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
def check_postgresql_driver(**_: Any) -> list[CheckMessage]:
    """Warn (W250) that Django no longer uses psycopg2, now that psycopg 3 is installed."""
    if find_spec("psycopg2") is None or _POSTGRESQL not in map(vendor_of, connections):
        return []
    return [
        Warning(
            "psycopg2 is installed, but Django uses psycopg 3, which Concord requires. On Django's "
            "connections, `IN %s` with a tuple, psycopg2.extras and copy_expert() fail, and "
            "`except psycopg2.Error` no longer matches.",
            hint="Port such code as in 'Switching from psycopg2' in Concord's manual, then "
            "uninstall psycopg2. If another package needs it for its own connections, silence "
            "this check.",
            id="concord.W250",
        )
    ]


def _check_autocommit(alias: str, what: str) -> Iterator[CheckMessage]:
    database = django_settings.DATABASES[alias]
    if not database.get("AUTOCOMMIT", True):
        yield Error(
            f"AUTOCOMMIT is off for {what}.",
            hint="Remove AUTOCOMMIT = False. Concord must begin each branch outside any other "
            "transaction.",
            id="concord.E004",
        )


def participants_by_alias() -> dict[str, list[Any]]:
    """Return the registered participants of each database."""
    from coordination.transactions.participants.registry import participants_by_alias

    return participants_by_alias()


def vendor_of(alias: str) -> str:
    """Return the vendor of a database alias, without connecting."""
    return connections[alias].vendor
