"""Stores events as rows or in batches, and replaces the table `concord_event` by a view of both.

No event is copied. `concord observe` packs the existing rows into batches in the background.
"""

import re
from collections.abc import Sequence
from pathlib import Path

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SOURCE = Path(__file__).parent / "sql" / "0033_event_batches.sql"
UNPACK = """
INSERT INTO concord_event_row (id, seq, kind, object, name, version, at, node, actor, data)
SELECT id, seq, kind, object, name, version, at, node, actor, data FROM concord_batched_event
ON CONFLICT DO NOTHING;
SET CONSTRAINTS ALL IMMEDIATE;
DROP TABLE concord_event_batch, concord_event_gap CASCADE;
DROP FUNCTION concord_event_write, concord_event_save_removed, concord_batch_data,
    concord_last_lock_version;
ALTER TABLE concord_event_row RENAME TO concord_event;
CREATE INDEX concord_event_counter_op ON concord_event (name, (data->>'id'))
    WHERE object = 'counter';
"""
FUNCTIONS = r"""
SELECT pg_get_functiondef(oid) FROM pg_proc
WHERE pronamespace = (SELECT oid FROM pg_namespace WHERE nspname = current_schema())
    AND proname LIKE 'concord\_%' AND prokind = 'f'
"""
LOCK_KEY = "concord_lock_key(p_node, p_kind, p_name)"
VERSION_FROM_FUNCTION = f"concord_last_lock_version({LOCK_KEY})"
VERSION_FROM_TABLE = (
    "coalesce((SELECT max(e.version) FROM concord_event e"  # noqa: S608
    f" WHERE e.object = 'lock' AND e.name = {LOCK_KEY}), 0)"
)
#: The SQL of the installed functions before and after this migration.
FRAGMENTS = (
    ("INTO concord_event (", "INTO concord_event_row ("),
    (VERSION_FROM_TABLE, VERSION_FROM_FUNCTION),
)


def create(apps: Apps | None, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if _has_table(schema_editor, "concord_event"):
        schema_editor.execute(SOURCE.read_text(), params=None)
        _rewrite_functions(schema_editor, FRAGMENTS)


def drop(apps: Apps | None, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if _has_table(schema_editor, "concord_event_batch"):
        schema_editor.execute(UNPACK, params=None)
        _rewrite_functions(schema_editor, [(after, before) for before, after in FRAGMENTS])


def _has_table(schema_editor: BaseDatabaseSchemaEditor, table: str) -> bool:
    connection = schema_editor.connection
    # Only the current schema is listed, so a tenant's migration leaves the shared tables alone.
    return connection.vendor == "postgresql" and table in connection.introspection.table_names()


def _rewrite_functions(
    schema_editor: BaseDatabaseSchemaEditor, replacements: Sequence[tuple[str, str]]
) -> None:
    """Replace fragments of the installed SQL functions, which differ between databases."""
    with schema_editor.connection.cursor() as cursor:
        cursor.execute(FUNCTIONS)
        for (source,) in cursor.fetchall():
            rewritten = source
            for old, new in replacements:
                # A fragment may be broken into lines.
                rewritten = re.sub(r"\s+".join(map(re.escape, old.split())), new, rewritten)
            if rewritten != source:
                cursor.execute(rewritten)


def _flushed_table(name: str, table: str, key: str) -> migrations.CreateModel:
    return migrations.CreateModel(
        name=name,
        fields=[(key, models.BigIntegerField(primary_key=True, serialize=False))],
        options={"db_table": table, "default_permissions": (), "base_manager_name": "objects"},
    )


class Migration(RecordedMigration):
    dependencies = [("coordination", "0032_audit_log")]
    operations = [
        migrations.SeparateDatabaseAndState(
            state_operations=[
                _flushed_table("EventRowTable", "concord_event_row", "id"),
                _flushed_table("EventBatchTable", "concord_event_batch", "last_seq"),
            ]
        ),
        RunSchemaCode(create, drop, elidable=False),
    ]
