"""Adds batches of routine records, an index of the names in batches, and actors in event batches.

No existing table is altered or copied. `concord observe` packs the history in the background.
"""

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._functions import SOURCES, ReplaceFunctions
from coordination.migrations._lock_attempts import lock_tables
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants, exists
from coordination.migrations._schema_code import RunSchemaCode

PACKED_TABLES = (
    "concord_lock_grant",
    "concord_lock_record",
    "concord_message_record",
    "concord_transaction_record",
)
# With the table's own row type, PostgreSQL would reject most later changes of the table.
ADD_ARRAY = """
DO $$ BEGIN
    EXECUTE (SELECT format('CREATE TYPE {table}_packed AS (%s)', string_agg(
            format('%I %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum))
        FROM pg_attribute WHERE attrelid = '{table}'::regclass AND attnum > 0 AND NOT attisdropped);
EXCEPTION WHEN duplicate_object THEN NULL;
END $$;
ALTER TABLE concord_packed_record
    ADD IF NOT EXISTS ids int8range, ADD IF NOT EXISTS {table} {table}_packed[]"""
HIDDEN = {"default_permissions": (), "base_manager_name": "objects"}


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if exists(schema_editor, "concord_event_batch"):
        lock_tables(schema_editor, ["concord_batched_event"])
        schema_editor.execute((SOURCES / "0057_event_actors.sql").read_text(), params=None)
    if exists(schema_editor, "concord_packed_record", *PACKED_TABLES):
        for table in PACKED_TABLES:
            schema_editor.execute(ADD_ARRAY.format(table=table), params=None)


def drop(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Drop the types of the arrays. The view stays, because it also reads earlier batches."""
    if exists(schema_editor, "concord_packed_record", *PACKED_TABLES):
        lock_tables(schema_editor, ["concord_name_record", "concord_packed_record"])
        for table in PACKED_TABLES:
            schema_editor.execute(f"DROP TYPE {table}_packed CASCADE")


class Migration(OnlineMigration):
    dependencies = [("coordination", "0056_hosted_acceptors")]
    operations = [
        migrations.CreateModel(
            name="RecordBatchTable",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("lowest", models.BigIntegerField()),
                ("highest", models.BigIntegerField()),
                ("oldest_at", models.DateTimeField()),
                ("size", models.IntegerField()),
                ("source", models.TextField()),
            ],
            options={
                **HIDDEN,
                "db_table": "concord_packed_record",
                "indexes": [
                    models.Index(
                        fields=["source", "highest", "lowest"], name="concord_packed_range"
                    ),
                    models.Index(fields=["source", "oldest_at"], name="concord_packed_oldest"),
                ],
            },
        ),
        migrations.CreateModel(
            name="BatchNameTable",
            fields=[
                ("pk", models.CompositePrimaryKey("hash", "batch", serialize=False)),
                ("hash", models.BigIntegerField()),
                ("batch", models.BigIntegerField()),
                ("size", models.IntegerField()),
            ],
            options={**HIDDEN, "db_table": "concord_name_record"},
        ),
        RunSchemaCode(create, drop, elidable=False),
        CopyGrants("concord_packed_record", like="concord_lock_record"),
        CopyGrants("concord_name_record", like="concord_lock_record"),
        ReplaceFunctions("0057_lock_version.sql", requires="concord_last_lock_version"),
    ]
