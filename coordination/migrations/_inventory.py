"""Compares a database with Concord's migrations, which Django records even if a router skips them."""

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final

from django.db import migrations, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState
from django.db.models import Model

from coordination.migrations._functions import DropFunctions, ReplaceFunctions
from coordination.routers import belongs_in

_EARLY_FUNCTIONS: Final = {
    "0002_transaction_functions": {
        "concord_enter": "witness",
        "concord_seal": "witness",
        "concord_vote": "transaction",
    },
    "0004_lock_functions": {"concord_lock_acquire": "lockrow"},
    "0008_counters": {"concord_counter_change": "lockrow"},
    "0009_queues": {"concord_queue_publish": "lockrow"},
    "0046_inbox": {"concord_inbox_claim": "inboxrecord"},
}
"""Functions that predate `ReplaceFunctions`, each with a model whose databases need it."""
_LATE_TABLES: Final = {
    "taskrow": "0026_task_table",
    "counterhold": "0050_postgresql_holds",
    "queuehold": "0050_postgresql_holds",
}
"""The models whose tables some databases get only from a later migration."""
_FUNCTIONS: Final = """
SELECT proname FROM pg_proc WHERE starts_with(proname, 'concord_') AND pg_function_is_visible(oid)"""


class Inventory:
    """Concord's objects in one database. Each list is read once, on first use."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self.connection = connection

    @cached_property
    def tables(self) -> set[str]:
        """The names of the tables and views."""
        names = self.connection.introspection.table_names(include_views=True)
        return {name for name in names if name.startswith("concord_")}

    @cached_property
    def functions(self) -> set[str]:
        """The names of the PostgreSQL functions."""
        if self.connection.vendor != "postgresql":
            return set()
        with self.connection.cursor() as cursor:
            cursor.execute(_FUNCTIONS)
            return {name for (name,) in cursor.fetchall()}

    @property
    def skipped_all_sql(self) -> bool:
        """Whether this is a PostgreSQL database in which no migration has run its own SQL."""
        return self.connection.vendor == "postgresql" and not self.functions

    def has_effect(self, operation: Operation, model: type[Model]) -> bool:
        """Return whether the database shows the change that `operation` makes to `model`."""
        table = model._meta.db_table
        if table not in self.tables:
            return False
        introspection = self.connection.introspection
        with self.connection.cursor() as cursor:
            match operation:
                case migrations.CreateModel():
                    return True
                case migrations.AddField():
                    columns = introspection.get_table_description(cursor, table)
                    return any(column.name == operation.name for column in columns)
                case migrations.AddIndex():
                    return operation.index.name in introspection.get_constraints(cursor, table)
                case migrations.RemoveIndex():
                    return operation.name not in introspection.get_constraints(cursor, table)
                case migrations.AlterField():
                    # It can be repeated, unless the table has since become a view.
                    return table not in introspection.table_names(cursor)
        return False


def model_name_of(operation: Operation) -> str | None:
    """Return the name of the model whose table the operation creates or changes, if any."""
    if isinstance(operation, migrations.CreateModel):
        return operation.name.lower()
    return getattr(operation, "model_name_lower", None)


def models_after(history: Sequence[migrations.Migration]) -> dict[str, type[Model]]:
    """Return the historical models that these migrations define, by their lowercase names."""
    state = ProjectState()
    for migration in history:
        migration.mutate_state(state, preserve=False)
    return {model.__name__.lower(): model for model in state.apps.get_models()}


def find_missing(inventory: Inventory, recorded: Sequence[migrations.Migration]) -> list[str]:
    """Return the tables, columns and functions that the database needs, may have, and lacks."""
    alias = inventory.connection.alias
    needed = {
        name: model
        for name, model in models_after(recorded).items()
        if _LATE_TABLES.get(name, "") <= recorded[-1].name
        and belongs_in(alias, name)
        and router.allow_migrate_model(alias, model)
    }
    missing: set[str] = set()
    for migration in recorded:
        missing.update(_missing_of_models(inventory, migration, needed))
        if inventory.connection.vendor == "postgresql":
            missing.update(_missing_of_sql(inventory, migration, needed))
        for operation in migration.operations:
            if isinstance(operation, DropFunctions):
                missing.difference_update(operation.names)
    return sorted(missing)


def _missing_of_models(
    inventory: Inventory, migration: migrations.Migration, needed: dict[str, type[Model]]
) -> Iterator[str]:
    for operation in migration.operations:
        model = needed.get(model_name_of(operation) or "")
        if model is None:
            continue
        table = model._meta.db_table
        if table not in inventory.tables:
            yield table
        elif isinstance(operation, migrations.AddField):
            is_current = any(field.name == operation.name for field in model._meta.fields)
            if is_current and not inventory.has_effect(operation, model):
                yield f"{table}.{operation.name}"


def _missing_of_sql(
    inventory: Inventory, migration: migrations.Migration, needed: dict[str, type[Model]]
) -> set[str]:
    present = inventory.tables | inventory.functions
    early = _EARLY_FUNCTIONS.get(migration.name, {})
    expected = {function for function, model_name in early.items() if model_name in needed}
    for operation in migration.operations:
        if isinstance(operation, ReplaceFunctions):
            expected |= operation.creates(given=present)
    return expected - present
