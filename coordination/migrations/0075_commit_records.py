"""Lets one of a block's own databases decide its commit."""

from django.db import models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from coordination.migrations._existing import CreateWhereMissing
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants, RunPostgreSQL, has_table

TABLE = "concord_commit"
# Unlike a row, the comment survives a flush, and a query can read it whether the table exists or not.
SET_UP = """
DO $$ DECLARE
    v_index regclass;
BEGIN
    IF obj_description('concord_commit'::regclass, 'pg_class') IS NULL THEN
        EXECUTE format('COMMENT ON TABLE concord_commit IS %L',
            'Do not change: Concord identifies this database as ' || gen_random_uuid());
    END IF;
    -- With MIGRATION_MODULES, Django has created the table from the model, with its LIKE index.
    FOR v_index IN SELECT indexrelid FROM pg_index
        WHERE indrelid = 'concord_commit'::regclass AND indexrelid::regclass::text ~ '_like$'
    LOOP
        EXECUTE format('DROP INDEX %s', v_index);
    END LOOP;
END $$"""


class CreateModelWithoutLikeIndex(CreateWhereMissing):
    """Skips Django's second index on a text key. With the collation "C", the first serves LIKE."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Create the table, and discard the statement that Django has deferred."""
        earlier = len(schema_editor.deferred_sql)
        super().database_forwards(app_label, schema_editor, from_state, to_state)
        del schema_editor.deferred_sql[earlier:]


class Migration(OnlineMigration):
    dependencies = [("coordination", "0074_queue_lanes")]
    operations = [
        CreateModelWithoutLikeIndex(
            name="CommitRecord",
            fields=[
                (
                    "branch_gid",
                    models.TextField(db_collation="C", primary_key=True, serialize=False),
                ),
                ("outcome", models.TextField()),
                ("details", models.TextField()),
                ("at", models.DateTimeField()),
            ],
            options={"db_table": TABLE, "default_permissions": ()},
        ),
        RunPostgreSQL(SET_UP, "", requires=TABLE),
        CopyGrants(TABLE, like="concord_witness"),
    ]

    def unapply(
        self,
        project_state: ProjectState,
        schema_editor: BaseDatabaseSchemaEditor,
        collect_sql: bool = False,
    ) -> ProjectState:
        """Finish the commits that need the table, and then drop it."""
        from coordination.migrations._open_commits import finish_commits

        if collect_sql:
            note = "-- Do not run this by hand: `migrate` first finishes the prepared commits."
            schema_editor.collected_sql.append(note)
        elif has_table(schema_editor, TABLE):
            finish_commits(schema_editor)
        return super().unapply(project_state, schema_editor, collect_sql)
