"""SQLite databases with Concord's tables, migrated once per process and copied for each test."""

from pathlib import Path

from django.apps import apps
from django.core.management import call_command
from django.db import connections, router

_templates: dict[tuple[object, ...], bytes] = {}
"""The contents of a migrated file, by its `init_command` and its set of tables."""


def migrate(alias: str) -> None:
    """Create Concord's tables in a new database, as `migrate` would."""
    models = apps.get_app_config("coordination").get_models()
    # A test's settings may make the alias a store, which has more tables.
    tables = (router.allow_migrate_model(alias, model) for model in models)
    # The file keeps the journal mode that `init_command` sets.
    key = (connections[alias].settings_dict["OPTIONS"].get("init_command"), *tables)
    file = Path(connections[alias].settings_dict["NAME"])
    if key in _templates:
        file.write_bytes(_templates[key])
        return
    call_command("migrate", "coordination", database=alias, verbosity=0)
    # Closing the last connection checkpoints the WAL into the file.
    connections[alias].close()
    _templates[key] = file.read_bytes()
