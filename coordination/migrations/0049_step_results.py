"""Records the result of each branch with its vote."""

from pathlib import Path

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import exists
from coordination.migrations._schema_code import RunSchemaCode

SOURCES = Path(__file__).parent / "sql"


def install(name: str, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if exists(schema_editor, "concord_vote"):
        schema_editor.execute((SOURCES / name).read_text(), params=None)


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    install("0049_step_results.sql", schema_editor)


def restore(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    install("0049_step_results_reverse.sql", schema_editor)


class Migration(OnlineMigration):
    dependencies = [("coordination", "0048_task_insert")]
    locked_tables = ["concord_branch"]
    operations = [
        migrations.AddField("branch", "result", models.JSONField(null=True)),
        RunSchemaCode(create, restore, elidable=False),
    ]
