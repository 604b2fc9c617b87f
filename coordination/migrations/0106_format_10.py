"""Converts the rows of earlier formats, drops what only they used, and marks the format.

It is one transaction, so a database has either the old rows or the mark.
"""

from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._format_10 import audit_entries, rows
from coordination.migrations._functions import DropFunctions, ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants
from coordination.migrations._removals import DeleteWherePresent, RemoveFieldWherePresent
from coordination.migrations._schema_code import RunSchemaCode


class RemoveModelPermissions(migrations.operations.base.Operation):
    """Changes the state as an `AlterModelOptions` for each model would, in a fraction of the time."""

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        keys = [key for key in state.models if key[0] == app_label]
        for key in keys:
            options = {**state.models[key].options, "default_permissions": ()}
            options.pop("permissions", None)
            state.models[key].options = options
        state.is_delayed = True  # `migrate` then renders the models again for `post_migrate`

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Do nothing. `management/format_change.py` deletes the rows."""

    database_backwards = database_forwards

    def describe(self) -> str:
        return "Remove the models' default permissions"


class Migration(OnlineMigration):
    dependencies = [("coordination", "0105_unique_batches")]
    locked_tables = ["concord_intervention", "concord_queue_sweep", "concord_task_hold"]
    operations = [
        RunSchemaCode(rows.convert, RunSchemaCode.noop),
        RunSchemaCode(audit_entries.import_interventions, RunSchemaCode.noop),
        DeleteWherePresent("Intervention"),
        DeleteWherePresent("TaskHold"),
        RemoveFieldWherePresent("queuesweep", "chosen_cursor"),
        DropFunctions("concord_celery_save", requires="concord_celery_save_row"),
        ReplaceFunctions("0106_lock_functions.sql", requires="concord_lock_acquire"),
        ReplaceFunctions("0106_claims.sql", requires="concord_claim_branches"),
        CreateWhereMissing(
            name="StorageFormat",
            fields=[("id", models.IntegerField(primary_key=True, serialize=False))],
            options={"db_table": "concord_format_10"},
        ),
        CopyGrants("concord_format_10", like="concord_outbox"),
        RemoveModelPermissions(),
    ]
