"""Warns in `migrate` and `concord run` if a server's settings will make commits fail."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.health.checks import shared_commit_messages as messages
from coordination.health.checks.capabilities import MissingCapability
from coordination.health.checks.shared_commits import obstacles_among
from coordination.health.doctor import commit_facts
from coordination.health.doctor import database as database_probe
from coordination.kernel.commit_obstacles import POSTGRESQL, DatabaseFacts, Reason
from coordination.transactions.participants.registry import participants_by_alias

QUERY_S: Final = 2.0


def startup_warnings() -> list[CheckMessage]:
    """Return the warnings about ATOMIC_DATABASES (E292) and about xa participants (E122)."""
    found = list(listed_database_warnings(conf.current().atomic_databases))
    servers = _ServerLimits()
    for alias in connections:
        participants = participants_by_alias().get(alias, ())
        is_xa = any(participant.mode == "xa" for participant in participants)
        if is_xa and servers.read(alias).prepared_max == 0:
            found.append(MissingCapability(database_probe.xa_limit_message(alias, 0)))
    return [message for message in found if not message.is_silenced()]


def listed_database_warnings(aliases: Sequence[str]) -> Iterator[CheckMessage]:
    """Yield E292 as a warning if one of `aliases` keeps the listed databases from committing."""
    settings = conf.current()
    listed = settings.atomic_databases
    servers = _ServerLimits()
    databases = (servers.read(alias) for alias in aliases if alias in listed)
    if not any(db.vendor == POSTGRESQL and db.cannot_prepare for db in databases):
        return  # The other listed databases are not contacted.
    for obstacle in obstacles_among(settings, listed, servers.read):
        if obstacle.reason is Reason.CANNOT_PREPARE:
            yield MissingCapability(messages.for_setting(obstacle))


class _ServerLimits:
    """Reads `max_prepared_transactions` once for each server, however many databases it has."""

    def __init__(self) -> None:
        self._limits: dict[str, int | None] = {}

    def read(self, alias: str) -> DatabaseFacts:
        facts = commit_facts.from_settings(alias)
        if facts.vendor != POSTGRESQL:
            return facts
        entry = connections.settings[alias]
        server = repr([entry["HOST"], entry["PORT"], entry["OPTIONS"]])
        if server not in self._limits:
            self._limits[server] = _query(alias)
        return replace(facts, prepared_max=self._limits[server])


def _query(alias: str) -> int | None:
    connection = connections[alias]
    was_open = connection.connection is not None
    try:
        with custom_deadline(connection, QUERY_S):
            return commit_facts.read_prepared_max(alias)
    except (*DATABASE_ERRORS, ImproperlyConfigured):
        return None  # Other checks report an outage.
    finally:
        if not was_open:
            connection.close()
