"""System checks that connect to servers. They run only with `manage.py check --database ALIAS`."""

from collections.abc import Sequence
from typing import Any

from django.core.checks import CheckMessage, Tags, register
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import conf
from coordination.connections.redis.address import is_redis
from coordination.health.checks.capabilities import register_capability_check
from coordination.health.checks.registration import TAG


@register_capability_check(TAG, Tags.database)
def check_servers(
    app_configs: object, databases: Sequence[str] | None = None, **_: Any
) -> list[CheckMessage]:
    """Connect to `databases`, the Redis stores and the Paxos acceptors, and check their setup."""
    try:
        settings = conf.current()
    except ImproperlyConfigured:
        return []
    if not databases:
        return []
    messages: list[CheckMessage] = []
    for alias in databases:
        messages += _check_database(alias)
    for store in settings.stores.values():
        if is_redis(store.location):
            from coordination.health.doctor import redis as redis_probe

            messages += redis_probe.probe(store.alias).messages
    if settings.consensus.acceptors:
        from coordination.health.doctor import acceptors as acceptors_probe

        messages += acceptors_probe.probe().messages
    return messages


@register(TAG, Tags.database)
def check_prepared_transactions(
    databases: Sequence[str] | None = None, **_: Any
) -> list[CheckMessage]:
    """Warn (E292) if one of `databases` is in ATOMIC_DATABASES, and must be able to prepare."""
    if not databases:
        return []
    from coordination.health.checks.prepared_transactions import listed_database_warnings

    try:
        return list(listed_database_warnings(databases))
    except ImproperlyConfigured:
        return []


def _check_database(alias: str) -> Sequence[CheckMessage]:
    from coordination.health.doctor import database as database_probe

    messages = database_probe.probe(alias, database_probe.roles_of(alias)).messages
    lacks_tables = any(message.id == database_probe.MISSING_SCHEMA_ID for message in messages)
    if not lacks_tables or not database_probe.unapplied_migrations(connections[alias]):
        return messages
    # `migrate` runs the checks before it creates the tables.
    return [message for message in messages if message.id != database_probe.MISSING_SCHEMA_ID]
