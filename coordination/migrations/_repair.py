"""Creates what recorded migrations have left out, by replaying them in one transaction.

An operation on a model is skipped if the database shows its effect. Concord's own SQL is idempotent,
and runs again in order, so other sessions see only the last version of each function.
"""

import re
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from typing import Final

from django.apps.registry import Apps
from django.db import migrations, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState

from coordination.migrations._inventory import Inventory, find_missing, model_name_of, models_after
from coordination.migrations._lock_attempts import own_transaction, run_with_short_locks
from coordination.migrations._online import INDEXES_PENDING
from coordination.migrations._recorded import run_deferred_sql
from coordination.migrations._schema_code import RunSchemaCode
from coordination.routers import EVERYWHERE, LABEL, has_locks

History = Sequence[migrations.Migration]

_EXCLUDE_OTHER_REPAIRS: Final = {
    # After a wait, a transaction at REPEATABLE READ would not see the other repair.
    "postgresql": "LOCK TABLE django_migrations IN SHARE UPDATE EXCLUSIVE MODE NOWAIT",
    "sqlite": "DELETE FROM django_migrations WHERE 0",
}


def repair(connection: BaseDatabaseWrapper, history: History) -> list[str]:
    """Complete those migrations of `history` that are recorded. Return what was missing."""
    inventory = Inventory(connection)
    recorded = _recorded(connection, history)
    if not find_missing(inventory, recorded):
        return []
    change = partial(_repair_once, history)
    unopened_editor = connection.schema_editor()
    if connection.vendor != "postgresql":
        with own_transaction(unopened_editor) as editor:
            return change(editor)
    # The replay alters no table that the project's own, possibly prepared, transactions write.
    models = models_after(recorded)
    altered = {model._meta.db_table for name, model in models.items() if name not in EVERYWHERE}
    return run_with_short_locks(unopened_editor, change, tables=sorted(altered & inventory.tables))


def _recorded(connection: BaseDatabaseWrapper, history: History) -> History:
    applied = MigrationRecorder(connection).applied_migrations()
    names = {name for app, name in applied if app in (LABEL, INDEXES_PENDING)}
    if max(names, default="") > history[-1].name:
        return []  # A replay would replace the functions of a later release.
    return [migration for migration in history if migration.name in names]


def _repair_once(history: History, editor: BaseDatabaseSchemaEditor) -> list[str]:
    connection = editor.connection
    if lock := _EXCLUDE_OTHER_REPAIRS.get(connection.vendor):
        editor.execute(lock)
    recorded = _recorded(connection, history)
    missing = find_missing(Inventory(connection), recorded)
    if missing:
        _drop_stray_tables(editor, recorded)
        _replay(editor, recorded)
    return missing


def _drop_stray_tables(editor: BaseDatabaseSchemaEditor, recorded: History) -> None:
    """Drop the unused tables that a router took for the project's, such as that of `Transaction`.

    The migrations would conclude from one such table that the related ones exist too.
    """
    inventory = Inventory(editor.connection)
    if not inventory.skipped_all_sql:
        return
    alias = editor.connection.alias
    with editor.connection.cursor() as cursor:
        for model in models_after(recorded).values():
            table = model._meta.db_table
            if table in inventory.tables and not router.allow_migrate_model(alias, model):
                cursor.execute(f"SELECT EXISTS (TABLE {table})")
                if not cursor.fetchone()[0]:
                    editor.delete_model(model)


def _replay(editor: BaseDatabaseSchemaEditor, recorded: History) -> None:
    models = models_after(recorded)
    has_event_view = "concord_batched_event" in Inventory(editor.connection).tables
    substitutes = _WITH_EVENT_VIEW if has_event_view else {}
    state = ProjectState()
    _ = state.apps  # Each clone would otherwise render every model again.
    for migration in recorded:
        for operation in migration.operations:
            model = models.get(model_name_of(operation) or "")
            if model and Inventory(editor.connection).has_effect(operation, model):
                operation.state_forwards(LABEL, state)
            elif isinstance(operation, RunSchemaCode) and migration.name in substitutes:
                substitutes[migration.name](state.apps, editor)
            else:
                _apply(operation, editor, state)


def _apply(operation: Operation, editor: BaseDatabaseSchemaEditor, state: ProjectState) -> None:
    before = state.clone()
    operation.state_forwards(LABEL, state)
    operation.database_forwards(LABEL, editor, before, state)
    run_deferred_sql(editor)


def _install_counters_without_event_index(apps: Apps, editor: BaseDatabaseSchemaEditor) -> None:
    if has_locks(editor.connection.alias):
        counters = import_module("coordination.migrations.0008_counters")
        functions = re.sub(r"CREATE INDEX [^;]+;", "", counters.SOURCE.read_text())
        editor.execute(counters.FILL + functions, params=None)


def _point_functions_at_event_rows(apps: Apps, editor: BaseDatabaseSchemaEditor) -> None:
    batches = import_module("coordination.migrations.0033_event_batches")
    batches._rewrite_functions(editor, batches.FRAGMENTS)


_WITH_EVENT_VIEW: Final = {
    "0003_locks": RunSchemaCode.noop,
    "0008_counters": _install_counters_without_event_index,
    "0033_event_batches": _point_functions_at_event_rows,
}
"""Substitutes for the code that expects `concord_event` to be still a table."""
