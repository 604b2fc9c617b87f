"""Reads the facts that decide whether a database can share a commit."""

from dataclasses import replace
from pathlib import Path

import django.db
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import conf
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.introspection import has_table
from coordination.health.doctor.database_roles import DatabaseRole, required_tables
from coordination.kernel.commit_obstacles import POSTGRESQL, SQLITE, VENDORS, DatabaseFacts


def from_settings(alias: str) -> DatabaseFacts:
    """Return what the settings say about `alias`, without connecting."""
    entry = connections.settings[alias]
    try:
        vendor = connections[alias].vendor
    except ImproperlyConfigured:  # its driver is missing
        vendor = entry["ENGINE"]
    return DatabaseFacts(
        alias=alias,
        vendor=vendor,
        autocommit=entry["AUTOCOMMIT"],
        mirror_of=entry["TEST"].get("MIRROR"),
        never_prepares=vendor == POSTGRESQL and alias in conf.current().never_prepare,
    )


def from_server(alias: str) -> DatabaseFacts:
    """Add the server's state to `from_settings`. A failure is reported, not raised."""
    facts = from_settings(alias)
    if facts.vendor not in VENDORS or facts.mirror_of:
        return facts
    roles = {DatabaseRole.BLOCK}
    if alias == conf.current().transactions.using and facts.vendor == POSTGRESQL:
        roles.add(DatabaseRole.COORDINATOR)
    tables = required_tables(roles)
    if facts.vendor == SQLITE and _lacks_file(alias):  # connecting would create it
        return replace(facts, missing_tables=tuple(tables))
    try:
        return replace(
            facts,
            prepared_max=read_prepared_max(alias) if facts.vendor == POSTGRESQL else None,
            missing_tables=tuple(table for table in tables if not has_table(alias, table)),
        )
    except (django.db.Error, ImproperlyConfigured) as error:
        return replace(facts, error=" ".join(str(error).split()))


def _lacks_file(alias: str) -> bool:
    name = str(connections[alias].settings_dict["NAME"])
    return not name.startswith(("file:", ":memory:")) and not Path(name).exists()


def read_prepared_max(alias: str) -> int:
    """Return the server's `max_prepared_transactions`."""
    with statement_deadline(alias), connections[alias].cursor() as cursor:
        cursor.execute("SELECT current_setting('max_prepared_transactions')")
        return int(cursor.fetchone()[0])
