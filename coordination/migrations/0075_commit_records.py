"""Lets one of a block's own databases decide its commit."""

from django.db import migrations, models

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants, RunPostgreSQL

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
    -- Django's second index is for LIKE, which the primary key's collation already supports.
    FOR v_index IN SELECT indexrelid FROM pg_index
        WHERE indrelid = 'concord_commit'::regclass AND NOT indisprimary
    LOOP
        EXECUTE format('DROP INDEX %s', v_index);
    END LOOP;
END $$"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0074_queue_lanes")]
    operations = [
        migrations.CreateModel(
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
