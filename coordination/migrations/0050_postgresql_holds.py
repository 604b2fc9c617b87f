"""Lets transactions reserve counter and queue capacity on a PostgreSQL that cannot prepare.

No existing table is altered, so this does not wait for open or prepared transactions.
"""

import re
from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import COPY_GRANTS, exists
from coordination.migrations._schema_code import RunSchemaCode

SQL = Path(__file__).parent / "sql"
REPLACED_FUNCTIONS = re.compile(
    r"CREATE OR REPLACE FUNCTION concord_(?:counter_change|queue_publish|queue_held)\(.*?END \$\$;",
    re.DOTALL,
)
DROP = """
ALTER FUNCTION concord_counter_change
    SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off;
DROP FUNCTION IF EXISTS concord_counter_create_hold, concord_counter_apply_hold,
    concord_counter_fits, concord_queue_create_hold, concord_queue_consume_hold"""


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if not _is_postgresql_store(schema_editor):
        return
    tables = schema_editor.connection.introspection.table_names()
    for kind in ("counter", "queue"):
        model = apps.get_model("coordination", f"{kind}hold")
        table = model._meta.db_table
        if table not in tables:  # The router of earlier releases allowed it only on SQLite.
            schema_editor.create_model(model)
            schema_editor.execute(
                COPY_GRANTS.format(table=table, like="concord_counter"), params=None
            )
        schema_editor.execute((SQL / f"0050_{kind}_holds.sql").read_text(), params=None)


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Restore the earlier functions. The tables belong to 0013_holds, which drops them."""
    if not _is_postgresql_store(schema_editor):
        return
    for source in ("0008_counters.sql", "0009_queues.sql"):
        for function in REPLACED_FUNCTIONS.findall((SQL / source).read_text()):
            schema_editor.execute(function, params=None)
    schema_editor.execute(DROP)


def _is_postgresql_store(schema_editor: BaseDatabaseSchemaEditor) -> bool:
    # Without Concord's router, the tables also exist in databases that are no store.
    return exists(schema_editor, "concord_counter", "concord_counter_change")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0049_step_results")]
    operations = [RunSchemaCode(create, drop, elidable=False)]
