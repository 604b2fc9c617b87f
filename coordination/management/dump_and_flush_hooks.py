"""Hooks for the Django tools that work from models or tables instead of migrations.

These are `dumpdata`, `loaddata`, `flush`, `serialized_rollback` and test databases that are created
without migrations.
"""

import pkgutil
from collections.abc import Iterable, Iterator, Sequence
from importlib import import_module
from typing import Any

from django.apps import AppConfig, apps
from django.db import connections, migrations
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.db.models.signals import post_migrate, pre_migrate

from coordination.connections.django_db import guard_scopes, patches
from coordination.routers import LABEL
from coordination.runtime import testmode

_LOCK_TABLES = {"concord_lock", "concord_lock_answer", "concord_lock_claim", "concord_lock_floor"}

# TRUNCATE replaces the files of a table and of all its indexes, even if the table is empty. Concord
# has several times as many of those as a new project, and a test uses few or none.
# This is one statement, because the audit log's trigger recognizes a flush by the tables it names.
_TRUNCATE_USED = """
DO $flush$
DECLARE
    concord_tables regclass[] := {concord_array};
    tables regclass[];
BEGIN
    -- Wait for open transactions, as TRUNCATE does. They may still write to an unused table.
    LOCK TABLE {concord_list};
    -- VACUUM can shrink a used table to nothing, but it leaves a row count.
    tables := ARRAY(SELECT oid FROM pg_class
        WHERE oid = ANY (concord_tables) AND (pg_relation_size(oid) > 0 OR reltuples >= 0));
    IF cardinality(tables) > 0 THEN
        -- Tables with foreign keys must be truncated together, and TRUNCATE triggers must fire.
        tables := tables || ARRAY(SELECT oid::regclass FROM pg_class
            WHERE oid = ANY (concord_tables) AND relhastriggers);
    END IF;
    tables := {project_array} || tables;
    IF cardinality(tables) > 0 THEN
        EXECUTE 'TRUNCATE ' || array_to_string(tables, ', ');
    END IF;
END $flush$;"""


def install(app_config: AppConfig) -> None:
    """Register the hooks of this module. Call it when the app is ready."""
    patches.replace_plain_truncate(_truncate_used_tables, choose=_without_held_locks)
    pre_migrate.connect(_restore_event_table, sender=app_config)
    post_migrate.connect(_create_functions, sender=app_config)


def _restore_event_table(*, using: str, **kwargs: Any) -> None:
    """Turn `concord_event` from an SQL view back into a table before `migrate` runs.

    This applies only to PostgreSQL when MIGRATION_MODULES disables Concord's migrations. `migrate`
    then creates any missing tables from the models, and would mistake the view for a missing table.
    `_create_functions` recreates the view afterwards.
    """
    connection = connections[using]
    if connection.vendor == "postgresql" and MigrationLoader.migrations_module(LABEL)[0] is None:
        with connection.schema_editor() as editor:
            import_module("coordination.migrations.0033_event_batches").drop(None, editor)


def _create_functions(*, using: str, **kwargs: Any) -> None:
    """Install Concord's SQL functions and triggers if `migrate` ran with migrations disabled."""
    connection = connections[using]
    # `flush` sends the signal too, without a plan.
    if "plan" not in kwargs or connection.vendor not in ("postgresql", "sqlite"):
        return
    if MigrationLoader.migrations_module(LABEL)[0] is not None:
        return
    if not any(table.startswith("concord_") for table in connection.introspection.table_names()):
        return  # `migrate` without --run-syncdb, or a router keeps Concord out of this database
    state = ProjectState.from_apps(apps)
    with connection.schema_editor() as editor:
        for operation in _sql_operations():
            operation.database_forwards(LABEL, editor, state, state)


def _sql_operations() -> Iterator[migrations.RunPython | migrations.RunSQL]:
    """Yield the migrations' RunPython and RunSQL operations in order. All of them are
    idempotent.
    """
    package = import_module("coordination.migrations")
    for name in sorted(module.name for module in pkgutil.iter_modules(package.__path__)):
        if not name.startswith("_"):
            for operation in import_module(f"{package.__name__}.{name}").Migration.operations:
                if isinstance(operation, migrations.RunPython | migrations.RunSQL):
                    yield operation


def _without_held_locks(tables: list[str]) -> list[str]:
    """Spare the locks' tables in a flush inside `with lock()`, which would remove its own lock."""
    if any(scope.is_open and not scope.is_explicit for scope in guard_scopes.current()):
        return [table for table in tables if table not in _LOCK_TABLES]
    return tables


def _truncate_used_tables(connection: BaseDatabaseWrapper, tables: Sequence[str]) -> str | None:
    """Return a statement that truncates `tables`, except for Concord's unused ones.

    Return None if Django's own statement must run, as it always does outside tests.
    """
    if connection.vendor != "postgresql" or not testmode.active():
        return None
    models = apps.all_models["coordination"].values()
    known = {model._meta.db_table for model in models}
    quote = connection.ops.quote_name
    concord_tables = [quote(table) for table in tables if table in known]
    project_tables = [quote(table) for table in tables if table not in known]
    if not concord_tables:
        return None
    return _TRUNCATE_USED.format(
        concord_list=", ".join(concord_tables),
        concord_array=_table_array(concord_tables),
        project_array=_table_array(project_tables),
    )


def _table_array(quoted_names: Iterable[str]) -> str:
    literals = ", ".join(f"$name${name}$name$" for name in quoted_names)
    return f"ARRAY[{literals}]::regclass[]"
