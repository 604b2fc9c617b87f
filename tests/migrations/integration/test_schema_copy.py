"""The models and `schema.sql` together describe exactly the schema that the migrations create."""

import re
from pathlib import Path

import pytest
from django.apps import apps
from django.db import connection

COPY = Path(__file__).resolve().parents[3] / "coordination/schema.sql"
# The same server prints both schemas, because its wording depends on its version.
PARTS = """
SELECT relname || ': ' || part FROM pg_class c, LATERAL (
    SELECT concat_ws(' ', relkind, relpersistence, relreplident, reloptions, pg_get_viewdef(c.oid))
    UNION ALL
    SELECT concat_ws(' ', attname, format_type(atttypid, atttypmod), attcollation::regcollation,
        CASE WHEN attnotnull THEN 'NOT NULL' END, attidentity, pg_get_expr(adbin, adrelid))
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
    UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = c.oid
    UNION ALL SELECT pg_get_indexdef(indexrelid) FROM pg_index
    WHERE indrelid = c.oid AND NOT indisprimary
    UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger
    WHERE tgrelid = c.oid AND NOT tgisinternal
    UNION ALL SELECT concat_ws(' ', seqstart, seqincrement, seqmin, seqmax, seqcache)
    FROM pg_sequence WHERE seqrelid = c.oid
) parts (part)
WHERE relnamespace = current_schema()::regnamespace AND relname ^@ 'concord_' AND relkind <> 'i'"""


def describe_current_schema():
    with connection.cursor() as cursor:
        cursor.execute(PARTS)
        return {re.sub(r"\b(public|copies)\.", "", part) for (part,) in cursor}


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("private_database")
def test_copy_equals_the_migrated_schema():
    migrated = describe_current_schema()
    with connection.schema_editor() as editor:
        editor.execute("CREATE SCHEMA copies; SET search_path = copies, public")
        for model in apps.get_app_config("coordination").get_models():
            if model._meta.can_migrate(connection):
                editor.create_model(model)
    with connection.cursor() as cursor:
        cursor.execute(COPY.read_text())
    copied = describe_current_schema()

    differences = [
        *(f"only in the migrations: {part}" for part in sorted(migrated - copied)),
        *(f"only in the models and schema.sql: {part}" for part in sorted(copied - migrated)),
    ]
    assert migrated
    assert not differences, "\n".join(differences)
