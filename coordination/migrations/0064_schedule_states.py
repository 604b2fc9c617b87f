"""Lets schedules be paused, be retired, and wait for their earlier runs.

The new columns are nullable or have defaults in the database, because 0.4 does not write them.
"""

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._schema_code import RunSchemaCode

# A request for a lock blocks the sweepers behind it, so each attempt is short.
LOCK_TABLE = """
DO $$
DECLARE
    v_timeout text := current_setting('lock_timeout');
BEGIN
    FOR attempt IN 1..60 LOOP
        BEGIN
            SET LOCAL lock_timeout = '700ms';
            LOCK TABLE concord_schedule;
            PERFORM set_config('lock_timeout', v_timeout, true);
            RETURN;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            PERFORM pg_sleep(1.3);
        END;
    END LOOP;
    RAISE lock_not_available USING
        MESSAGE = 'Concord could not lock the table concord_schedule within two minutes.',
        HINT = 'A dump, or an open or prepared transaction, uses it. Migrate after it has ended.';
END $$"""


def has_table(schema_editor: BaseDatabaseSchemaEditor) -> bool:
    return "concord_schedule" in schema_editor.connection.introspection.table_names()


def lock_table(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor == "postgresql" and has_table(schema_editor):
        schema_editor.execute(LOCK_TABLE, params=None)


def end_pauses(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Make 0.4 plan the paused schedules again, because it could never resume them."""
    if has_table(schema_editor):
        with schema_editor.connection.cursor() as cursor:
            cursor.execute("UPDATE concord_schedule SET timetable = '' WHERE is_paused")


class Migration(migrations.Migration):
    dependencies = [("coordination", "0063_durable_commits")]
    operations = [
        RunSchemaCode(lock_table, RunSchemaCode.noop),
        migrations.AddField(
            "schedulerow", "is_paused", models.BooleanField(default=False, db_default=False)
        ),
        migrations.AddField("schedulerow", "project", models.TextField(null=True)),
        migrations.AddField("schedulerow", "retired_us", models.BigIntegerField(null=True)),
        migrations.AddField("schedulerow", "unfinished_ids", models.JSONField(null=True)),
        migrations.AlterModelOptions(
            "schedulerow",
            {
                "default_permissions": ("view",),
                "verbose_name": "schedule",
                "verbose_name_plural": "schedules",
            },
        ),
        RunSchemaCode(RunSchemaCode.noop, end_pauses),
    ]
