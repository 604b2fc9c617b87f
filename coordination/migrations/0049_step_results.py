"""Records the result of each branch with its vote."""

from pathlib import Path

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._schema_code import RunSchemaCode

SOURCES = Path(__file__).parent / "sql"


def install(name: str, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    with schema_editor.connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_vote') IS NOT NULL")
        if cursor.fetchone()[0]:
            cursor.execute((SOURCES / name).read_text())


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    install("0049_step_results.sql", schema_editor)


def restore(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    install("0049_step_results_reverse.sql", schema_editor)


class Migration(migrations.Migration):
    dependencies = [("coordination", "0048_task_insert")]
    operations = [
        migrations.AddField("branch", "result", models.JSONField(null=True)),
        RunSchemaCode(create, restore, elidable=False),
    ]
