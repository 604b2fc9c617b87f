"""Keeps Django's tools working that go by models or tables and not by migrations.

Those are `dumpdata`, `loaddata`, `flush`, `serialized_rollback` and test databases that are created
without migrations.
"""

import pkgutil
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from django.apps import AppConfig, apps
from django.db import connections, migrations, router
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.db.models.signals import post_migrate, post_save

from coordination.connections import tenants
from coordination.queues.tables import QueueMessage, QueueRow
from coordination.routers import vendor_supports

LABEL = "coordination"
ADVANCE_SEQUENCE = """
SELECT setval('concord_queue_seq', %s) FROM concord_queue_seq WHERE last_value <= %s
"""


def install(app_config: AppConfig) -> None:
    """Register the hooks of this module. Call it when the app is ready."""
    if "allow_migrate" not in vars(router):
        # Not an entry of `router.routers`: the project need not list any router of Concord's, its
        # own may allow everything, and `override_settings` replaces the list.
        router.allow_migrate = _allow_migrate  # type: ignore[method-assign]
    post_migrate.connect(_create_functions, sender=app_config)
    post_save.connect(_advance_message_sequence, sender=QueueMessage)


def _allow_migrate(db: str, app_label: str, **hints: Any) -> bool:
    """Rule out the tables that the database cannot have, then ask the project's routers."""
    model_name = hints.get("model_name")
    if app_label == LABEL and model_name and not vendor_supports(db, model_name):
        return False
    if app_label == LABEL and db in tenants.current():
        return False  # a copy in a tenant's schema would hide the table in the public one
    return type(router).allow_migrate(router, db, app_label, **hints)


def _create_functions(*, using: str, **kwargs: Any) -> None:
    """Run the SQL of the migrations after `migrate` created the tables without them."""
    connection = connections[using]
    # `flush` sends the signal too, without a plan.
    if "plan" not in kwargs or connection.vendor != "postgresql":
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
    """Yield, in order, the operations that no model describes. All of them are idempotent."""
    package = import_module(f"{LABEL}.migrations")
    for name in sorted(module.name for module in pkgutil.iter_modules(package.__path__)):
        if not name.startswith("_"):
            for operation in import_module(f"{package.__name__}.{name}").Migration.operations:
                if isinstance(operation, migrations.RunPython | migrations.RunSQL):
                    yield operation


def _advance_message_sequence(*, instance: QueueMessage, raw: bool, using: str, **_: Any) -> None:
    """Number new messages after one that `loaddata` restored, so that they queue behind it."""
    if not raw:
        return
    if connections[using].vendor == "postgresql":
        # `loaddata` resets only the sequences that belong to a column.
        with connections[using].cursor() as cursor:
            cursor.execute(ADVANCE_SEQUENCE, [instance.seq, instance.seq])
    else:  # the dump may come from PostgreSQL, which does not maintain `last_seq`
        queue = QueueRow.objects.using(using).filter(id=instance.queue_id)
        queue.filter(last_seq__lt=instance.seq).update(last_seq=instance.seq)
