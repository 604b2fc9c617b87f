"""Adds batches of routine records, an index of the names in batches, and actors in event batches.

No existing table is altered or copied. `concord observe` packs the history in the background.
"""

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._functions import SOURCES, ReplaceFunctions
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
COPY_GRANTS = """
DO $$ DECLARE
    g record;
BEGIN
    FOR g IN SELECT a.* FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) a
        WHERE c.oid = 'concord_lock_record'::regclass
    LOOP
        EXECUTE format('GRANT %s ON concord_packed_record, concord_name_record TO %s',
            g.privilege_type,
            CASE WHEN g.grantee = 0 THEN 'PUBLIC' ELSE g.grantee::regrole::text END);
    END LOOP;
END $$"""
UNPACK_RECORDS = """
INSERT INTO {table} SELECT r.* FROM concord_packed_record b, unnest(b.{table}) packed,
    jsonb_populate_record(NULL::{table}, to_jsonb(packed)) r
ON CONFLICT DO NOTHING;
DROP TYPE {table}_packed CASCADE"""
UNPACK_EVENTS = """
INSERT INTO concord_event_row (id, seq, kind, object, name, version, at, node, actor, data)
SELECT id, seq, kind, object, name, version, at, node, actor, data FROM concord_batched_event
WHERE object = 'transaction' ON CONFLICT DO NOTHING;
SET CONSTRAINTS ALL IMMEDIATE;
DELETE FROM concord_event_batch WHERE object = 'transaction';
DELETE FROM concord_cursor WHERE name = 'transaction-packed'"""
HIDDEN = {"default_permissions": (), "base_manager_name": "objects"}


def create(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if _has_tables(schema_editor, "concord_event_batch"):
        schema_editor.execute((SOURCES / "0057_event_actors.sql").read_text(), params=None)
    if _has_tables(schema_editor, "concord_packed_record", *PACKED_TABLES):
        for table in PACKED_TABLES:
            schema_editor.execute(ADD_ARRAY.format(table=table), params=None)
        schema_editor.execute(COPY_GRANTS, params=None)


def unpack(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Turn the history into rows again. The view stays, because it also reads earlier batches."""
    if _has_tables(schema_editor, "concord_packed_record", *PACKED_TABLES):
        for table in PACKED_TABLES:
            schema_editor.execute(UNPACK_RECORDS.format(table=table), params=None)
        schema_editor.execute(UNPACK_EVENTS, params=None)


def _has_tables(schema_editor: BaseDatabaseSchemaEditor, *tables: str) -> bool:
    connection = schema_editor.connection
    if connection.vendor != "postgresql":
        return False
    # Only the current schema is listed, so a tenant's migration leaves the shared tables alone.
    return set(tables) <= set(connection.introspection.table_names())


class Migration(migrations.Migration):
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
        RunSchemaCode(create, unpack, elidable=False),
        ReplaceFunctions("0057_lock_version.sql", requires="concord_last_lock_version"),
    ]
