"""Branches that the body of another has enlisted; how long transactions take to be applied."""

from pathlib import Path

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCES = Path(__file__).parent / "sql"
DROP = "DROP FUNCTION IF EXISTS concord_enlist;"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    # Of the older functions `concord_vote` knows of last resources now.
    for name in ("0002_transactions.sql", "0016_nested.sql"):
        _run(schema_editor, (SOURCES / name).read_text())


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    _run(schema_editor, DROP)


def _run(schema_editor: BaseDatabaseSchemaEditor, statements: str) -> None:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return
    if "concord_transaction" in connection.introspection.table_names():
        with connection.cursor() as cursor:
            cursor.execute(statements)


WINDOWS = ("window_10ms", "window_100ms", "window_1s", "window_10s", "window_longer")


class Migration(RecordedMigration):
    dependencies = [("coordination", "0014_consensus")]
    operations = [
        migrations.AddField("branch", "parent", models.SmallIntegerField(null=True)),
        RunSchemaCode(create, drop, elidable=False),
        *(migrations.AddField("rollup", name, models.IntegerField(default=0)) for name in WINDOWS),
    ]
