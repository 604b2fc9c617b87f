"""Records the result of each branch with its vote."""

from pathlib import Path

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import exists
from coordination.migrations._schema_code import RunSchemaCode

SOURCES = Path(__file__).parent / "sql"


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if exists(schema_editor, "concord_vote"):
        schema_editor.execute((SOURCES / "0049_step_results.sql").read_text(), params=None)


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if exists(schema_editor, "concord_vote"):
        schema_editor.execute("DROP FUNCTION IF EXISTS concord_claim_branches")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0048_task_insert")]
    locked_tables = ["concord_branch"]
    operations = [
        migrations.AddField("branch", "result", models.JSONField(null=True)),
        RunSchemaCode(create, drop, elidable=False),
    ]
