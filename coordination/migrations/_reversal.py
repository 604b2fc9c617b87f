"""Fits reversed migrations to a database whose routers have changed since it was migrated."""

from collections.abc import Collection, Sequence
from functools import partial

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation
from django.db.models import Model

from coordination.migrations._inventory import Inventory, model_name_of, models_after
from coordination.migrations._postgresql import has_table
from coordination.migrations._schema_code import RunSchemaCode


def fit_reversal(
    connection: BaseDatabaseWrapper,
    *,
    planned: Sequence[migrations.Migration],
    history: Sequence[migrations.Migration],
) -> None:
    """Make the `planned` migrations skip what they never created, and the first leave no table.

    They are changed in place. Each `migrate` has its own instances.
    """
    inventory = Inventory(connection)
    # A later migration may have deleted a model whose table this database still has.
    last = max(migration.name for migration in planned)
    models = models_after([each for each in history if each.name <= last]) | models_after(history)

    def was_skipped(operation: Operation) -> bool:
        if isinstance(operation, RunSchemaCode):
            return inventory.skipped_all_sql
        model = models.get(model_name_of(operation) or "")
        return model is not None and model._meta.db_table not in inventory.tables

    for migration in planned:
        operations = [
            _state_only(operation) if was_skipped(operation) else operation
            for operation in migration.operations
        ]
        if migration.name == history[0].name:
            drop = partial(_drop_remaining_tables, models.values())
            operations.insert(0, RunSchemaCode(RunSchemaCode.noop, drop, atomic=False))
        migration.operations = operations


def _state_only(operation: Operation) -> Operation:
    return migrations.SeparateDatabaseAndState(state_operations=[operation])


def _drop_remaining_tables(
    models: Collection[type[Model]], apps: Apps, editor: BaseDatabaseSchemaEditor
) -> None:
    visible = Inventory(editor.connection).tables
    for model in models:
        table = model._meta.db_table
        if table not in visible:
            continue
        # A table of another schema on the search path belongs to another installation.
        if editor.connection.vendor != "postgresql" or has_table(editor, table):
            editor.delete_model(model)
